//! Decides which decoded column chunks stay in memory. `scan::chunks` reads and fills them.
//!
//! - A chunk is admitted only after it has been read in full before, so a single scan copies and evicts nothing.
//! - It displaces only chunks that have not been used since that read, nor more often. A repeated scan of more than fits
//!   therefore keeps hitting the part that it has, where LRU would never hit.
//! - A fill takes its room batch by batch, so unfinished chunks count towards the limit.
//! - The node sees no hit, and would take the hottest columns for cold. So chunks expire, although files are immutable,
//!   and a shrinking share of each chunk's lookups miss on purpose.

#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use foldhash::fast::FixedState;
use nilas_base::{Clock, HashMap, Monotonic};

use super::TableName;
use super::cache::{CacheStatistics, Counters, ENTRY_OVERHEAD_BYTES, FileKey};
use crate::memory;

/// How often a chunk in constant use is read from the node in each `heat.half_life`.
const READS_PER_HALF_LIFE: u32 = 6;
/// This lookup of a chunk goes to the node, and so does each one whose number is a higher power of two.
const FIRST_FORWARDED_USE: u64 = 64;
/// After so many reads, a chunk can displace one that is no longer used, however popular that was.
const USES_MAX: u64 = 4;
/// Uncached chunks in each of the two generations of the history, which takes 2.5 MiB for each.
const HISTORY_CHUNKS_MAX: usize = 50_000;

/// A data file of a table. Only [`super::Table`] makes one, for a caller who may read the file.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct FileIdentity {
    pub(super) footer: FileKey,
    /// The ETag of the footer, and of the responses from which the chunks were decoded.
    pub(super) etag: String,
}

/// One top-level column of one row group, in batches of one size.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct ChunkKey {
    pub file: Arc<FileIdentity>,
    pub group: usize,
    pub column: usize,
    pub batch_rows: usize,
}

struct Entry {
    value: Arc<dyn Any + Send + Sync>,
    bytes: usize,
    filled: Monotonic,
    uses: u64,
    last_use: u64,
}

/// What is known of a chunk that is not cached.
#[derive(Clone, Copy, Default)]
struct History {
    /// A read of some of its rows counts as a fraction.
    reads: f32,
    last_read: u64,
    /// Whether a fill has begun since then. It is either still running, or its scan has ended early.
    is_claimed: bool,
    /// Its size is at least this, as a fill has found.
    bytes: usize,
}

#[derive(Default)]
struct State {
    entries: HashMap<ChunkKey, Entry>,
    by_last_use: BTreeMap<u64, ChunkKey>,
    /// By the hash of the key. When the first is full, it replaces the second.
    history: [HashMap<u64, History>; 2],
    /// Numbers the uses and reads.
    tick: u64,
    /// Of the entries and the fills.
    bytes: usize,
    counters: Counters,
}

/// The `column` cache.
pub(crate) struct ColumnCache {
    bytes_max: usize,
    age_max: Duration,
    clock: Clock,
    state: Mutex<State>,
}

impl ColumnCache {
    pub(super) fn new(bytes_max: u64, heat_half_life: Duration) -> Self {
        Self {
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            age_max: heat_half_life / READS_PER_HALF_LIFE,
            clock: Clock::system(),
            state: Mutex::default(),
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.bytes_max > 0
    }

    fn locked<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        memory::for_cache(|| work(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    fn limit_bytes(&self) -> usize {
        self.bytes_max.min(memory::cache_room_bytes())
    }

    fn is_fresh(&self, entry: &Entry) -> bool {
        self.clock.now().since(entry.filled) < self.age_max
    }

    /// Does not count as a use.
    pub(crate) fn contains(&self, key: &ChunkKey) -> bool {
        self.locked(|state| state.entries.get(key).is_some_and(|entry| self.is_fresh(entry)))
    }

    pub(crate) fn get<T: Send + Sync + 'static>(&self, key: &ChunkKey) -> Option<Arc<T>> {
        self.locked(|state| {
            let entry = state.entries.get_mut(key)?;
            if !self.is_fresh(entry) {
                state.evict(key);
                return None;
            }
            state.tick += 1;
            let key = state.by_last_use.remove(&entry.last_use).expect("each entry is listed");
            state.by_last_use.insert(state.tick, key);
            (entry.last_use, entry.uses) = (state.tick, entry.uses + 1);
            if entry.uses >= FIRST_FORWARDED_USE && entry.uses.is_power_of_two() {
                return None;
            }
            entry.value.clone().downcast().ok()
        })
    }

    /// Records that a scan has decoded this share of a chunk's rows.
    pub(crate) fn record_read(&self, key: &ChunkKey, share: f32) {
        self.locked(|state| {
            state.tick += 1;
            let last_read = state.tick;
            let history = state.history(key);
            *history =
                History { reads: history.reads + share, last_read, is_claimed: false, ..*history };
        });
    }

    /// `None` unless the chunk is to be admitted.
    pub(crate) fn begin_fill(self: &Arc<Self>, key: ChunkKey) -> Option<Fill> {
        let history = self.locked(|state| {
            let history = *state.history(&key);
            if history.reads < 1.0 || history.is_claimed || state.entries.contains_key(&key) {
                return None;
            }
            state.victims(history.bytes, self.limit_bytes(), history)?;
            state.history(&key).is_claimed = true;
            Some(history)
        })?;
        let key_bytes = ENTRY_OVERHEAD_BYTES + key.file.footer.location.len();
        let mut fill = Fill { cache: Arc::clone(self), key, history, bytes: 0 };
        fill.grow(key_bytes).then_some(fill)
    }

    /// Evicts the least recently used chunks while they have expired, or the cache is larger than `bytes_max`.
    pub(super) fn trim(&self, bytes_max: usize) {
        self.locked(|state| {
            while let Some(key) = state.by_last_use.values().next().cloned() {
                if state.bytes <= bytes_max && self.is_fresh(&state.entries[&key]) {
                    break;
                }
                state.evict(&key);
            }
        });
    }

    pub(super) fn evict_table(&self, table: &TableName) {
        self.locked(|state| {
            let keys = state.entries.keys().filter(|key| *key.file.footer.table == *table);
            let keys: Vec<ChunkKey> = keys.cloned().collect();
            keys.iter().for_each(|key| state.evict(key));
        });
    }

    /// Counts the chunks that a scan takes from the cache, and those that it decodes.
    pub(crate) fn count(&self, hits: usize, misses: usize) {
        self.locked(|state| {
            state.counters.hits.fetch_add(hits as u64, Relaxed);
            state.counters.misses.fetch_add(misses as u64, Relaxed);
        });
    }

    pub(super) fn statistics(&self) -> CacheStatistics {
        self.locked(|state| state.counters.statistics("column", state.bytes as u64))
    }
}

impl State {
    fn history(&mut self, key: &ChunkKey) -> &mut History {
        let [recent, earlier] = &mut self.history;
        if recent.len() >= HISTORY_CHUNKS_MAX {
            *earlier = std::mem::take(recent);
        }
        let hash = FixedState::default().hash_one(key);
        recent.entry(hash).or_insert_with(|| earlier.remove(&hash).unwrap_or_default())
    }

    /// The chunks to evict so that `bytes` more fit, if `candidate` may displace them all.
    fn victims(
        &self,
        bytes: usize,
        limit_bytes: usize,
        candidate: History,
    ) -> Option<Vec<ChunkKey>> {
        let others_bytes_max = limit_bytes.checked_sub(bytes)?;
        let (mut others_bytes, mut victims) = (self.bytes, Vec::new());
        let mut unused = self.by_last_use.range(..candidate.last_read);
        while others_bytes > others_bytes_max {
            let (_, key) = unused.next()?;
            let entry = &self.entries[key];
            if entry.uses.min(USES_MAX) as f32 > candidate.reads {
                return None;
            }
            others_bytes -= entry.bytes;
            victims.push(key.clone());
        }
        Some(victims)
    }

    fn evict(&mut self, key: &ChunkKey) {
        let Some(Entry { bytes, last_use, .. }) = self.entries.remove(key) else { return };
        self.by_last_use.remove(&last_use);
        self.bytes -= bytes;
        memory::count_cached(-bytes.cast_signed());
        self.counters.evictions.fetch_add(1, Relaxed);
        *self.history(key) = History { reads: 1.0, last_read: last_use, is_claimed: false, bytes };
    }
}

/// The room of a chunk that is being copied. Dropping it returns the room.
pub(crate) struct Fill {
    cache: Arc<ColumnCache>,
    key: ChunkKey,
    history: History,
    bytes: usize,
}

impl Fill {
    /// Whether the process can afford a copy of `bytes`, before [`Fill::grow`] decides on keeping it.
    pub(crate) fn could_hold(&self, bytes: usize) -> bool {
        self.bytes + bytes <= memory::cache_room_bytes()
    }

    /// Takes more room, or returns false.
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        self.cache.locked(|state| {
            let Some(victims) = state.victims(bytes, self.cache.limit_bytes(), self.history) else {
                // The next scan does not copy this much in vain again.
                state.history(&self.key).bytes = self.bytes + bytes;
                return false;
            };
            victims.iter().for_each(|key| state.evict(key));
            state.bytes += bytes;
            self.bytes += bytes;
            true
        })
    }

    pub(crate) fn finish<T: Send + Sync + 'static>(mut self, value: T) {
        self.cache.locked(|state| {
            if state.entries.contains_key(&self.key) {
                return;
            }
            state.tick += 1;
            let (bytes, filled) = (std::mem::take(&mut self.bytes), self.cache.clock.now());
            let entry =
                Entry { value: Arc::new(value), bytes, filled, uses: 1, last_use: state.tick };
            state.by_last_use.insert(state.tick, self.key.clone());
            state.entries.insert(self.key.clone(), entry);
            memory::count_cached(bytes.cast_signed());
        });
    }
}

impl Drop for Fill {
    fn drop(&mut self) {
        self.cache.locked(|state| state.bytes -= self.bytes);
    }
}
