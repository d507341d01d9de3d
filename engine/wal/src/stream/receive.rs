//! The commit path: receive what has arrived, append it, wait for the sync, report the position.
//! Each connection starts at the beginning of the segment and compares it with the backlog. The reported position thus
//! covers only WAL that is durable here and that this very server has sent.
//! A stream that cannot take WAL disconnects. While it reports, Postgres keeps the slot for it and waits for it at shutdown.

use std::time::Duration;

use nilas_base::{Backoff, Monotonic};
use postgres_protocol::message::backend::Message;

use super::negotiate::Memory;
use super::{RETRY_INTERVAL_MAX, RETRY_INTERVAL_MIN, Stream};
use crate::Problem;
use crate::backlog::{RECORD_HEADER_BYTES, record_header};
use crate::connection::Connection;
use crate::mutation::Mutation;
use crate::name::Lsn;
use crate::protocol::{self, Reply, ServerError, invalid};
use crate::session::Session;
use crate::status::State;

/// The longest time between two reports. Such a report asks for a reply, which must arrive before the next is due.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How often a stream with a full log looks for space, and how often it reports, since it reads no request to do so.
const FULL_POLL_INTERVAL: Duration = Duration::from_millis(10);
const FULL_REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How long it stays connected. A burst that merely outruns the uploads should not cost a reconnection.
const FULL_TIME_MAX: Duration = Duration::from_secs(3);
/// The SQLSTATEs of a removed segment, and of a slot that has lost its WAL.
pub(super) const REMOVED_CODES: [&str; 2] = ["58P01", "55000"];

/// One connection while it streams.
struct Receiver<'a> {
    stream: &'a Stream,
    connection: Connection,
    /// The position of the server's next byte.
    next: Lsn,
    /// Zero until the server has shown that it has this WAL: a report would move the slot to a removed segment.
    flushed: Lsn,
    reported_at: Monotonic,
    /// Whether a report has asked for a reply, and nothing has arrived since.
    awaits_reply: bool,
}

/// What the messages of one receive call for.
#[derive(Default)]
struct Batch {
    has_wal: bool,
    wants_report: bool,
    is_end_of_timeline: bool,
}

impl Stream {
    pub(super) async fn keep_receiving(&self) {
        let mut memory = Memory::default();
        let mut backoff = Backoff::new(RETRY_INTERVAL_MIN, RETRY_INTERVAL_MAX);
        loop {
            let result = self.connect_and_receive(&mut memory).await;
            if self.entry.status().state == State::Streaming {
                backoff.reset();
            }
            match result {
                Ok(()) => self.reactor.sleep(RETRY_INTERVAL_MIN).await,
                Err(problem) => self.back_off(&problem, &mut backoff).await,
            }
        }
    }

    /// Succeeds at the end of a timeline, and when the log stays full.
    async fn connect_and_receive(&self, memory: &mut Memory) -> Result<(), Problem> {
        self.check_conflict()?;
        while self.needs_space(1) {
            self.pause_while_full().await?;
        }
        if self.entry.status().state == State::Full {
            self.set_state(State::Connecting, None);
        }
        // Only the rightful owner may touch the slot.
        self.confirm().await?;
        let (mut session, server_end) = self.connect(memory).await?;
        self.confirm().await?;
        let (timeline, start) =
            self.with_backlog(|it, size| (it.timeline, size.round_down(it.end)));
        let slot = &self.entry.settings.slot;
        let command =
            format!("START_REPLICATION SLOT \"{slot}\" PHYSICAL {start} TIMELINE {timeline}");
        session.send(&command).await?;
        let Session { mut connection, peer, is_standby } = session;
        loop {
            match connection.next().await? {
                Reply::CopyBoth => break,
                Reply::Error(error) => return Err(self.explain(error)),
                Reply::Other(Message::NoticeResponse(_) | Message::ParameterStatus(_)) => {}
                _ => return Err(invalid("replication did not start").into()),
            }
        }
        self.entry.set_source(&peer, is_standby);
        let now = self.reactor.clock().now();
        let mut receiver = Receiver {
            stream: self,
            connection,
            next: start,
            flushed: Lsn(0),
            reported_at: now,
            awaits_reply: false,
        };
        if server_end <= start {
            receiver.advance();
        }
        tokio::select! {
            biased;
            result = receiver.run() => result,
            never = self.keep_advancing_slots(&peer) => match never {},
        }
    }

    /// Reports the full log, and lets the uploads run for a moment.
    async fn pause_while_full(&self) -> Result<(), Problem> {
        // A burst that merely outruns the uploads is not worth a warning.
        let is_stuck = self.entry.status().upload_error.is_some();
        let problem = "its log is full, so commits wait until the origin accepts uploads";
        self.set_state(State::Full, is_stuck.then_some(problem));
        self.upload_due.notify_one();
        self.reactor.sleep(FULL_POLL_INTERVAL).await;
        self.check_conflict()
    }

    fn check_conflict(&self) -> Result<(), Problem> {
        self.conflict.borrow().clone().map_or(Ok(()), Err)
    }

    fn explain(&self, error: ServerError) -> Problem {
        match REMOVED_CODES.contains(&error.code.as_str()) {
            true => {
                self.gap(&format!("the server has removed WAL that is needed ({})", error.message))
            }
            false => error.into(),
        }
    }

    /// Appends WAL that the server has sent for a position, after comparing the part that the stream already has.
    fn append(&self, at: Lsn, bytes: &[u8]) -> Result<(), Problem> {
        self.with_backlog(|backlog, size| {
            let known = backlog.end.since(at).min(bytes.len() as u64) as usize;
            let (known, mut rest) = bytes.split_at(known);
            if !known.is_empty() && !backlog.holds(at, known) {
                return Err(self.divergence(backlog.timeline, backlog.end));
            }
            while !rest.is_empty() {
                let in_segment = size.bytes() - backlog.end.since(size.round_down(backlog.end));
                let length = (self.record_bytes_max - RECORD_HEADER_BYTES).min(in_segment as usize);
                let part;
                (part, rest) = rest.split_at(length.min(rest.len()));
                let (position, header) =
                    (self.log.end(), record_header(backlog.timeline, backlog.end));
                backlog.push(position, &self.log.push(&[&header, part]));
            }
            Ok(())
        })
    }
}

impl Receiver<'_> {
    async fn run(&mut self) -> Result<(), Problem> {
        let stream = self.stream;
        self.report(false).await?;
        loop {
            let mut batch = Batch::default();
            let taken = self.take_messages(&mut batch);
            let is_overdue = self.now().since(self.reported_at) >= REPORT_INTERVAL;
            // An idle owner confirms too, so that it has freed the slot before the next commit needs it.
            if batch.has_wal || is_overdue {
                self.confirm().await?;
            }
            if batch.has_wal {
                self.advance();
            }
            taken?;
            if batch.has_wal || batch.wants_report || is_overdue {
                self.report(is_overdue).await?;
            }
            if stream.is_upload_due() {
                stream.upload_due.notify_one();
            }
            if batch.is_end_of_timeline || !self.wait_for_space().await? {
                return Ok(());
            }
            let limit = self.reported_at.after(REPORT_INTERVAL).since(self.now());
            if self.connection.receive(limit).await? {
                self.awaits_reply = false;
            } else if self.awaits_reply {
                return Err(invalid("the server has been silent for 20 seconds").into());
            }
            stream.check_conflict()?;
        }
    }

    fn take_messages(&mut self, batch: &mut Batch) -> Result<(), Problem> {
        while let Some(reply) = self.connection.take()? {
            match reply {
                Reply::Wal { start, server_end, bytes } if start == self.next => {
                    self.stream.append(start, &bytes)?;
                    self.stream.server_end.set(server_end);
                    self.next = start.after(bytes.len() as u64);
                    batch.has_wal = true;
                }
                Reply::Keepalive { wants_report } => batch.wants_report |= wants_report,
                Reply::Other(Message::CopyDone) => {
                    batch.is_end_of_timeline = true;
                    break;
                }
                Reply::Other(Message::NoticeResponse(_) | Message::ParameterStatus(_)) => {}
                Reply::Other(Message::CommandComplete(_)) => {
                    return Err(Problem::Failed("the server has shut down".to_owned()));
                }
                Reply::Error(error) => return Err(self.stream.explain(error)),
                _ => return Err(invalid("a replication message is out of order").into()),
            }
        }
        Ok(())
    }

    /// Fails without a quorum, as on an owner that was deposed and cannot learn of it.
    async fn confirm(&mut self) -> Result<(), Problem> {
        if Mutation::ReportEarly.is_planted() {
            self.flushed = self.next;
            self.report(false).await?;
        }
        while let Err(problem) = self.stream.confirm().await {
            if !Mutation::KeepSlot.is_planted() {
                return Err(problem);
            }
            self.report(false).await?;
        }
        Ok(())
    }

    /// All that the server has sent is durable.
    fn advance(&mut self) {
        self.flushed = self.next;
        self.stream.has_gap.set(false);
        self.stream.accepts_gap.set(false);
        self.stream.set_state(State::Streaming, None);
    }

    /// Returns false if the log stays full for too long.
    async fn wait_for_space(&mut self) -> Result<bool, Problem> {
        let stream = self.stream;
        if !stream.needs_space(1) {
            return Ok(true);
        }
        let deadline = self.now().after(FULL_TIME_MAX);
        while stream.needs_space(1) {
            if self.now() >= deadline {
                return Ok(false);
            }
            stream.pause_while_full().await?;
            if self.now().since(self.reported_at) >= FULL_REPORT_INTERVAL {
                self.report(false).await?;
            }
        }
        self.awaits_reply = false;
        stream.set_state(State::Streaming, None);
        Ok(true)
    }

    async fn report(&mut self, wants_reply: bool) -> Result<(), Problem> {
        let report =
            protocol::report(self.flushed, self.stream.reactor.clock().wall(), wants_reply);
        self.connection.send(report).await?;
        self.reported_at = self.now();
        self.awaits_reply |= wants_reply;
        Ok(())
    }

    fn now(&self) -> Monotonic {
        self.stream.reactor.clock().now()
    }
}
