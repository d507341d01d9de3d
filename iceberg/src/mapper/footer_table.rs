//! The footers of an index, sorted by hash. Each has a flag that lookups set and the cache clears,
//! so that a lookup maintains no LRU order and takes no lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nilas_base::HashSet;

use super::packed::PackedFooter;
use super::path_hash::FileId;
use super::slots::{Keyed, Slots};

pub(super) struct FooterTable {
    footers: Slots<Placed>,
    shared_bytes: usize,
}

struct Placed {
    id: FileId,
    footer: PackedFooter,
    used: AtomicBool,
}

impl Keyed for Placed {
    fn id(&self) -> FileId {
        self.id
    }
}

impl FooterTable {
    /// `footers` must be sorted by hash.
    pub(super) fn new(footers: Vec<(FileId, PackedFooter)>) -> FooterTable {
        let shared_bytes = shared_bytes(&footers);
        let placed = footers.into_iter().map(|(id, footer)| {
            let used = AtomicBool::new(false);
            Placed { id, footer, used }
        });
        FooterTable { footers: Slots::new(placed), shared_bytes }
    }

    pub(super) fn find(&self, id: FileId) -> Option<&PackedFooter> {
        let placed = self.footers.find(id)?;
        // Load before storing, so that the cache line stays shared between cores once the flag is
        // set.
        if !placed.used.load(Ordering::Relaxed) {
            placed.used.store(true, Ordering::Relaxed);
        }
        Some(&placed.footer)
    }

    /// Returns the footers that were used since the last call, and clears their flags.
    pub(super) fn take_used(&self) -> impl Iterator<Item = FileId> {
        let used = self.footers.iter().filter(|it| it.used.swap(false, Ordering::Relaxed));
        used.map(|placed| placed.id)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.footers.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.footers.memory_bytes() + self.shared_bytes
    }
}

/// Heap usage of the footers, counting shared column sets once.
fn shared_bytes(footers: &[(FileId, PackedFooter)]) -> usize {
    let mut seen = HashSet::default();
    let columns = footers.iter().map(|(_, footer)| footer.columns());
    let columns = columns.filter(|columns| seen.insert(Arc::as_ptr(columns)));
    let columns_bytes: usize = columns.map(|columns| columns.memory_bytes()).sum();
    columns_bytes + footers.iter().map(|(_, footer)| footer.memory_bytes()).sum::<usize>()
}
