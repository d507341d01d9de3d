//! Converts a plan's budgets to areas: one of each kind per shard, in whole segments, and within
//! each budget. The head that holds the superblock is charged to the data budget. No I/O.

use nilas_base::MIB;

use super::DevicePlan;
use crate::disk::format::{
    AREAS_MAX, AreaKind, DeviceId, HEAD_BYTES, SEGMENT_BYTES_MIN, Superblock,
};

/// The order of a shard's areas on the device.
pub(super) const KINDS: [AreaKind; 3] = [AreaKind::Mappings, AreaKind::Metadata, AreaKind::Data];
/// Shards that a device's table has room for.
pub const SHARDS_MAX: u16 = (AREAS_MAX / KINDS.len()) as u16;
/// Segments are limited because an unsealed one is scanned in full at startup, and each is
/// reclaimed as a whole.
const SEGMENT_BYTES_MAX: u64 = 64 * MIB;
/// A segment of two blocks holds several records of a quarter of a block, and wastes little at its
/// end.
const BLOCKS_PER_SEGMENT_MIN: u64 = 2;
const BLOCK_BYTES_MAX: u64 = 8 * MIB;

/// The number of segments in an area: the target that determines the segment size, and the minimum.
struct Segments {
    wanted: u64,
    least: u64,
}

/// A full area has two free segments and an open one, and the head takes another. That is a sixteenth
/// of 64 segments, and a quarter of 16. Metadata has a small budget, which must not force small
/// segments on the data. A journal needs its ledger, the live entries, and room to rewrite them.
fn segments(kind: AreaKind) -> Segments {
    match kind {
        AreaKind::Data => Segments { wanted: 64, least: 8 },
        AreaKind::Metadata => Segments { wanted: 16, least: 8 },
        AreaKind::Mappings => Segments { wanted: 4, least: 4 },
    }
}

/// The minimum budget for the areas of one kind.
///
/// # Panics
/// If `block_bytes` exceeds 8 MiB.
pub fn area_budget_min(kind: AreaKind, shards: u16, block_bytes: u64) -> u64 {
    let segment = segment_bytes_min(block_bytes);
    head_bytes(kind, segment) + u64::from(shards) * segments(kind).least * segment
}

impl DevicePlan {
    /// Computes the layout with the largest segments that give every area its target number, or
    /// else with the smallest segments. `None` if the shards cannot have separate areas.
    pub(super) fn lay_out(&self, device: DeviceId) -> Option<Superblock> {
        if !self.allows_separate_areas() {
            return None;
        }
        let shortest = segment_bytes_min(self.block_bytes);
        let mut segment = SEGMENT_BYTES_MAX;
        while segment > shortest && !self.is_roomy(segment) {
            segment /= 2;
        }
        let area = |shard, kind| (kind, shard, self.segments_per_shard(kind, segment) * segment);
        let areas: Vec<_> =
            (0..self.shards).flat_map(|shard| KINDS.map(|kind| area(shard, kind))).collect();
        let segment_bytes = u32::try_from(segment).expect("it is at most 64 MiB");
        let block_bytes = u32::try_from(self.block_bytes).expect("it is at most 8 MiB");
        Some(Superblock::lay_out(device, segment_bytes, block_bytes, &areas))
    }

    fn allows_separate_areas(&self) -> bool {
        assert!(self.shards > 0, "a node has a shard");
        let suffices =
            |kind| self.budget_bytes(kind) >= area_budget_min(kind, self.shards, self.block_bytes);
        self.shards <= SHARDS_MAX && KINDS.into_iter().all(suffices)
    }

    fn is_roomy(&self, segment_bytes: u64) -> bool {
        let has_enough =
            |kind| self.segments_per_shard(kind, segment_bytes) >= segments(kind).wanted;
        KINDS.into_iter().all(has_enough)
    }

    pub(super) fn segments_per_shard(&self, kind: AreaKind, segment_bytes: u64) -> u64 {
        let bytes = self.budget_bytes(kind).saturating_sub(head_bytes(kind, segment_bytes));
        bytes / u64::from(self.shards) / segment_bytes
    }

    pub(super) fn budget_bytes(&self, kind: AreaKind) -> u64 {
        match kind {
            AreaKind::Data => self.data_bytes,
            AreaKind::Metadata => self.metadata_bytes,
            AreaKind::Mappings => self.mapping_bytes,
        }
    }
}

/// The part of a budget that the head takes.
fn head_bytes(kind: AreaKind, segment_bytes: u64) -> u64 {
    match kind {
        AreaKind::Data => HEAD_BYTES.next_multiple_of(segment_bytes),
        AreaKind::Metadata | AreaKind::Mappings => 0,
    }
}

fn segment_bytes_min(block_bytes: u64) -> u64 {
    assert!(block_bytes <= BLOCK_BYTES_MAX, "a block of {block_bytes} bytes");
    let segment_bytes = (BLOCKS_PER_SEGMENT_MIN * block_bytes).next_power_of_two();
    segment_bytes.max(u64::from(SEGMENT_BYTES_MIN))
}

#[cfg(test)]
mod tests {
    use nilas_base::GIB;
    use proptest::prelude::*;

    use super::*;
    use crate::disk::device::DeviceProblem;

    const ID: DeviceId = DeviceId([3; 16]);

    fn plan(shards: u16, data_bytes: u64, metadata_bytes: u64, mapping_bytes: u64) -> DevicePlan {
        let block_bytes = 2 * MIB;
        let path = "/nowhere".into();
        DevicePlan { path, shards, data_bytes, metadata_bytes, mapping_bytes, block_bytes }
    }

    fn segment_mib(plan: &DevicePlan) -> u64 {
        let superblock = plan.lay_out(ID).expect("the budgets are large enough");
        u64::from(superblock.segment_bytes) / MIB
    }

    #[test]
    fn segments_are_the_largest_that_give_each_area_enough() {
        let usual = |shards| plan(shards, 10 * GIB, GIB, 256 * MIB);
        assert_eq!(segment_mib(&usual(1)), 64);
        assert_eq!(segment_mib(&usual(2)), 32);
        assert_eq!(segment_mib(&usual(8)), 8);
        assert_eq!(segment_mib(&usual(16)), 4);
        assert_eq!(segment_mib(&plan(2, 1024 * GIB, 100 * GIB, 10 * GIB)), 64);
        // Sixteen metadata segments do not fit, so there are eight of the smallest size.
        assert_eq!(segment_mib(&plan(1, 10 * GIB, 32 * MIB, 256 * MIB)), 4);
    }

    #[test]
    fn the_head_and_the_reserved_segments_take_little_of_256_mib_or_more_for_each_shard() {
        for (shards, mib) in
            [1, 2, 4].into_iter().flat_map(|it| [256, 512, 1088, 4096].map(|mib| (it, mib)))
        {
            let plan = plan(shards, u64::from(shards) * mib * MIB, 4 * GIB, GIB);
            let superblock = plan.lay_out(ID).expect("the budgets are large enough");
            let area = superblock.place(AreaKind::Data, 0).expect("every shard has one");
            let sealed_bytes = area.length - 3 * u64::from(area.segment_bytes);
            assert!(16 * sealed_bytes >= 15 * mib * MIB, "{shards} shards of {mib} MiB");
        }
    }

    #[test]
    fn a_longer_block_makes_longer_segments() {
        let usual = plan(16, 100 * GIB, GIB, GIB);
        let of_block = |block_bytes| segment_mib(&DevicePlan { block_bytes, ..usual.clone() });
        assert_eq!([of_block(MIB), of_block(2 * MIB), of_block(4 * MIB)], [4, 4, 8]);
    }

    #[test]
    fn more_shards_than_the_table_has_room_for_are_pooled() {
        let many = |shards| plan(shards, 100 * GIB, 10 * GIB, 10 * GIB).format(ID).unwrap();
        let full = many(SHARDS_MAX);
        assert!(!full.is_pooled() && full.superblock.areas.len() == AREAS_MAX);
        let pooled = many(SHARDS_MAX + 1);
        assert!(pooled.is_pooled() && pooled.serves(SHARDS_MAX + 1));
    }

    #[test]
    fn a_refused_budget_is_reported_with_the_minimum() {
        let refusal = plan(3, GIB, 95 * MIB, GIB).format(ID).expect_err("96 MiB are the least");
        assert_eq!(
            refusal.to_string(),
            "has too small a metadata budget: 99614720 bytes, but a shard count of 3 needs at least \
             100663296 (96 MiB)"
        );
    }

    prop_compose! {
        fn plans()(
            shards in 1..=SHARDS_MAX,
            budgets in [20..42_u32, 20..42, 20..42],
            parts in [0.0..1.0, 0.0..1.0, 0.0..1.0],
            block in 0..4_u32,
        ) -> DevicePlan {
            // Every order of magnitude is equally likely.
            let bytes = |at: usize| {
                (1 << budgets[at]) + ((1_u64 << budgets[at]) as f64 * parts[at]) as u64
            };
            let plan = plan(shards, bytes(0), bytes(1), bytes(2));
            DevicePlan { block_bytes: MIB << block, ..plan }
        }
    }

    fn bytes_of(superblock: &Superblock, kind: AreaKind) -> u64 {
        superblock.areas.iter().filter(|area| area.kind == kind).map(|area| area.length).sum()
    }

    proptest! {
        #[test]
        fn areas_fit_and_no_budget_is_exceeded(plan in plans()) {
            let Some(superblock) = plan.lay_out(ID) else { return Ok(()) };
            prop_assert_eq!(Superblock::decode(&superblock.encode()), Ok(superblock.clone()));
            let segment = u64::from(superblock.segment_bytes);
            prop_assert!((MIB..=64 * MIB).contains(&segment) && segment >= 2 * plan.block_bytes);
            prop_assert!(segment + bytes_of(&superblock, AreaKind::Data) <= plan.data_bytes);
            for kind in [AreaKind::Metadata, AreaKind::Mappings] {
                prop_assert!(bytes_of(&superblock, kind) <= plan.budget_bytes(kind));
            }
            for shard in 0..plan.shards {
                for kind in KINDS {
                    let place = superblock.place(kind, shard).expect("every shard has each");
                    prop_assert!(place.length >= segments(kind).least * segment);
                    // Less than one segment per shard is left unused.
                    let unused = plan.budget_bytes(kind) - bytes_of(&superblock, kind);
                    prop_assert!(unused < (u64::from(plan.shards) + 1) * segment);
                }
            }
            let budgets = plan.data_bytes + plan.metadata_bytes + plan.mapping_bytes;
            prop_assert!(superblock.device_bytes <= budgets);
        }

        #[test]
        fn the_reported_minimum_budget_is_exact(plan in plans()) {
            let mut plan = plan;
            while let Err(refusal) = plan.format(ID) {
                let DeviceProblem::BudgetTooSmall { kind, bytes_min, .. } = refusal else {
                    panic!("only a budget can be refused: {refusal}");
                };
                let with = |bytes| match kind {
                    AreaKind::Data => DevicePlan { data_bytes: bytes, ..plan.clone() },
                    AreaKind::Metadata => DevicePlan { metadata_bytes: bytes, ..plan.clone() },
                    AreaKind::Mappings => DevicePlan { mapping_bytes: bytes, ..plan.clone() },
                };
                prop_assert!(with(bytes_min - 1).format(ID).is_err());
                plan = with(bytes_min);
                let next = plan.format(ID).err();
                let is_another = !matches!(
                    next, Some(DeviceProblem::BudgetTooSmall { kind: again, .. }) if again == kind
                );
                prop_assert!(is_another, "{kind:?} again");
            }
        }
    }
}
