//! Manages the arena's pages: it gives those of unwanted slots back to the system, and handles the
//! two cases where the kernel keeps references to pages.
//!
//! **Splicing.** A socket may hold a spliced page long after the lease has ended, and the kernel
//! does not report when it lets go. So the pages of a *hot* slot, one that may have been spliced,
//! are replaced before the slot is reused. A socket that holds part of a replaced huge page retains
//! all of it, outside the memory budget. Hot slots therefore stay on huge pages only while the
//! machine has spare memory for a second copy of those pages. The other huge pages are split.
//!
//! **Registration.** A ring with registered memory reads into the pages that were mapped when it
//! was registered. Those pages must never be replaced, so their slots never become hot.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use nilas_base::HashMap;

use super::{Shared, SlotMemory, SlotNumber};
use crate::sys::page::memory_page_bytes;

/// Large copies after which a slot is hot. Replacing its pages costs about as much as ten copies.
const HOT_COPIES_MIN: u8 = 12;
/// The huge page size with base pages of 4 KiB. With larger base pages, huge pages are too large to
/// duplicate.
const HUGE_PAGE_BYTES: usize = 2 << 20;

#[derive(Default)]
pub(super) struct Pages {
    /// Slots below this index may become hot.
    spliceable_slots: usize,
    /// Slots below this index get no new huge pages.
    unmerged_slots: usize,
    /// Nor do this many slots at the end.
    unmerged_last_slots: usize,
    /// The huge pages that hot slots were allowed to keep, by number, and whether each is still
    /// unsplit.
    kept: HashMap<usize, bool>,
    kept_max: usize,
}

/// A range of consecutive slots. It keeps them mapped, but gives no access to their bytes.
#[derive(Clone)]
pub(crate) struct ArenaRange {
    addresses: Range<usize>,
    _shared: Arc<Shared>,
}

impl ArenaRange {
    pub(crate) fn addresses(&self) -> Range<usize> {
        self.addresses.clone()
    }
}

impl SlotMemory {
    /// Lets slots become hot. Fails if slots share pages, or if the memory is locked.
    pub(crate) fn enable_splicing(&mut self, page_bytes: usize) -> io::Result<()> {
        if !self.slot_bytes.is_multiple_of(page_bytes) {
            let slot_bytes = self.slot_bytes;
            let cause = format!(
                "sectors of {slot_bytes} bytes are not a multiple of the kernel's page size of \
                 {page_bytes} bytes"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, cause));
        }
        self.replace_pages(SlotNumber(1))?;
        self.pages.spliceable_slots = self.slots.len();
        Ok(())
    }

    /// Lets hot slots keep up to `bytes` of huge pages.
    pub(crate) fn spare_huge_pages(&mut self, bytes: usize) {
        self.pages.kept_max = bytes / HUGE_PAGE_BYTES;
    }

    /// The last `count` slots, for a ring to register. Call it after `enable_splicing`, and before any slot is used.
    pub(crate) fn registrable(&mut self, count: usize) -> ArenaRange {
        let first = self.slots.len() - count;
        self.pages.spliceable_slots = self.pages.spliceable_slots.min(first);
        // The kernel would count whole huge pages as locked memory.
        let _ = self.advise(first..self.slots.len(), libc::MADV_NOHUGEPAGE);
        self.pages.unmerged_last_slots = count;
        let addresses = self.address(first)..self.address(self.slots.len());
        ArenaRange { addresses, _shared: Arc::clone(&self.shared) }
    }

    #[inline]
    pub(crate) fn is_hot(&self, slot: SlotNumber) -> bool {
        self.slots[slot.index()].large_copies == HOT_COPIES_MIN
    }

    pub(super) fn note_large_copy(&mut self, slot: SlotNumber) {
        if slot.index() >= self.pages.spliceable_slots || self.is_hot(slot) {
            return;
        }
        self.slots[slot.index()].large_copies += 1;
        if self.is_hot(slot) && !self.huge_pages(slot).all(|page| self.pages.keep(page)) {
            self.split_huge_page(slot);
        }
    }

    /// Makes an empty slot safe to fill again.
    pub(super) fn cool(&mut self, slot: SlotNumber) {
        if self.is_hot(slot) {
            for page in self.huge_pages(slot) {
                if self.pages.kept.get_mut(&page).is_some_and(std::mem::take) {
                    self.split_huge_page(slot);
                }
            }
            self.replace_pages(slot).expect("it was probed");
        }
        self.slots[slot.index()].large_copies = 0;
    }

    /// Frees the pages of an empty slot that will not be used again. Fails if the memory is locked.
    pub(crate) fn discard(&mut self, slot: SlotNumber) -> io::Result<()> {
        // Only simulations have slots that share pages.
        if !self.slot_bytes.is_multiple_of(memory_page_bytes()) {
            return Ok(());
        }
        self.split_huge_page(slot);
        self.replace_pages(slot)
    }

    fn address(&self, slot: usize) -> usize {
        self.shared.mapping.base.addr().get() + slot * self.slot_bytes
    }

    /// The numbers of the huge pages that a slot may lie in.
    fn huge_pages(&self, slot: SlotNumber) -> Range<usize> {
        let end = self.address(slot.index() + 1);
        self.address(slot.index()) / HUGE_PAGE_BYTES..end.div_ceil(HUGE_PAGE_BYTES)
    }

    /// Unmaps the pages of an empty slot. Sockets keep the old ones; the next write gets new ones.
    fn replace_pages(&mut self, slot: SlotNumber) -> io::Result<()> {
        assert!(self.filled_bytes(slot) == 0 && !self.is_out(slot), "nobody can read it");
        self.advise(slot.index()..slot.index() + 1, libc::MADV_DONTNEED)
    }

    /// Errors are ignored, because kernels without huge pages reject the advice.
    fn split_huge_page(&mut self, slot: SlotNumber) {
        let end = slot.index() + 1;
        // Advice on a part of a huge page splits it.
        let _ = self.advise(slot.index()..end, libc::MADV_COLD);
        // Prevent it from being merged again. The advice extends a range at one end of the arena,
        // because a process's number of mappings is limited.
        let slots_from_here = self.slots.len() - slot.index();
        if slots_from_here <= self.pages.unmerged_last_slots + 1 {
            let _ = self.advise(slot.index()..end, libc::MADV_NOHUGEPAGE);
            self.pages.unmerged_last_slots = self.pages.unmerged_last_slots.max(slots_from_here);
        } else if end > self.pages.unmerged_slots {
            let _ = self.advise(self.pages.unmerged_slots..end, libc::MADV_NOHUGEPAGE);
            self.pages.unmerged_slots = end;
        }
    }

    fn advise(&mut self, slots: Range<usize>, advice: libc::c_int) -> io::Result<()> {
        assert!(slots.start < slots.end && slots.end <= self.slots.len(), "the slots exist");
        // SAFETY: the range is within the mapping, and only `replace_pages` changes bytes, to which nothing refers.
        // `enable_splicing` or `discard` has checked that slots are whole pages.
        crate::sys::socket::check(unsafe {
            let start = self.shared.mapping.base.add(slots.start * self.slot_bytes);
            libc::madvise(start.as_ptr().cast(), slots.len() * self.slot_bytes, advice)
        })
    }
}

impl Pages {
    /// Whether a huge page may stay unsplit. Once kept, a page counts towards the limit
    /// permanently, since a socket may still hold it.
    fn keep(&mut self, page: usize) -> bool {
        if self.kept.len() < self.kept_max {
            self.kept.entry(page).or_insert(true);
        }
        self.kept.get(&page) == Some(&true)
    }
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::*;
    use crate::io::doorbell::Doorbell;

    #[test]
    fn hot_slots_keep_only_spare_huge_pages_and_registered_ones_never_get_hot() {
        let doorbell = Doorbell::with_event(true).unwrap();
        let mut memory = SlotMemory::new(256, 64 << 10, 4, doorbell).unwrap();
        memory.enable_splicing(crate::sys::page::memory_page_bytes()).unwrap();
        memory.spare_huge_pages(2 * HUGE_PAGE_BYTES);
        memory.registrable(4);
        let heat = |memory: &mut SlotMemory, slot| {
            (0..HOT_COPIES_MIN).for_each(|_| memory.note_large_copy(SlotNumber(slot)));
            (memory.is_hot(SlotNumber(slot)), memory.pages.unmerged_slots)
        };
        assert_eq!(heat(&mut memory, 0), (true, 0));
        memory.clear(SlotNumber(0));
        assert_eq!(memory.pages.unmerged_slots, 1);
        // One or two pages are used up by now, depending on the mapping's alignment.
        heat(&mut memory, 100);
        assert_eq!(heat(&mut memory, 200), (true, 201));
        assert_eq!(heat(&mut memory, 252), (false, 201));
    }

    #[test]
    fn discarding_the_last_slots_leaves_the_others_their_bytes_and_huge_pages() {
        let mut memory = SlotMemory::new(64, 64 << 10, 4, Doorbell::unattached()).unwrap();
        memory.append(SlotNumber(60), &[7; 64 << 10]);
        [63, 62, 61].into_iter().for_each(|slot| memory.discard(SlotNumber(slot)).unwrap());
        assert_eq!(memory.pages.unmerged_slots, 0);
        memory.discard(SlotNumber(59)).unwrap();
        assert_eq!(memory.pages.unmerged_slots, 60);
        assert!(memory.filled(SlotNumber(60)) == [7; 64 << 10]);
    }
}
