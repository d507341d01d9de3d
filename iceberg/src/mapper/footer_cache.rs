//! An LRU cache of parsed footers with a memory budget.
//!
//! Lookups only set a flag in the index. [`FooterCache::note_uses`] collects the flags off the
//! serving path, so the precision of the LRU order depends on how often it is called.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use nilas_base::HashMap;

use super::Mapper;
use super::columns::ColumnSet;
use super::packed::PackedFooter;
use super::path_hash::{FileId, PathHash};
use crate::footer::Footer;

/// Memory charged per footer in addition to its ranges and columns: its slots in the map and the
/// queue, each of which may be half empty, and in the index.
const OVERHEAD_BYTES: usize = 256;
/// The queue is rebuilt when its stale entries outnumber the footers by more than this.
const STALE_ENTRIES_MAX: usize = 64;

pub struct FooterCache {
    hash: Arc<PathHash>,
    budget_bytes: usize,
    charged_bytes: usize,
    cached: HashMap<FileId, CachedFooter>,
    /// Eviction order, oldest stamp first. Stamps may be stale: a footer that was used since is
    /// queued again when it is popped.
    queue: BinaryHeap<Reverse<(u64, FileId)>>,
    /// Each distinct column set, and the number of footers that share it.
    columns: HashMap<Arc<ColumnSet>, usize>,
    now: u64,
    evicted: u64,
}

struct CachedFooter {
    footer: PackedFooter,
    stamp: u64,
}

impl FooterCache {
    /// An empty cache; `hash` must be the builder's.
    pub fn new(hash: Arc<PathHash>, budget_bytes: usize) -> FooterCache {
        FooterCache {
            hash,
            budget_bytes,
            charged_bytes: 0,
            cached: HashMap::default(),
            queue: BinaryHeap::new(),
            columns: HashMap::default(),
            now: 0,
            evicted: 0,
        }
    }

    /// Inserts a footer as the most recently used, evicting others if necessary. Returns false if
    /// this footer alone exceeds the budget.
    pub fn insert(&mut self, bucket: &[u8], key: &[u8], footer: &Footer) -> bool {
        let id = self.hash.file_id(bucket, key);
        self.remove(id);
        let columns = self.share(ColumnSet::new(&footer.columns));
        let footer = PackedFooter::new(footer, columns);
        self.charged_bytes += charge(&footer);
        self.now += 1;
        let stamp = self.now;
        self.cached.insert(id, CachedFooter { footer, stamp });
        self.queue.push(Reverse((stamp, id)));
        while self.charged_bytes > self.budget_bytes && self.evict() {
            self.evicted += 1;
        }
        self.tidy_queue();
        self.cached.contains_key(&id)
    }

    /// Drops the footer of a file whose content may have changed.
    pub fn forget(&mut self, bucket: &[u8], key: &[u8]) {
        self.remove(self.hash.file_id(bucket, key));
    }

    pub fn contains(&self, bucket: &[u8], key: &[u8]) -> bool {
        self.cached.contains_key(&self.hash.file_id(bucket, key))
    }

    /// Collects the footers that were used through `mapper` since the last call. Call it
    /// periodically, and before the index is replaced.
    pub fn note_uses(&mut self, mapper: &Mapper) {
        self.now += 1;
        for id in mapper.footers.take_used() {
            if let Some(cached) = self.cached.get_mut(&id) {
                cached.stamp = self.now;
            }
        }
    }

    pub fn len(&self) -> usize {
        self.cached.len()
    }

    pub fn is_empty(&self) -> bool {
        self.cached.is_empty()
    }

    /// Number of footers evicted so far.
    pub fn evicted(&self) -> u64 {
        self.evicted
    }

    /// The bytes that count against the budget: footers, columns, and their slots here and in an
    /// index.
    pub fn charged_bytes(&self) -> usize {
        self.charged_bytes
    }

    /// Heap usage. Footers that an index shares are counted by both.
    pub fn memory_bytes(&self) -> usize {
        let footers: usize = self.cached.values().map(|cached| cached.footer.memory_bytes()).sum();
        let columns: usize = self.columns.keys().map(|columns| columns.memory_bytes()).sum();
        let queue = self.queue.capacity() * size_of::<Reverse<(u64, FileId)>>();
        let maps = self.cached.allocation_size() + self.columns.allocation_size();
        footers + columns + queue + maps
    }

    pub(super) fn hash(&self) -> &Arc<PathHash> {
        &self.hash
    }

    /// Removes the footers of files for which `listed` returns false.
    pub(super) fn retain(&mut self, listed: impl Fn(FileId) -> bool) {
        let gone: Vec<FileId> = self.cached.keys().copied().filter(|id| !listed(*id)).collect();
        gone.into_iter().for_each(|id| self.remove(id));
        self.tidy_queue();
    }

    /// All footers, ascending by hash.
    pub(super) fn sorted(&self) -> Vec<(FileId, PackedFooter)> {
        let mut footers: Vec<(FileId, PackedFooter)> =
            self.cached.iter().map(|(id, cached)| (*id, cached.footer.clone())).collect();
        footers.sort_unstable_by_key(|(id, _)| *id);
        footers
    }

    /// Evicts the least recently used footer. Returns false if the cache is empty.
    ///
    /// Stamps only grow, so a current stamp at the head of the queue is the smallest of all.
    fn evict(&mut self) -> bool {
        while let Some(Reverse((stamp, id))) = self.queue.pop() {
            match self.cached.get(&id) {
                Some(cached) if cached.stamp == stamp => {
                    self.remove(id);
                    return true;
                }
                Some(cached) => self.queue.push(Reverse((cached.stamp, id))),
                None => {}
            }
        }
        false
    }

    fn remove(&mut self, id: FileId) {
        let Some(CachedFooter { footer, .. }) = self.cached.remove(&id) else { return };
        self.charged_bytes -= charge(&footer);
        let columns = footer.columns();
        let users = self.columns.get_mut(columns).expect("a kept footer's columns are counted");
        *users -= 1;
        if *users == 0 {
            self.charged_bytes -= columns.memory_bytes();
            self.columns.remove(columns);
        }
    }

    /// Interns a column set.
    fn share(&mut self, columns: ColumnSet) -> Arc<ColumnSet> {
        let columns = Arc::new(columns);
        if let Some((shared, _)) = self.columns.get_key_value(&columns) {
            let shared = Arc::clone(shared);
            *self.columns.entry(Arc::clone(&shared)).or_default() += 1;
            return shared;
        }
        self.charged_bytes += columns.memory_bytes();
        self.columns.insert(Arc::clone(&columns), 1);
        columns
    }

    /// Bounds the stale entries that replaced and removed footers leave in the queue.
    fn tidy_queue(&mut self) {
        if self.queue.len() > 2 * self.cached.len() + STALE_ENTRIES_MAX {
            let entries = self.cached.iter().map(|(id, cached)| Reverse((cached.stamp, *id)));
            self.queue = entries.collect();
        }
    }
}

fn charge(footer: &PackedFooter) -> usize {
    OVERHEAD_BYTES + footer.memory_bytes()
}
