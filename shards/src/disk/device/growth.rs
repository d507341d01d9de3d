//! Applies larger budgets to a formatted device. Its areas stay in place, and each shard gets an
//! additional data or metadata area at the end of the device. A journal is one ring, so it keeps
//! its size.

use std::fs::File;
use std::os::unix::fs::FileExt;

use super::DevicePlan;
use super::layout::KINDS;
use crate::disk::format::{AREAS_MAX, Area, AreaKind, Layout, Ledger, PAGE_BYTES, Superblock};

/// An added area needs two free segments, an open one, and at least one more.
const ADDED_SEGMENTS_MIN: u64 = 4;

impl DevicePlan {
    /// `found` with the areas that the budgets have room for; `None` if it exceeds one of them.
    pub(super) fn grow(&self, found: &Superblock) -> Option<Superblock> {
        let mut grown = found.clone();
        for kind in KINDS {
            (0..self.shards).try_for_each(|shard| found.place(kind, shard).map(drop))?;
            let length = self.spare_bytes_per_shard(found, kind)?;
            let has_table_room = grown.areas.len() + usize::from(self.shards) <= AREAS_MAX;
            if kind == AreaKind::Mappings || length == 0 || !has_table_room {
                continue;
            }
            for shard in 0..self.shards {
                grown.areas.push(Area { kind, shard, offset: grown.device_bytes, length });
                grown.device_bytes += length;
            }
        }
        Some(grown)
    }

    /// Bytes of a budget that a layout leaves unused, and that only a reformat would use.
    pub fn unused_bytes(&self, layout: &Superblock, kind: AreaKind) -> u64 {
        // Use the shard count that the device was formatted for, since that decided the rounding.
        let shards = Layout::from(layout.clone()).shards().max(1);
        let spare = DevicePlan { shards, ..self.clone() }.spare_bytes_per_shard(layout, kind);
        spare.unwrap_or(0) * u64::from(shards)
    }

    /// Whole segments, or 0 if they are too few to be of use; `None` if the layout exceeds the budget.
    pub(super) fn spare_bytes_per_shard(&self, layout: &Superblock, kind: AreaKind) -> Option<u64> {
        let segment = u64::from(layout.segment_bytes);
        let areas = layout.areas.iter().filter(|area| area.kind == kind);
        let used = areas.map(|area| area.length / segment).sum::<u64>() / u64::from(self.shards);
        let spare = self.segments_per_shard(kind, segment).checked_sub(used)?;
        let is_of_use = kind == AreaKind::Mappings || spare >= ADDED_SEGMENTS_MIN;
        Some(if is_of_use { spare * segment } else { 0 })
    }
}

/// Whether a journal was voided in the last run, as a full one is. Its shard's data is then lost
/// anyway, so a reformat for a larger journal costs little.
pub(super) fn has_void_journal(file: &File, layout: &Superblock) -> bool {
    let is_void = |(number, area): (u16, &Area)| {
        let ledger = |page: u32| {
            let mut bytes = [0; PAGE_BYTES];
            let offset = area.offset + u64::from(page) * PAGE_BYTES as u64;
            file.read_exact_at(&mut bytes, offset).ok()?;
            Ledger::decode(&bytes, layout.device, number, page).ok()
        };
        (0..2).filter_map(ledger).max_by_key(Ledger::age).is_some_and(|latest| latest.is_void)
    };
    (0..).zip(&layout.areas).filter(|(_, area)| area.kind == AreaKind::Mappings).any(is_void)
}

#[cfg(test)]
mod tests {
    use nilas_base::MIB;

    use super::*;
    use crate::disk::device::{Content, check_device, open_device};
    use crate::disk::format::{DeviceId, Generation};

    /// Two shards, segments of 1 MiB.
    fn plan(path: &std::path::Path, [data, metadata, mappings]: [u64; 3]) -> DevicePlan {
        DevicePlan {
            path: path.to_owned(),
            shards: 2,
            data_bytes: data * MIB,
            metadata_bytes: metadata * MIB,
            mapping_bytes: mappings * MIB,
            block_bytes: MIB / 4,
        }
    }

    #[test]
    fn larger_budgets_add_areas_and_leave_the_others_in_place() {
        let folder = tempfile::tempdir().unwrap();
        let first = open_device(&plan(folder.path(), [17, 16, 8])).unwrap().0.superblock;
        for (budgets, grown_mib) in
            [([23, 16, 8], 0), ([25, 16, 8], 8), ([41, 32, 16], 32), ([41, 32, 16], 0)]
        {
            let plan = plan(folder.path(), budgets);
            let prospect = check_device(&plan).unwrap();
            let (device, layout) = open_device(&plan).unwrap();
            assert_eq!((device.content, device.grown_bytes), (Content::Kept, grown_mib * MIB));
            assert_eq!(prospect.superblock, device.superblock);
            assert!(!layout.is_pooled());
            assert_eq!(device.superblock.device, first.device);
            assert!(device.superblock.areas.starts_with(&first.areas));
            let length = std::fs::metadata(&device.path).unwrap().len();
            assert_eq!(length, device.superblock.device_bytes);
            assert!(length <= budgets.iter().sum::<u64>() * MIB);
            let unused = plan.unused_bytes(&device.superblock, AreaKind::Mappings);
            assert_eq!(unused, (budgets[2] - 8) * MIB);
        }
    }

    #[test]
    fn a_full_table_keeps_the_layout_and_reports_the_unused_budget() {
        let plan = |data| DevicePlan { shards: 100, ..plan("/".as_ref(), [data, 800, 400]) };
        let found = plan(801).lay_out(DeviceId([1; 16])).unwrap();
        assert_eq!(plan(1601).grow(&found), Some(found.clone()));
        assert_eq!(plan(1601).unused_bytes(&found, AreaKind::Data), 800 * MIB);
    }

    #[test]
    fn a_void_journal_gets_its_larger_budget() {
        let folder = tempfile::tempdir().unwrap();
        let (device, _) = open_device(&plan(folder.path(), [17, 16, 8])).unwrap();
        let place = device.superblock.place(AreaKind::Mappings, 1).unwrap();
        let ledger = Ledger {
            device: place.device,
            area: place.number,
            owner: [0; 16],
            generation: Generation(1),
            sequence: 0,
            first: 1,
            first_page: 2,
            durable: 0,
            durable_checksum: 0,
            is_void: true,
        };
        let file = File::options().write(true).open(&device.path).unwrap();
        file.write_all_at(&ledger.encode(0), place.offset).unwrap();
        drop(device);
        let content = |budgets| check_device(&plan(folder.path(), budgets)).unwrap().content;
        assert_eq!(content([33, 16, 8]), Content::Kept);
        assert_ne!(content([17, 16, 16]), Content::Kept);
    }
}
