//! A log as its writer has it. A task per replica sends it the records. The log closes for good when a replica reports a
//! later term, or the layout does; only a `named` log can move on to another term of the same writer.

mod ending;
mod named;
mod seal;
mod share;

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{Backoff, Monotonic};
use nilas_ec::layout::Term;
use nilas_ec::log::{Entry, Ticket, Writer};
use nilas_ec::message::{Refusal, Request, Response};
use nilas_ec::wire::Payload;
use nilas_ec::{Blob, BlobId, LogName, StreamId};
use nilas_shards::Reactor;
use tokio::sync::Notify;

use crate::Local;
use crate::transport::{REQUEST_TIME_MAX, SendError};

/// How long a write ID stays valid without being renewed.
pub(crate) const LEASE_TIME: Duration = Duration::from_secs(60);
/// How often the holder of a lease renews it.
pub(crate) const RENEWAL_INTERVAL: Duration = LEASE_TIME.checked_div(4).unwrap();
/// How long a quorum may take.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(10);
/// The longest delay of a record that nobody waits for.
const LINGER_TIME: Duration = Duration::from_millis(20);
/// The pauses before a replica that has failed is tried again.
const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(10);
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(320);
/// How often a replica that is up to date is asked whether it still is. Its store may have lost its last batch.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long the holders of an earlier term's write IDs have to renew them, before their blobs are freed.
const EARLIER_LEASE_TIME: Duration = Duration::from_secs(3);

/// The writer was fenced, or its quorum does not respond. Records that it has appended may still become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotConfirmed;

/// See the module.
pub struct Log {
    stream: StreamId,
    /// `None` for a partition.
    pub(crate) name: Option<LogName>,
    term: RefCell<Rc<Term>>,
    reactor: Reactor,
    writer: RefCell<Writer>,
    created_at: Monotonic,
    /// The write IDs whose blobs are kept, and until when. Those of this term may still be committed.
    staging: RefCell<BTreeMap<BlobId, Monotonic>>,
    last_blob: Cell<u64>,
    is_closed: Cell<bool>,
    is_finishing: Cell<bool>,
    is_suspended: Cell<bool>,
    seal: RefCell<seal::Seal>,
    /// Whether it was recovered only to be uploaded, and lasts as long as its claim.
    is_only_claimed: Cell<bool>,
    has_fallback_copies: Cell<bool>,
    is_clean_for_good: Cell<bool>,
    bytes_max: Cell<u64>,
    /// Wakes those who wait for space, or for the log to close or be sealed.
    has_changed: Notify,
    /// Wakes the replicas' tasks.
    has_work: Notify,
    /// Wakes those who wait for the replicas.
    has_progress: Notify,
}

impl Log {
    /// Starts to send the writer's records to the term's replicas.
    pub(crate) fn new(
        local: &Rc<Local>,
        stream: StreamId,
        name: Option<LogName>,
        term: Term,
        writer: Writer,
    ) -> Rc<Log> {
        let log = Rc::new(Log {
            stream,
            name,
            term: RefCell::new(Rc::new(term)),
            reactor: local.shard.reactor.clone(),
            writer: RefCell::new(writer),
            created_at: local.now(),
            staging: RefCell::default(),
            last_blob: Cell::new(0),
            is_closed: Cell::new(false),
            is_finishing: Cell::new(false),
            is_suspended: Cell::new(false),
            seal: RefCell::default(),
            is_only_claimed: Cell::new(false),
            has_fallback_copies: Cell::new(false),
            is_clean_for_good: Cell::new(false),
            bytes_max: Cell::new(0),
            has_changed: Notify::new(),
            has_work: Notify::new(),
            has_progress: Notify::new(),
        });
        log.start_replication(local);
        log
    }

    fn start_replication(self: &Rc<Self>, local: &Rc<Local>) {
        for replica in 0..self.term().replicas.len() {
            local.shard.spawn(Rc::clone(self).replicate(Rc::clone(local), self.term(), replica));
        }
    }

    /// Which log it is.
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// Its term.
    pub fn term(&self) -> Rc<Term> {
        Rc::clone(&self.term.borrow())
    }

    /// Its end and size.
    pub fn writer(&self) -> Ref<'_, Writer> {
        self.writer.borrow()
    }

    /// Whether this node has stopped being its writer.
    pub fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    /// Stops writing it.
    pub fn close(&self) {
        self.is_closed.set(true);
        self.has_work.notify_waiters();
        self.has_progress.notify_waiters();
        self.has_changed.notify_waiters();
    }

    /// Appends a record of at most [`Local::record_bytes_max`], which keeps its blobs until it is released. It is durable
    /// once a later [`Log::confirm`] succeeds.
    pub fn append(&self, record: Bytes, blobs: &[&Blob]) {
        let blobs = blobs.iter().map(|blob| (blob.id, blob.length)).collect();
        self.writer.borrow_mut().append(Entry { blobs, record: Payload(record) });
        self.has_work.notify_waiters();
    }

    /// Succeeds once a quorum has synced all records so far, and had not fenced this writer when it was called.
    pub async fn confirm(&self) -> Result<(), NotConfirmed> {
        self.confirm_unless(|| self.is_closed()).await
    }

    async fn confirm_unless(&self, has_ended: impl Fn() -> bool) -> Result<(), NotConfirmed> {
        let ticket = self.ticket();
        let waiting = async {
            while self.is_suspended() || !self.writer().has_quorum(ticket) {
                if has_ended() {
                    return Err(NotConfirmed);
                }
                self.has_progress.notified().await;
            }
            Ok(())
        };
        self.reactor.timeout(CONFIRM_TIME_MAX, waiting).await.unwrap_or(Err(NotConfirmed))
    }

    /// The same for all replicas. It takes as long as they make progress, unless `can_succeed` turns false.
    pub(crate) async fn confirm_all(
        &self,
        can_succeed: impl Fn() -> bool,
    ) -> Result<(), NotConfirmed> {
        let (ticket, mut progressed_at) = (self.ticket(), self.reactor.clock().now());
        while !self.writer().has_all(ticket) {
            let silence = self.reactor.clock().now().since(progressed_at);
            if self.is_closed() || silence >= CONFIRM_TIME_MAX || !can_succeed() {
                return Err(NotConfirmed);
            }
            if self.reactor.timeout(RETRY_INTERVAL_MAX, self.has_progress.notified()).await.is_ok()
            {
                progressed_at = self.reactor.clock().now();
            }
        }
        Ok(())
    }

    fn ticket(&self) -> Ticket {
        let ticket = self.writer.borrow_mut().ticket();
        self.has_work.notify_waiters();
        ticket
    }

    /// Frees the records below a position, and the blobs that no later record names. What replaces them must be durable.
    /// A log that ends earlier, as after an accepted loss, continues at that position.
    pub fn release(&self, below: u64) {
        self.writer.borrow_mut().release(below);
        self.writer.borrow_mut().skip_to(below);
        self.has_changed.notify_waiters();
        self.has_work.notify_waiters();
    }

    /// A write ID, under which any node can stage a blob while it holds a [`crate::Lease`].
    pub fn begin_blob(&self) -> BlobId {
        self.last_blob.update(|number| number + 1);
        let id =
            BlobId { stream: self.stream, term: self.term().term, number: self.last_blob.get() };
        let (mut staging, now) = (self.staging.borrow_mut(), self.reactor.clock().now());
        if id.number.is_multiple_of(64) {
            staging.retain(|_, until| *until > now);
        }
        staging.insert(id, now.after(LEASE_TIME));
        id
    }

    /// Ends a write ID, and says whether it was valid. If so, the next record may name its blob.
    pub fn take_blob(&self, id: BlobId) -> bool {
        // An owner in between may have freed the blob of an earlier term.
        id.term == self.term().term && self.staging.borrow_mut().remove(&id).is_some()
    }

    /// The blobs that are being staged or relayed. One whose lease has missed a renewal does not count.
    pub fn leased_blobs(&self) -> usize {
        let threshold = self.reactor.clock().now().after(LEASE_TIME - RENEWAL_INTERVAL * 4 / 3);
        self.staging.borrow().values().filter(|until| **until > threshold).count()
    }

    /// Handles a request about its blobs.
    pub(crate) async fn handle(&self, request: Request) -> Result<Response, Refusal> {
        let now = self.reactor.clock().now();
        match request {
            // Its write is relayed from the blob.
            Request::Renew(id) if id.term < self.term().term => {
                self.staging.borrow_mut().insert(id, now.after(LEASE_TIME));
                Ok(Response::Done)
            }
            Request::Renew(id) => {
                *self.staging.borrow_mut().get_mut(&id).ok_or(Refusal::Missing)? =
                    now.after(LEASE_TIME);
                Ok(Response::Done)
            }
            Request::Abandon(id) => {
                self.staging.borrow_mut().remove(&id);
                Ok(Response::Done)
            }
            Request::FindFree(..) if self.has_fallback_copies() => Ok(Response::Blobs(Vec::new())),
            Request::FindFree(_, mut blobs) => {
                self.staging.borrow_mut().retain(|_, until| *until > now);
                let is_young = now.since(self.created_at) < EARLIER_LEASE_TIME;
                blobs.retain(|id| {
                    (id.term == self.term().term || (id.term < self.term().term && !is_young))
                        && !self.staging.borrow().contains_key(id)
                        && !self.writer().names(*id)
                });
                if !blobs.is_empty() {
                    self.confirm().await.map_err(|_| Refusal::Unavailable)?;
                }
                Ok(Response::Blobs(blobs))
            }
            _ => Err(Refusal::Incompatible),
        }
    }

    /// Delays records that nobody waits for until the next multiple of [`LINGER_TIME`], so that those of all logs share
    /// a sync instead of each holding up a client's.
    async fn linger(&self, term: &Term, replica: usize) {
        let is_due = || {
            !self.is_writing(term)
                || self.writer().is_awaited(replica)
                || (self.stream.is_named() && self.writer().has_backlog(replica))
        };
        if is_due() {
            return;
        }
        let phase =
            self.reactor.clock().now().since(Monotonic(0)).as_micros() % LINGER_TIME.as_micros();
        let awaited = async {
            while !is_due() {
                self.has_work.notified().await;
            }
        };
        let _ =
            self.reactor.timeout(LINGER_TIME - Duration::from_micros(phase as u64), awaited).await;
    }

    fn is_writing(&self, term: &Term) -> bool {
        !self.is_closed() && !self.is_sealed() && self.term.borrow().term == term.term
    }

    async fn replicate(self: Rc<Self>, local: Rc<Local>, term: Rc<Term>, replica: usize) {
        let store = term.replicas[replica].store;
        let mut backoff = Backoff::new(RETRY_INTERVAL_MIN, RETRY_INTERVAL_MAX);
        let mut next_probe = local.now().after(PROBE_INTERVAL);
        while self.is_writing(&term) {
            if !self.writer().is_up_to_date(replica) {
                self.linger(&term, replica).await;
            } else if local.now() < next_probe {
                let idle_time = next_probe.since(local.now());
                let _ = self.reactor.timeout(idle_time, self.has_work.notified()).await;
                continue;
            }
            if !self.is_writing(&term) {
                return;
            }
            let was_up_to_date = self.writer().is_up_to_date(replica);
            let append = self.writer.borrow_mut().probe(replica);
            if append.records.is_empty() {
                next_probe = local.now().after(PROBE_INTERVAL);
            }
            match local.send(store, Request::Append(append), REQUEST_TIME_MAX).await {
                _ if self.term().term != term.term || self.is_sealed() => return,
                Ok(Response::Appended(end)) if self.writer().is_possible(replica, end) => {
                    self.writer.borrow_mut().acknowledge(replica, end);
                    // A mere probe must not keep a takeover waiting for another replica that is stuck.
                    if !was_up_to_date {
                        self.has_progress.notify_waiters();
                    }
                    backoff.reset();
                }
                Err(SendError::Refused(Refusal::Fenced)) => self.close(),
                _ => {
                    next_probe = local.now();
                    self.reactor.sleep(backoff.advance()).await;
                }
            }
        }
    }
}

impl Local {
    /// The longest record. With what its entry adds, it fits into a batch of any store.
    pub fn record_bytes_max(&self) -> usize {
        self.node.superblock.batch_bytes as usize / 2
    }
}
