//! Remembers which blocks were recently evicted from the new segments, like S3-FIFO's ghost queue.
//! If such a block is fetched again, more space for new segments would have kept it. The admission
//! policy cannot detect that, because it also remembers data that was read long ago, which every
//! scan encounters.
//!
//! Each block maps to one slot of the table, and overwrites it. A lost entry only slows the
//! adaptation.

use crate::store::BlockId;

/// One slot per MiB of the area, which costs 8 bytes per MiB.
const AREA_BYTES_PER_PLACE: u64 = 1 << 20;
/// A small area may hold many small blocks.
const PLACES_MIN: u64 = 1 << 10;

#[derive(Clone, Copy, Default)]
struct Ghost {
    /// Never zero.
    fingerprint: u32,
    /// The low bits of the number of sealed segments at the time of eviction.
    seals: u32,
}

pub(super) struct Ghosts {
    places: Box<[Ghost]>,
    /// A ghost expires after this many more segments have been sealed.
    lifetime_seals: u32,
}

impl Ghosts {
    pub(super) fn new(area_bytes: u64, lifetime_seals: u32) -> Ghosts {
        let places = (area_bytes / AREA_BYTES_PER_PLACE).max(PLACES_MIN) as usize;
        Ghosts { places: vec![Ghost::default(); places].into(), lifetime_seals }
    }

    pub(super) fn add(&mut self, block: BlockId, seals: u64) {
        let (place, fingerprint) = self.locate(block);
        self.places[place] = Ghost { fingerprint, seals: seals as u32 };
    }

    pub(super) fn contains(&self, block: BlockId, seals: u64) -> bool {
        let (place, fingerprint) = self.locate(block);
        let ghost = self.places[place];
        ghost.fingerprint == fingerprint
            && (seals as u32).wrapping_sub(ghost.seals) <= self.lifetime_seals
    }

    /// The version is already a hash. An object's blocks take consecutive slots.
    fn locate(&self, block: BlockId) -> (usize, u32) {
        let version = u128::from_le_bytes(block.version);
        let position = (version as u64).wrapping_add(block.index.into());
        let fingerprint = ((version >> 64) as u32).wrapping_add(block.index).max(1);
        ((position % self.places.len() as u64) as usize, fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ghost_is_its_own_block_and_lasts_for_its_lifetime() {
        let block = |index| BlockId { version: [3; 16], index };
        let mut ghosts = Ghosts::new(0, 10);
        ghosts.add(block(1), 5);
        assert!(ghosts.contains(block(1), 15) && !ghosts.contains(block(1), 16));
        assert!(!ghosts.contains(block(2), 5) && !ghosts.contains(block(1 + PLACES_MIN as u32), 5));
    }
}
