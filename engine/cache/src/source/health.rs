//! What all shards know about one origin: which buckets fail, which folders are throttled, how many retries are left
//! and how slow its slowest responses are. Only requests to the origin take the lock; cache hits never do.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nilas_base::{Monotonic, Rng};

use super::breaker::{Breaker, Change, Pass, Verdict};
use super::bucket::{BucketHealth, Effect, Ending};
use super::budget::RepetitionBudget;
use super::percentile::SlowestPercentile;
use super::prefix::Prefix;

/// Buckets that are tracked; one more replaces the least recently used.
const BUCKETS_MAX: usize = 256;
/// Throttled folders that are tracked; one more replaces the one whose throttling ended first.
const THROTTLED_FOLDERS_MAX: usize = 1024;

/// A node's view of an origin's health. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct OriginHealth(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// By the hash of the name, with the value of `uses` at the last use.
    buckets: BTreeMap<u64, (u64, BucketHealth)>,
    uses: u64,
    /// By the hash of bucket and folder.
    throttled: BTreeMap<u64, Throttled>,
    /// Requests that have succeeded.
    successes: u64,
    /// Whether a breaker is open and nothing else succeeds.
    is_down: bool,
    first_byte: SlowestPercentile,
}

#[derive(Debug)]
struct Throttled {
    /// No optional requests until then.
    until: Monotonic,
    retries: RepetitionBudget,
}

/// A change of health that is worth logging.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Transition {
    /// The origin as a whole went down or came back.
    Origin(Change),
    /// The breaker of this folder or key, or of the bucket if it is empty, changed while other requests succeed.
    Folder(Change, String),
}

impl State {
    fn bucket(&mut self, prefix: &Prefix) -> &mut BucketHealth {
        let (hash, successes) = (prefix.bucket_hash(), self.successes);
        make_room(&mut self.buckets, hash, BUCKETS_MAX, |(used, _)| *used);
        self.uses += 1;
        let (used, bucket) =
            self.buckets.entry(hash).or_insert_with(|| (0, BucketHealth::new(successes)));
        *used = self.uses;
        bucket
    }

    fn is_closed(&mut self, prefix: &Prefix) -> bool {
        let bucket = self.bucket(prefix);
        let object = prefix.key.as_deref().and_then(|key| bucket.objects.breaker(key));
        object.is_none_or(|object| object.is_closed()) && bucket.breaker(&prefix.folder).is_closed()
    }

    fn apply(&mut self, effect: Effect) -> Option<Transition> {
        let was_down = self.is_down;
        self.is_down = effect.suggests_outage || (was_down && !effect.is_success);
        match (was_down, self.is_down) {
            (false, true) => Some(Transition::Origin(Change::Opened)),
            (true, false) => Some(Transition::Origin(Change::Closed)),
            (true, true) => None,
            (false, false) => effect.change.map(|(change, path)| Transition::Folder(change, path)),
        }
    }

    fn is_at_ease(&mut self, prefix: &Prefix, now: Monotonic) -> bool {
        self.is_closed(prefix)
            && self.throttled.get(&prefix.folder_hash()).is_none_or(|folder| now >= folder.until)
    }
}

/// Removes the entry of the lowest rank if `key` would not fit.
fn make_room<T>(map: &mut BTreeMap<u64, T>, key: u64, len_max: usize, rank: impl Fn(&T) -> u64) {
    if map.len() >= len_max
        && !map.contains_key(&key)
        && let Some((&lowest, _)) = map.iter().min_by_key(|(_, value)| rank(value))
    {
        map.remove(&lowest);
    }
}

impl OriginHealth {
    fn state(&self) -> MutexGuard<'_, State> {
        // No update can panic halfway, so a poisoned state is still consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Admits a request, or returns how long its breaker stays open.
    pub(super) fn admit(&self, prefix: &Prefix, now: Monotonic) -> Result<Pass, Duration> {
        self.state().bucket(prefix).breaker(&prefix.folder).admit(now)
    }

    /// Records the outcome of an admitted request.
    pub(super) fn settle(
        &self,
        prefix: &Prefix,
        ending: Ending,
        now: Monotonic,
        rng: &mut Rng,
    ) -> Option<Transition> {
        let mut state = self.state();
        let mut successes = state.successes;
        let effect =
            state.bucket(prefix).settle((&prefix.folder, ending), &mut successes, now, rng);
        state.successes = successes;
        state.apply(effect)
    }

    /// Like [`OriginHealth::admit`], for the breaker of the request's object. A request must pass both.
    pub(super) fn admit_object(&self, prefix: &Prefix, now: Monotonic) -> Result<Pass, Duration> {
        let mut state = self.state();
        let objects = &mut state.bucket(prefix).objects;
        match prefix.key.as_deref().and_then(|key| objects.breaker(key)) {
            Some(breaker) => breaker.admit(now),
            // This pass is valid for the breaker that the object gets if it fails.
            None => Breaker::new().admit(now),
        }
    }

    /// Returns the pass of [`OriginHealth::admit_object`], and gives the verdict for [`OriginHealth::settle`].
    pub(super) fn settle_object(
        &self,
        prefix: &Prefix,
        (pass, verdict): (Pass, Verdict),
        now: Monotonic,
        rng: &mut Rng,
    ) -> (Verdict, Option<Transition>) {
        let Some(key) = prefix.key.as_deref() else { return (verdict, None) };
        let mut state = self.state();
        let successes = state.successes;
        let (verdict, effect) =
            state.bucket(prefix).objects.settle((key, pass, verdict), successes, now, rng);
        (verdict, state.apply(effect))
    }

    /// Credits the retry budgets for a read's first attempt.
    pub(super) fn deposit(&self, prefix: &Prefix) {
        let mut state = self.state();
        let bucket = state.bucket(prefix);
        bucket.retries.deposit();
        bucket.throttled_retries.deposit();
        if let Some(folder) = state.throttled.get_mut(&prefix.folder_hash()) {
            folder.retries.deposit();
        }
    }

    /// Whether a failed or slow read may be sent again.
    pub(super) fn may_repeat(&self, prefix: &Prefix) -> bool {
        let mut state = self.state();
        state.is_closed(prefix) && state.bucket(prefix).retries.withdraw()
    }

    /// Whether a throttled read may be sent again. This leaves the budget for failures untouched.
    pub(super) fn may_repeat_throttled(&self, prefix: &Prefix) -> bool {
        let mut state = self.state();
        state.is_closed(prefix)
            && state.throttled.get_mut(&prefix.folder_hash()).is_none_or(|it| it.retries.withdraw())
            && state.bucket(prefix).throttled_retries.withdraw()
    }

    /// Records the time to a response's first byte.
    pub(super) fn note_first_byte(&self, waited: Duration) {
        let waited_ns = u64::try_from(waited.as_nanos()).unwrap_or(u64::MAX);
        self.state().first_byte.note(waited_ns);
    }

    /// Records the wait of a cancelled request. That is only a lower bound, so it counts only if it exceeds the
    /// estimate.
    pub(super) fn note_first_byte_given_up(&self, waited: Duration) {
        let waited_ns = u64::try_from(waited.as_nanos()).unwrap_or(u64::MAX);
        let mut state = self.state();
        if state.first_byte.estimate_ns().is_some_and(|estimate_ns| waited_ns > estimate_ns) {
            state.first_byte.note(waited_ns);
        }
    }

    /// The estimated 95th percentile of the time to first byte; `None` until there are enough samples.
    pub(super) fn slow_first_byte(&self) -> Option<Duration> {
        self.state().first_byte.estimate_ns().map(Duration::from_nanos)
    }

    /// Marks a folder as throttled until `until`.
    pub(super) fn slow_down(&self, prefix: &Prefix, until: Monotonic) {
        let (mut state, hash) = (self.state(), prefix.folder_hash());
        make_room(&mut state.throttled, hash, THROTTLED_FOLDERS_MAX, |folder| folder.until.0);
        let new = || Throttled { until, retries: RepetitionBudget::new() };
        let folder = state.throttled.entry(hash).or_insert_with(new);
        folder.until = folder.until.max(until);
    }

    /// How much longer a folder counts as throttled.
    pub(super) fn slow_down_time_left(&self, prefix: &Prefix, now: Monotonic) -> Duration {
        let state = self.state();
        state.throttled.get(&prefix.folder_hash()).map_or(Duration::ZERO, |it| it.until.since(now))
    }

    /// Whether no open breaker covers this folder or object.
    pub(super) fn is_closed(&self, prefix: &Prefix) -> bool {
        self.state().is_closed(prefix)
    }

    /// Whether optional requests, such as hedges, may be sent for this folder.
    pub(super) fn is_at_ease(&self, prefix: &Prefix, now: Monotonic) -> bool {
        self.state().is_at_ease(prefix, now)
    }
}

#[cfg(test)]
mod tests;
