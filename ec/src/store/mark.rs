//! The mark in a tail page says which batch was begun last. It is written with each batch and shares its sync, to the
//! two pages in turn. Since it lies apart from the batches, recovery knows where the log must end: a missing batch
//! before the last is damage, and only a missing last batch can be either damage or a torn write. The lane is then
//! **in doubt**, which no evidence of its own can settle.
//! The mark follows the tail's checksum, where release 28b3ed13 has zeros and reads nothing.

use bytes::{Buf, BufMut};

use super::{LaneArea, PAGE_BYTES, TAIL_FIELD_BYTES, Tail, checked, salted_checksum};

/// Where the mark starts in the page.
const OFFSET: usize = TAIL_FIELD_BYTES + 4;
/// The number of batches begun (8 bytes) and the flags (1). The checksum after them also covers the tail.
const FIELD_BYTES: usize = 9;
const CHANGES_LOGS: u8 = 1;
const IN_DOUBT: u8 = 2;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// No batch from this sequence number on had been begun.
    begun: u64,
    /// Whether the last of them has records or fences. The loss of any other breaks no promise to a log's writer.
    changes_logs: bool,
    /// Whether an earlier doubt still stands. The batch that caused it has been overwritten since.
    is_in_doubt: bool,
}

impl Mark {
    /// For the page that is written together with a batch.
    pub fn beside_batch(sequence: u64, changes_logs: bool, is_in_doubt: bool) -> Mark {
        Mark { begun: sequence + 1, changes_logs, is_in_doubt }
    }

    /// For a page that is written while all batches are synced.
    pub fn between_batches(next_sequence: u64, is_in_doubt: bool) -> Mark {
        Mark { begun: next_sequence, changes_logs: false, is_in_doubt }
    }

    /// The tail page with this mark.
    pub fn encode(&self, tail: &Tail, lane: &LaneArea) -> Vec<u8> {
        let mut page = tail.encode(lane);
        page.truncate(OFFSET);
        page.put_u64_le(self.begun);
        page.put_u8(
            (u8::from(self.changes_logs) * CHANGES_LOGS) | (u8::from(self.is_in_doubt) * IN_DOUBT),
        );
        page.put_u32_le(salted_checksum(&lane.salt, &page));
        page.resize(PAGE_BYTES as usize, 0);
        page
    }

    fn decode(page: &[u8], lane: &LaneArea) -> Option<Mark> {
        let mut fields = &checked(page, OFFSET + FIELD_BYTES, &lane.salt)?[OFFSET..];
        let (begun, flags) = (fields.get_u64_le(), fields.get_u8());
        Some(Mark {
            begun,
            changes_logs: flags & CHANGES_LOGS != 0,
            is_in_doubt: flags & IN_DOUBT != 0,
        })
    }
}

/// The marks of a lane's two tail pages; `None` where one is missing or flawed.
#[derive(Clone, Copy, Debug)]
pub struct Marks {
    marks: [Option<Mark>; 2],
    has_tail: [bool; 2],
}

impl Marks {
    /// Reads both pages.
    pub fn decode(pages: &[u8], lane: &LaneArea) -> Marks {
        let pages = [0, 1].map(|it| pages.chunks(PAGE_BYTES as usize).nth(it).unwrap_or_default());
        Marks {
            marks: pages.map(|page| Mark::decode(page, lane)),
            has_tail: pages.map(|page| Tail::decode(page, lane).is_some()),
        }
    }

    /// Whether the lane may have lost records or fences that it had acknowledged, given that recovery found the batches
    /// below `next_sequence`.
    pub fn is_in_doubt(&self, next_sequence: u64) -> bool {
        let Some(begun) = self.marks.iter().flatten().map(|mark| mark.begun).max() else {
            return true;
        };
        // The unreadable page may have announced one more batch.
        if self.marks.contains(&None) && next_sequence <= begun {
            return true;
        }
        let mut newest = self.marks.iter().flatten().filter(|mark| mark.begun == begun);
        newest.any(|mark| mark.is_in_doubt || (mark.changes_logs && next_sequence < begun))
    }

    /// The page to write first: the worse one, so that a torn write leaves the better.
    pub fn first_page(&self) -> usize {
        let quality = |page: usize| (self.has_tail[page], self.marks[page].map(|mark| mark.begun));
        usize::from(quality(1) < quality(0))
    }
}
