//! A FIFO cache of record headers. When a record's header is cached, a read fetches only the data
//! pages.

use std::collections::VecDeque;
use std::rc::Rc;

use nilas_base::HashMap;

use crate::disk::format::{Place, RecordHeader, SegmentHeader};

/// Overhead per header: its entries in the map and the queue.
const ENTRY_BYTES: u64 = 48;

pub(super) struct Headers {
    own_bytes_max: u64,
    /// `own_bytes_max` plus the unused part of the index budget.
    bytes_max: u64,
    /// The peak size of the index, whose table does not shrink.
    index_bytes_peak: u64,
    bytes: u64,
    kept: HashMap<Place, Rc<RecordHeader>>,
    queue: VecDeque<Place>,
}

impl Headers {
    pub(super) fn new(bytes_max: u64) -> Headers {
        Headers {
            own_bytes_max: bytes_max,
            bytes_max,
            index_bytes_peak: 0,
            bytes: 0,
            kept: HashMap::default(),
            queue: VecDeque::new(),
        }
    }

    /// Takes the part of the index's budget that the index would not need even if its table doubled. That budget is
    /// sized for the smallest records, so with large ones it holds most of their headers.
    pub(super) fn share_budget(&mut self, index_bytes: u64, index_bytes_max: u64) {
        if self.own_bytes_max == 0 {
            return;
        }
        self.index_bytes_peak = self.index_bytes_peak.max(index_bytes);
        let spare_bytes = index_bytes_max.saturating_sub(2 * self.index_bytes_peak);
        self.bytes_max = self.own_bytes_max + spare_bytes;
        self.trim();
    }

    /// The header of the record at `place`, if it belongs to the segment's current generation.
    pub(super) fn find(&self, place: Place, life: SegmentHeader) -> Option<Rc<RecordHeader>> {
        let header = self.kept.get(&place)?;
        (header.life == life).then(|| Rc::clone(header))
    }

    /// Caches a header, evicting the oldest if necessary.
    pub(super) fn keep(&mut self, place: Place, header: Rc<RecordHeader>) {
        let bytes = header.memory_bytes() + ENTRY_BYTES;
        if bytes > self.bytes_max {
            return;
        }
        self.forget(place);
        self.bytes += bytes;
        self.kept.insert(place, header);
        self.queue.push_back(place);
        self.trim();
    }

    fn trim(&mut self) {
        while self.bytes > self.bytes_max {
            let oldest = self.queue.pop_front().expect("what has bytes is in the line");
            self.forget(oldest);
        }
        // A place that was removed and inserted again is in the queue more than once.
        if self.queue.len() > 2 * self.kept.len() + 16 {
            let kept = &self.kept;
            let mut seen = nilas_base::HashSet::default();
            self.queue.retain(|place| kept.contains_key(place) && seen.insert(*place));
        }
    }

    pub(super) fn forget(&mut self, place: Place) {
        if let Some(header) = self.kept.remove(&place) {
            self.bytes -= header.memory_bytes() + ENTRY_BYTES;
        }
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::format::{DeviceId, Generation, PageSeed};
    use crate::store::BlockId;

    fn life(generation: u64) -> SegmentHeader {
        let (device, generation) = (DeviceId([3; 16]), Generation(generation));
        SegmentHeader { device, area: 1, number: 1, generation }
    }

    fn header(generation: u64) -> Rc<RecordHeader> {
        let block = BlockId { version: [1; 16], index: 0 };
        let seed = PageSeed { block, life: life(generation) };
        Rc::new(RecordHeader::new(seed, b"identity", 0, &[1; 5000]))
    }

    fn place(page: u32) -> Place {
        Place { segment: 1, page }
    }

    #[test]
    fn the_oldest_header_is_evicted_and_the_budget_holds() {
        let one = header(1).memory_bytes() + ENTRY_BYTES;
        let mut headers = Headers::new(3 * one);
        for page in 0..100 {
            headers.keep(place(page), header(1));
            headers.keep(place(page), header(1));
            assert!(headers.memory_bytes() <= 3 * one && headers.queue.len() < 32);
        }
        assert!(headers.find(place(96), life(1)).is_none());
        assert!(headers.find(place(97), life(1)).is_some());
        headers.forget(place(97));
        assert!(headers.find(place(97), life(1)).is_none());
        assert_eq!(headers.memory_bytes(), 2 * one);
    }

    #[test]
    fn headers_use_what_the_index_spares_and_give_it_back_as_it_grows() {
        let one = header(1).memory_bytes() + ENTRY_BYTES;
        let mut headers = Headers::new(one);
        headers.share_budget(one, 10 * one);
        (0..100).for_each(|page| headers.keep(place(page), header(1)));
        assert_eq!(headers.memory_bytes(), 9 * one);
        headers.share_budget(5 * one, 10 * one);
        assert_eq!(headers.memory_bytes(), one);
        headers.share_budget(one, 10 * one);
        (0..100).for_each(|page| headers.keep(place(page), header(1)));
        assert_eq!(headers.memory_bytes(), one, "the index's table has not shrunk");
    }

    #[test]
    fn a_header_of_an_earlier_generation_is_not_found() {
        let mut headers = Headers::new(1 << 20);
        headers.keep(place(1), header(1));
        assert!(headers.find(place(1), life(2)).is_none());
    }
}
