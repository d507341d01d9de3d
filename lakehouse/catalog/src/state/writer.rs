//! Writes the state. Changes that wait while a PUT is in flight share the next one.
//!
//! The PUT is conditional on the ETag of the state that the changes were applied to. If it fails in any way, even with
//! 412, an earlier attempt may have been applied, or may still arrive. So the failure itself decides nothing. The
//! counter only rises, which leaves three cases for the state that is read afterwards:
//! - It has not changed. The same PUT is sent again; of all its copies, at most one can succeed.
//! - It has changed, and lists the ID of this write. The changes are committed.
//! - It has changed, and lists another ID in that place. No copy can succeed any more, and the changes are applied
//!   to the new state.
//!
//! If the state never changes, the outcome is unknown, unless `attempts` shows that every copy was refused.
//!
//! During a burst of commits, the state is neither read before each write nor copied after it. The condition of the PUT
//! finds another process's write just as well.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use object_store::{ObjectStore, PutMode, PutPayload, UpdateVersion};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::attempts::{Attempts, Fate};
use super::store::Stored;
use super::{State, StateStore, format};
use crate::error::{Kind, Result, storage_failure};

/// Further requests wait for a place.
const CHANGES_QUEUED_MAX: usize = 256;
/// How often other processes may win before a batch is given up.
const CONFLICTS_MAX: u32 = 100;
/// PUTs of one state whose outcome stays unknown. Each has the retries of [`crate::Storage`].
const ATTEMPTS_MAX: u32 = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);
/// How long throttled PUTs do not count as attempts. Java's client takes even a 503 for an unknown outcome, so waiting is
/// better than failing.
const THROTTLED_TIME_MAX: Duration = Duration::from_secs(25);
/// How often the state is copied while changes keep arriving.
const COPY_INTERVAL: Duration = Duration::from_secs(1);
/// A burst of overlapping commits ends with a pause of this length.
const BURST_PAUSE: Duration = Duration::from_millis(50);
/// The process that wrote last need not read the state again, so it wins every race, and cannot know that there was
/// one. After this many writes, it leaves a turn to any others.
const WRITES_IN_A_ROW_MAX: u32 = 32;
/// The length of that turn, in which another process must finish a failed write, read, and write again.
const WRITES_PER_TURN: u32 = 4;
const TURN_MAX: Duration = Duration::from_secs(2);

/// A change of the state. It may run several times, and must change nothing if it fails.
pub(crate) trait Change: Fn(&mut State) -> Result<()> + Send + Sync + 'static {}
impl<T: Fn(&mut State) -> Result<()> + Send + Sync + 'static> Change for T {}

pub(super) struct Waiting {
    change: Box<dyn Change>,
    outcome: oneshot::Sender<Result<()>>,
}

/// Leads to the writing task, which the first change starts.
pub(super) type Queue = OnceLock<mpsc::Sender<Waiting>>;

impl StateStore {
    /// Applies a change to the newest state, and waits until the result is stored. After any error but
    /// [`Kind::CommitStateUnknown`], it has not been stored and never will be.
    pub(crate) async fn change(self: &Arc<Self>, change: impl Change) -> Result<()> {
        let queue = self.queue.get_or_init(|| {
            let (sender, receiver) = mpsc::channel(CHANGES_QUEUED_MAX);
            tokio::spawn(Arc::clone(self).write_batches(receiver));
            sender
        });
        let (outcome, received) = oneshot::channel();
        // A failure drops `outcome`, and is reported below.
        let _ = queue.send(Waiting { change: Box::new(change), outcome }).await;
        received.await.unwrap_or_else(|_| {
            Err(Kind::CommitStateUnknown.error("the catalog's writer has failed; see its log"))
        })
    }

    async fn write_batches(self: Arc<Self>, mut queue: mpsc::Receiver<Waiting>) {
        let mut batch = Vec::new();
        let (mut writes_in_a_row, mut turn_ends) = (0, Instant::now());
        let (mut copied_at, mut lacks_copy) = (Instant::now(), false);
        loop {
            let arrival = queue.recv_many(&mut batch, CHANGES_QUEUED_MAX);
            if !self.is_busy.load(SeqCst) {
                if arrival.await == 0 {
                    return;
                }
            } else if tokio::time::timeout(BURST_PAUSE, arrival).await.unwrap_or(0) == 0 {
                self.is_busy.store(false, SeqCst);
                self.save_copy().await;
                (copied_at, lacks_copy) = (Instant::now(), false);
                continue;
            }
            let started = Instant::now();
            writes_in_a_row = if started < turn_ends { writes_in_a_row + 1 } else { 1 };
            let outcomes = self.write_batch(&batch).await;
            let outcomes = outcomes.unwrap_or_else(|error| vec![Err(error); batch.len()]);
            let is_stored = outcomes.iter().any(Result::is_ok);
            let is_burst = batch.len() > 1 || !queue.is_empty() || self.is_busy.load(SeqCst);
            let is_copy_due = copied_at.elapsed() >= COPY_INTERVAL;
            self.is_busy.store(is_stored && is_burst, SeqCst);
            lacks_copy |= is_stored;
            if lacks_copy && (is_copy_due || !self.is_busy.load(SeqCst)) {
                self.save_copy().await;
                (copied_at, lacks_copy) = (Instant::now(), false);
            }
            for (waiting, outcome) in batch.drain(..).zip(outcomes) {
                // Fails only if the request is gone.
                let _ = waiting.outcome.send(outcome);
            }
            turn_ends = Instant::now() + (started.elapsed() * WRITES_PER_TURN).min(TURN_MAX);
            if writes_in_a_row == WRITES_IN_A_ROW_MAX {
                tokio::time::sleep_until(turn_ends).await;
            }
        }
    }

    /// Refusals are reported only once the batch is stored, since an earlier change in it may be their cause.
    async fn write_batch(&self, batch: &[Waiting]) -> Result<Vec<Result<()>>> {
        let unread = self.newest().filter(|_| self.is_busy.load(SeqCst));
        let mut is_read = unread.is_none();
        let mut base = match unread {
            Some(base) => base,
            None => self.revalidated().await?,
        };
        self.check_origin().await?;
        for _ in 0..CONFLICTS_MAX {
            let mut next = State::clone(&base.state);
            let outcomes: Vec<_> = batch.iter().map(|it| (it.change)(&mut next)).collect();
            if outcomes.iter().all(Result::is_err) {
                if is_read {
                    return Ok(outcomes);
                }
                (base, is_read) = (self.revalidated().await?, true);
                continue;
            }
            next.advance();
            match self.replace(&base, Arc::new(next)).await? {
                Replacement::Stored => return Ok(outcomes),
                Replacement::LostTo(newer) => {
                    self.is_busy.store(false, SeqCst);
                    (base, is_read) = (newer, true);
                }
            }
        }
        Err(Kind::Unavailable
            .error("other processes keep changing the catalog; nothing was changed, so try again"))
    }

    async fn replace(&self, base: &Stored, next: Arc<State>) -> Result<Replacement> {
        let json = Bytes::from(format::encode(&next));
        self.in_flight.send_replace(Some((json.clone(), Arc::clone(&next))));
        let json = PutPayload::from(json);
        let mut etag = base.etag.clone();
        let attempts = Attempts::new(self.storage.transport.clone());
        let (store, path) = (self.storage.store_through(attempts.clone()), self.object.path());
        let (started, mut failures, mut is_unchanged) = (Instant::now(), 0, false);
        let mut cause = String::new();
        while failures < ATTEMPTS_MAX {
            let mode = PutMode::Update(UpdateVersion { e_tag: etag.clone(), version: None });
            match store.put_opts(path, json.clone(), mode.into()).await {
                Ok(written) => {
                    self.remember(Stored { state: next, etag: written.e_tag });
                    return Ok(Replacement::Stored);
                }
                Err(it) => cause = storage_failure(&format!("write {}", self.object), &it).message,
            }
            let found = self.revalidated().await;
            is_unchanged = found.as_ref().is_ok_and(|found| found.state == base.state);
            match found {
                // A copy of the object has the same state, but can have another ETag.
                Ok(found) if is_unchanged => etag = found.etag,
                Ok(found) => match found.state.descends_from(&next) {
                    Some(true) => return Ok(Replacement::Stored),
                    Some(false) => return Ok(Replacement::LostTo(found)),
                    None => break,
                },
                Err(_) => {}
            }
            if attempts.fates().last != Fate::Throttled {
                failures += 1;
            } else if started.elapsed() > THROTTLED_TIME_MAX {
                break;
            }
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
        let fate = attempts.fates().least_certain;
        if fate <= Fate::Throttled || (fate == Fate::Denied && is_unchanged) {
            return Err(Kind::Unavailable.error(format!("nothing was changed: {cause}")));
        }
        tracing::error!("the outcome of a catalog commit is unknown: {cause}");
        Err(Kind::CommitStateUnknown.error(format!(
            "it is unknown whether the change was applied; keep its files and load the table to \
             find out ({cause})"
        )))
    }
}

enum Replacement {
    Stored,
    /// Another process wrote first, and this is the state since.
    LostTo(Stored),
}
