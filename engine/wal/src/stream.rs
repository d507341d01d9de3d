//! One stream while its log is open on this node. It recovers its backlog from the log and the bucket. Then `receive`
//! appends what Postgres sends, from where `negotiate` has decided, while `upload` archives it and frees the log.
//! The two are independent: the archive is completed even if Postgres never comes back.

mod boundary;
mod checksum;
mod close;
mod connect;
mod negotiate;
mod receive;
mod recover;
mod standby_slots;
mod upload;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{Backoff, MIB};
use nilas_durable::{Local, Log, Objects};
use nilas_shards::Reactor;
use tokio::sync::{Mutex, Notify};

use crate::Problem;
use crate::archive::Marker;
use crate::backlog::{Backlog, record_header};
use crate::handle::Entry;
use crate::name::{Lsn, Segment, SegmentSize};
use crate::status::State;

/// The most that a log holds, however large the store is, because its records are in memory too.
const LOG_BYTES_MAX: u64 = 128 * MIB;
/// What a record takes in memory beyond its size in the store.
const RECORD_OVERHEAD_BYTES: u64 = 160;
/// The memory of a stream with segments of 16 MiB: its log, its buffers, and three segments. Those are the archived part
/// of the open one, an upload, and the object that this is compared with.
pub const STREAM_MEMORY_BYTES: u64 = LOG_BYTES_MAX + (4 + 3 * 16) * MIB;
/// The pauses after a failure. Commits wait meanwhile, so they are short.
pub(crate) const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(50);
pub(crate) const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// See the module.
pub(crate) struct Stream {
    entry: Arc<Entry>,
    pub(crate) log: Rc<Log>,
    local: Rc<Local>,
    objects: Objects,
    reactor: Reactor,
    is_in_cluster: bool,
    record_bytes_max: usize,
    /// `None` until the archive exists.
    marker: RefCell<Option<Marker>>,
    /// `None` until the stream has a position, which needs the marker.
    backlog: RefCell<Option<Backlog>>,
    /// The timeline and the end of what is durable.
    durable: Cell<(u32, Lsn)>,
    server_end: Cell<Lsn>,
    pub(crate) is_recovered: Cell<bool>,
    /// The records that the log was opened with, if they hold no WAL.
    clean_records: RefCell<Option<Vec<Bytes>>>,
    /// Held during an upload: the segment and ETag of the partial file, if they are known.
    partial: Mutex<Option<(Segment, String)>>,
    /// Set while the bucket has other content for a segment. Nothing is received meanwhile.
    conflict: RefCell<Option<Problem>>,
    /// Whether the stream is stopped at a gap, and whether an operator has accepted that.
    has_gap: Cell<bool>,
    accepts_gap: Cell<bool>,
    reach: RefCell<checksum::Reach>,
    /// The results of the latest attempts.
    reaches_postgres: Cell<bool>,
    reaches_origin: Cell<bool>,
    upload_due: Notify,
    detaching: Notify,
    stopping: Notify,
}

impl Stream {
    pub(crate) fn new(entry: Arc<Entry>, log: Rc<Log>, local: &Rc<Local>) -> Self {
        Stream {
            objects: Objects::new(local, entry.settings.location.bucket.clone()),
            entry,
            log,
            local: Rc::clone(local),
            reactor: local.shard.reactor.clone(),
            is_in_cluster: local.shard.cluster.is_some(),
            record_bytes_max: local.record_bytes_max(),
            marker: RefCell::default(),
            backlog: RefCell::default(),
            durable: Cell::default(),
            server_end: Cell::default(),
            is_recovered: Cell::new(false),
            clean_records: RefCell::default(),
            partial: Mutex::default(),
            conflict: RefCell::default(),
            has_gap: Cell::new(false),
            accepts_gap: Cell::new(false),
            reach: RefCell::default(),
            reaches_postgres: Cell::new(true),
            reaches_origin: Cell::new(true),
            upload_due: Notify::new(),
            detaching: Notify::new(),
            stopping: Notify::new(),
        }
    }

    /// Runs until the log closes or [`Stream::stop`] is called. `records` are those of the log.
    pub(crate) async fn run(&self, records: Vec<Bytes>) {
        self.set_state(State::Connecting, None);
        self.note_clean_records(&records);
        let working = async {
            self.recover(records).await;
            self.is_recovered.set(true);
            tokio::join!(biased; self.receive_until_detached(), self.keep_uploading());
        };
        tokio::select! {
            biased;
            () = self.log.closed() => {}
            () = self.stopping.notified() => {}
            () = working => {}
            () = self.watch_origin() => {}
        }
    }

    async fn receive_until_detached(&self) {
        if !self.entry.is_detaching() {
            // The order ensures that nothing is appended or acknowledged after `stop_receiving`.
            tokio::select! {
                biased;
                () = self.detaching.notified() => {}
                () = self.receive_while_unsealed() => {}
            }
        }
        self.reaches_postgres.set(false);
        self.set_state(State::Waiting, None);
    }

    /// Disconnects from Postgres for good. Uploads continue.
    pub(crate) fn stop_receiving(&self) {
        self.detaching.notify_one();
    }

    /// Ends all background work. An upload can still be requested.
    pub(crate) fn stop(&self) {
        self.stopping.notify_one();
    }

    /// Lets the stream continue after the gap at which it is stopped. Returns whether there is one.
    pub(crate) fn accept_gap(&self) -> bool {
        self.accepts_gap.set(self.has_gap.get());
        self.has_gap.get()
    }

    /// The backlog and the size of its segments, for a stream that has a position.
    fn with_backlog<T>(&self, work: impl FnOnce(&mut Backlog, SegmentSize) -> T) -> T {
        let size = self.marker.borrow().as_ref().map(|marker| marker.segment_bytes);
        let mut backlog = self.backlog.borrow_mut();
        let (backlog, size) = backlog.as_mut().zip(size).expect("the stream has a position");
        work(backlog, size)
    }

    /// The timeline and the end of what has been received.
    fn position(&self) -> Option<(u32, Lsn)> {
        self.backlog.borrow().as_ref().map(|backlog| (backlog.timeline, backlog.end))
    }

    /// The end of what is durable on the current timeline.
    fn durable_end(&self) -> Option<Lsn> {
        let (timeline, durable) = self.durable.get();
        self.backlog.borrow().as_ref().map(|backlog| match backlog.timeline == timeline {
            true => durable.clamp(backlog.archived, backlog.end),
            false => backlog.archived,
        })
    }

    /// Continues at the start of a segment. The bucket must have all earlier WAL.
    fn begin(&self, timeline: u32, at: Lsn) {
        self.log.push(&[&record_header(timeline, at)]);
        self.backlog.replace(Some(Backlog::new(timeline, at)));
    }

    /// Waits until all that has been received is durable, and shows that no other node has taken the log over.
    async fn confirm(&self) -> Result<(), Problem> {
        let position = self.position().unwrap_or_default();
        self.log.confirm_unless_sealed().await?;
        self.durable.set(self.durable.get().max(position));
        Ok(())
    }

    /// The size of the log, and its limit.
    fn log_bytes(&self) -> (u64, u64) {
        let overhead = (self.log.end() - self.log.start()) * RECORD_OVERHEAD_BYTES;
        (self.log.bytes() + overhead, self.log.bytes_max().min(LOG_BYTES_MAX))
    }

    /// Copies the positions to the status.
    fn publish(&self) {
        let backlog = self.backlog.borrow();
        let Some(Backlog { timeline, archived, end, .. }) = *backlog else { return };
        let durable = self.durable_end().unwrap_or(archived);
        let mut status = self.entry.status();
        (status.timeline, status.received) = (timeline, end);
        (status.durable, status.archived) = (durable, archived);
        status.lag_bytes = self.server_end.get().since(durable);
        status.unarchived_bytes = durable.since(archived);
        (status.log_bytes, status.log_bytes_max) = self.log_bytes();
    }

    fn set_state(&self, state: State, error: Option<&str>) {
        self.publish();
        self.entry.set_state(state, error);
    }

    /// Reports a problem, and waits before the next attempt.
    async fn back_off(&self, problem: &Problem, backoff: &mut Backoff) {
        let is_failure = matches!(problem, Problem::Failed(_));
        let state = if is_failure { State::Connecting } else { State::Stopped };
        self.has_gap.set(matches!(problem, Problem::Gap(_)));
        if self.has_gap.get() {
            self.note_gap().await;
        }
        self.set_state(state, Some(problem.message()));
        self.reactor.sleep(backoff.advance()).await;
    }

    /// Describes a gap, and how to accept it.
    fn gap(&self, cause: &str) -> Problem {
        Problem::Gap(format!(
            "{cause}. To accept a gap in the archive, run `nilas wal reset {}`, and then take a new \
             base backup",
            self.entry.settings.location
        ))
    }
}
