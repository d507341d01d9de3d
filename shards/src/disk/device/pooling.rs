//! Formats and grows pooled devices. A device is pooled if its shard count changes, or if its table
//! or its budgets have no room for separate areas for each shard.
//!
//! Fixed partitions would avoid pooling, but each would cost an open segment and a journal, and
//! they would tie a device to the number of cores that it was formatted for.

use nilas_base::MIB;

use super::layout::KINDS;
use super::{DevicePlan, DeviceProblem, area_budget_min};
use crate::disk::format::{Area, AreaKind, DeviceId, Layout, POOLED_AREAS_MAX};

/// Up to this many shards, the budgets must allow segments of two blocks. More shards may get smaller ones.
const FULL_SIZE_SHARDS_MAX: u16 = 16;

/// The minimum budget with which [`open_device`](super::open_device) accepts `shards`
/// shards.
pub fn shared_budget_min(kind: AreaKind, shards: u16, block_bytes: u64) -> u64 {
    let bytes_per_shard = match kind {
        AreaKind::Data => 8 * MIB,
        AreaKind::Metadata => 4 * MIB,
        AreaKind::Mappings => MIB,
    };
    let full_size = area_budget_min(kind, shards.min(FULL_SIZE_SHARDS_MAX), block_bytes);
    full_size.max(u64::from(shards) * bytes_per_shard)
}

impl DevicePlan {
    /// The layout of an empty device. It is pooled only if it must be, since earlier releases then refuse it.
    pub(super) fn format(&self, device: DeviceId) -> Result<Layout, DeviceProblem> {
        if let Some(separate) = self.lay_out(device) {
            return Ok(separate.into());
        }
        let shards = self.shards;
        for kind in KINDS {
            let bytes = self.budget_bytes(kind);
            let bytes_min = shared_budget_min(kind, shards, self.block_bytes);
            if bytes < bytes_min {
                return Err(DeviceProblem::BudgetTooSmall { kind, shards, bytes, bytes_min });
            }
        }
        let whole =
            self.for_one_shard().lay_out(device).expect("the budgets suffice for one shard");
        Ok(Layout::from(whole).divided(shards))
    }

    /// `found` as a pooled device, with one more area for each budget that has room. `None` if it exceeds a budget, or is
    /// too small for the shards.
    pub(super) fn pool(&self, found: &Layout) -> Option<Layout> {
        let mut pooled = found.pooled();
        let table = &mut pooled.superblock;
        for kind in KINDS {
            let length = self.for_one_shard().spare_bytes_per_shard(table, kind)?;
            // Space that only per-shard rounding left over is not claimed, because the disk may
            // have no room for it.
            let shards =
                found.superblock.areas.iter().map(|area| u64::from(area.shard) + 1).max()?;
            let is_rounding = length < shards * u64::from(table.segment_bytes);
            if !is_rounding && table.areas.len() < POOLED_AREAS_MAX {
                table.areas.push(Area { kind, shard: 0, offset: table.device_bytes, length });
                table.device_bytes += length;
            }
        }
        (pooled.is_possible() && pooled.fits(self.shards)).then_some(pooled)
    }

    fn for_one_shard(&self) -> DevicePlan {
        DevicePlan { shards: 1, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use nilas_base::GIB;

    use super::*;
    use crate::disk::format::Superblock;

    fn defaults(shards: u16) -> DevicePlan {
        DevicePlan {
            path: "/nowhere".into(),
            shards,
            data_bytes: 10 * GIB,
            metadata_bytes: GIB,
            mapping_bytes: 256 * MIB,
            block_bytes: 2 * MIB,
        }
    }

    fn format(plan: &DevicePlan) -> Layout {
        plan.format(DeviceId([1; 16])).unwrap()
    }

    #[test]
    fn the_default_budgets_allow_any_change_of_shards_in_the_same_space() {
        let counts = [1, 2, 3, 13, 16, 17, 113, 128, 256];
        for (before, after) in counts.into_iter().flat_map(|it| counts.map(|after| (it, after))) {
            let found = format(&defaults(before));
            assert!(found.serves(before) && found.is_pooled() == (before > 16));
            let layout = defaults(after).pool(&found).unwrap().divided(after);
            assert!(layout.serves(after) && layout.superblock == found.superblock);
            assert_eq!(Layout::decode(&layout.encode()).as_ref(), Ok(&layout));
            for kind in KINDS {
                assert_eq!(defaults(after).unused_bytes(&layout.superblock, kind), 0);
            }
            let extents: Vec<_> = (0..after).flat_map(|shard| layout.journal(shard).1).collect();
            assert!(extents.is_sorted_by(|one, next| one.end <= next.start));
            for extent in extents {
                let mut areas = layout.places(AreaKind::Mappings);
                assert!(
                    areas
                        .any(|it| it.offset <= extent.start && extent.end <= it.offset + it.length)
                );
            }
        }
    }

    #[test]
    fn a_device_with_a_full_table_grows_again_and_again() {
        let plan = |gib| DevicePlan {
            data_bytes: gib * GIB,
            metadata_bytes: 8 * GIB,
            mapping_bytes: 2 * GIB,
            ..defaults(113)
        };
        let mut layout = format(&plan(100));
        assert!(!layout.is_pooled());
        for gib in 101..200 {
            layout = plan(gib).pool(&layout).unwrap();
            assert!(layout.pool_bytes(AreaKind::Data) > gib * GIB - 64 * MIB);
        }
        assert_eq!(Superblock::decode(&layout.encode()).as_ref(), Ok(&layout.superblock));
        assert_eq!(plan(100).pool(&layout), None);
    }

    #[test]
    fn earlier_releases_find_one_area_of_an_unknown_kind() {
        let bytes = format(&defaults(128)).encode();
        assert_eq!((&bytes[8..12], &bytes[48..50]), (&[1, 0, 1, 0][..], &[16, 0][..]));
    }
}
