//! The commit path: receive what has arrived, append it, wait for the sync, report the position.
//! Each connection starts at the beginning of the segment and compares it with the backlog. The reported position thus
//! covers only WAL that is durable here and that this very server has sent.

use std::time::Duration;

use nilas_base::Monotonic;
use postgres_protocol::message::backend::Message;

use super::negotiate::Memory;
use super::{RETRY_INTERVAL_MIN, Stream};
use crate::Problem;
use crate::backlog::{RECORD_HEADER_BYTES, record_header};
use crate::connection::Connection;
use crate::name::Lsn;
use crate::protocol::{self, Reply, ServerError, invalid};
use crate::session::Session;
use crate::status::State;

/// The longest time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long the server may be silent, although reports ask it to reply.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How often a stream with a full log looks for space, and how often it reports, since it reads no request to do so.
const FULL_POLL_INTERVAL: Duration = Duration::from_millis(10);
const FULL_REPORT_INTERVAL: Duration = Duration::from_millis(500);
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
    heard_at: Monotonic,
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
        let (mut memory, mut pause) = (Memory::default(), RETRY_INTERVAL_MIN);
        loop {
            let result = self.connect_and_receive(&mut memory).await;
            if self.entry.status().state == State::Streaming {
                pause = RETRY_INTERVAL_MIN;
            }
            match result {
                Ok(()) => self.reactor.sleep(RETRY_INTERVAL_MIN).await,
                Err(problem) => self.back_off(&problem, &mut pause).await,
            }
        }
    }

    /// Succeeds at the end of a timeline.
    async fn connect_and_receive(&self, memory: &mut Memory) -> Result<(), Problem> {
        self.check_conflict()?;
        let settings = &self.entry.settings;
        let mut session =
            Session::open(&settings.server, &settings.name, &self.reactor, &self.runtime).await?;
        let server_end = self.negotiate(&mut session, memory).await?;
        self.confirm().await?;
        let (timeline, start) =
            self.with_backlog(|it, size| (it.timeline, size.round_down(it.end)));
        let slot = &settings.slot;
        let command =
            format!("START_REPLICATION SLOT \"{slot}\" PHYSICAL {start} TIMELINE {timeline}");
        session.send(&command).await?;
        let mut connection = session.connection;
        loop {
            match connection.next().await? {
                Reply::CopyBoth => break,
                Reply::Error(error) => return Err(self.explain(error)),
                Reply::Other(Message::NoticeResponse(_) | Message::ParameterStatus(_)) => {}
                _ => return Err(invalid("replication did not start").into()),
            }
        }
        let now = self.reactor.clock().now();
        let mut receiver = Receiver {
            stream: self,
            connection,
            next: start,
            flushed: Lsn(0),
            reported_at: now,
            heard_at: now,
        };
        if server_end <= start {
            receiver.advance();
        }
        receiver.run().await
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
            if batch.has_wal {
                while let Err(problem) = stream.confirm().await {
                    stream.set_state(State::Connecting, Some(problem.message()));
                    self.report(false).await?;
                }
                self.advance();
            }
            taken?;
            let is_overdue = self.now().since(self.reported_at) >= REPORT_INTERVAL;
            if batch.has_wal || batch.wants_report || is_overdue {
                self.report(is_overdue).await?;
            }
            if stream.is_upload_due() {
                stream.upload_due.notify_one();
            }
            if batch.is_end_of_timeline {
                return Ok(());
            }
            self.wait_for_space().await?;
            let limit = self.reported_at.after(REPORT_INTERVAL).since(self.now());
            if self.connection.receive(limit).await? {
                self.heard_at = self.now();
            } else if self.now().since(self.heard_at) >= SILENCE_MAX {
                return Err(invalid("the server has been silent for a minute").into());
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

    /// All that the server has sent is durable.
    fn advance(&mut self) {
        self.flushed = self.next;
        self.stream.has_gap.set(false);
        self.stream.accepts_gap.set(false);
        self.stream.set_state(State::Streaming, None);
    }

    async fn wait_for_space(&mut self) -> Result<(), Problem> {
        let stream = self.stream;
        if !stream.needs_space(1) {
            return Ok(());
        }
        while stream.needs_space(1) {
            // A burst that merely outruns the uploads is not worth a warning.
            let is_stuck = stream.entry.status().upload_error.is_some();
            let problem = "its log is full, so commits wait until the origin accepts uploads";
            stream.set_state(State::Full, is_stuck.then_some(problem));
            stream.upload_due.notify_one();
            stream.reactor.sleep(FULL_POLL_INTERVAL).await;
            stream.check_conflict()?;
            if self.now().since(self.reported_at) >= FULL_REPORT_INTERVAL {
                self.report(false).await?;
            }
        }
        self.heard_at = self.now();
        stream.set_state(State::Streaming, None);
        Ok(())
    }

    async fn report(&mut self, wants_reply: bool) -> Result<(), Problem> {
        let report =
            protocol::report(self.flushed, self.stream.reactor.clock().wall(), wants_reply);
        self.connection.send(report).await?;
        self.reported_at = self.now();
        Ok(())
    }

    fn now(&self) -> Monotonic {
        self.stream.reactor.clock().now()
    }
}
