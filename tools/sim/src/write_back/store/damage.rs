//! Damage to a store, whether its node runs or not. Bytes are replaced with zeros or garbage, or single bits are flipped.
//! Nothing is rolled back to an earlier valid state, since the manual forbids restoring a store from a snapshot. A
//! damaged superblock stops the start, and so equals a node that is gone for good.

use std::ops::Range;

use bytes::Bytes;
use nilas_base::{ByteRange, Rng};
use nilas_ec::store::batch::Header;
use nilas_ec::store::{Key, LaneArea, PAGE_BYTES, Recovery, Ring, Superblock};
use nilas_shards::{File, SimulatedWorld};

use crate::scenario::pick;

/// What is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// The last batches of a lane's log. The first of them may be hit only in part, and a tail page too.
    LogEnd,
    /// Consecutive batches anywhere in a lane's log.
    LogMiddle,
    /// One tail page of a lane, or both.
    TailPages,
    /// One bit of a batch's header or table, or of a live value.
    Bit,
    /// One bit of every chunk in the store.
    Chunks,
}

impl Damage {
    pub(crate) fn draw(rng: &mut Rng) -> Damage {
        match rng.below(10) {
            0..4 => Damage::LogEnd,
            4 => Damage::LogMiddle,
            5 => Damage::TailPages,
            6 | 7 => Damage::Bit,
            _ => Damage::Chunks,
        }
    }

    /// Damages one lane or all. Returns the ranges of the file that were changed.
    pub(super) fn apply(
        self,
        world: &SimulatedWorld,
        file: &File,
        superblock: Superblock,
        rng: &mut Rng,
    ) -> Vec<Range<u64>> {
        let disk = Bytes::from(world.disk_bytes(file));
        let read =
            async |range: ByteRange| Ok(disk.slice(range.start as usize..range.end as usize));
        let only_lane = rng.below(superblock.lanes.into()) as u16;
        let has_all_lanes = self == Damage::Chunks || rng.chance(2, 3);
        let mut places = Vec::new();
        for number in (0..superblock.lanes).filter(|it| has_all_lanes || *it == only_lane) {
            let lane = superblock.lane(number);
            let ring = world.block_on(Recovery::run(lane, &read)).ring;
            places.extend(self.draw_places(lane, &ring, &batches(lane, &ring, &disk), rng));
        }
        let is_zeros = rng.chance(1, 2);
        for place in &places {
            let mut bytes = disk[place.start as usize..place.end as usize].to_vec();
            match self {
                Damage::Bit | Damage::Chunks => bytes[0] ^= 1 << rng.below(8),
                _ if is_zeros => bytes.fill(0),
                _ => bytes.fill_with(|| rng.next_u64() as u8),
            }
            world.overwrite_disk(file, place.start, &bytes);
        }
        places
    }

    fn draw_places(
        self,
        lane: LaneArea,
        ring: &Ring,
        batches: &[Range<u64>],
        rng: &mut Rng,
    ) -> Vec<Range<u64>> {
        let values = ring.range(..).filter(|(key, value)| {
            value.length > 0 && (self != Damage::Chunks || matches!(key, Key::Chunk(_)))
        });
        let values = values.map(|(_, value)| {
            let offset = lane.file_offset(value.position);
            offset..offset + u64::from(value.length)
        });
        let byte_in = |range: Range<u64>, rng: &mut Rng| {
            let offset = range.start + rng.below(range.end - range.start);
            offset..offset + 1
        };
        match self {
            Damage::Chunks => values.map(|chunk| byte_in(chunk, rng)).collect(),
            Damage::TailPages => {
                let mut pages = lane.tail_offsets().map(|offset| offset..offset + PAGE_BYTES);
                rng.shuffle(&mut pages);
                pages[..=rng.below(2) as usize].to_vec()
            }
            _ if batches.is_empty() => Vec::new(),
            Damage::LogEnd => {
                let count = pick(rng, &[1, 2, 2, 3, 4, 8, 16, 64]) as usize;
                let mut places = batches[batches.len().saturating_sub(count)..].to_vec();
                if rng.chance(1, 3) {
                    let skipped_max = pick(rng, &[64, places[0].end - places[0].start]);
                    places[0].start += rng.below(skipped_max);
                }
                if rng.chance(1, 4) {
                    let offset = lane.tail_offsets()[rng.below(2) as usize];
                    places.push(offset..offset + PAGE_BYTES);
                }
                places
            }
            Damage::LogMiddle => {
                let first = rng.below(batches.len() as u64) as usize;
                let count = pick(rng, &[1, 1, 3, 30]) as usize;
                batches[first..].iter().take(count).cloned().collect()
            }
            Damage::Bit => {
                let fronts = batches.iter().rev().take(4).map(|it| it.start..it.start + 64);
                let mut ranges: Vec<Range<u64>> = values.chain(fronts).collect();
                rng.shuffle(&mut ranges);
                ranges.into_iter().take(1).map(|range| byte_in(range, rng)).collect()
            }
        }
    }
}

/// Where in the file the batches are, from the oldest that is needed to the last.
fn batches(lane: LaneArea, ring: &Ring, disk: &[u8]) -> Vec<Range<u64>> {
    let (mut position, mut batches) = (ring.tail().position, Vec::new());
    while position < ring.head().0 {
        let offset = lane.file_offset(position);
        let Some(header) = Header::decode(&lane, &disk[offset as usize..]) else { break };
        batches.push(offset..offset + header.bytes);
        position = lane.next_position(position + header.bytes);
    }
    batches
}
