//! Sizes the in-memory tables of the cache device. They come out of their store class's budget, so a device adds
//! nothing to the node's memory. The index gets its worst-case size or what the budget can spare, whichever is less. If
//! that is too little, the device caches less; the index does not grow.
//!
//! The worst case is a record for each sector, and one for each small object. An object without a mapping is fetched
//! again anyway, so the memory for mappings bounds the number of those.

/// A record takes at most 96 bytes of the index, whether or not it is its block's first. The eviction policy's history
/// takes an eighth of the total.
const INDEX_BYTES_PER_RECORD: u64 = 110;
/// A record's size on the device beyond its data: one page.
const RECORD_OVERHEAD_BYTES: u64 = 4 << 10;
/// The index has room for a device full of objects of this size. Smaller ones take at least two thirds of their space.
const SMALL_OBJECT_BYTES: u64 = 8 << 10;
/// The memory of an idle mapping, with a key of 100 bytes and the usual headers.
const MAPPING_BYTES: u64 = 300;
/// The index gets at most the class's budget divided by this. The next divisor sizes the cache of record headers.
const INDEX_DIVISOR: u64 = 4;
const HEADER_DIVISOR: u64 = 32;
/// Write buffers get the class's budget divided by this, within the limits below. A busy shard services them only every
/// few milliseconds. With 2 MiB, half of a fast origin's bytes then find no buffer in time; with 8 MiB, almost none.
const BUFFER_DIVISOR: u64 = 16;
const BUFFER_BYTES_MIN: u64 = 2 << 20;
const BUFFER_BYTES_MAX: u64 = 8 << 20;
/// Every area has at least one buffer of this size.
const AREA_BUFFER_BYTES_MIN: u64 = 512 << 10;
/// The minimum for cached headers, and for the index if the budget allows it.
const TABLE_BYTES_MIN: u64 = 64 << 10;

/// Memory for the tables of one class's areas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskBudget {
    /// The index of a device full of sectors, and what small objects need beyond that.
    pub index_bytes: u64,
    pub small_index_bytes: u64,
    pub header_bytes: u64,
    pub buffer_bytes: u64,
}

/// A class's memory, divided between its store and its device tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreBudget {
    pub store_bytes: u64,
    /// Zero if there is no device.
    pub disk: DiskBudget,
}

impl DiskBudget {
    pub fn total_bytes(&self) -> u64 {
        self.index_bytes + self.small_index_bytes + self.header_bytes + self.buffer_bytes
    }

    /// The share of one of `areas` areas, which has `bytes` of their `all_bytes`.
    pub(super) fn share(&self, areas: usize, bytes: u64, all_bytes: u64) -> DiskBudget {
        let part = |of: u64| (u128::from(of) * u128::from(bytes) / u128::from(all_bytes)) as u64;
        DiskBudget {
            index_bytes: part(self.index_bytes),
            small_index_bytes: part(self.small_index_bytes),
            header_bytes: part(
                self.header_bytes - self.unwritten_bytes() - self.protection_bytes(),
            ),
            buffer_bytes: self.buffer_bytes / areas as u64,
        }
    }

    /// The part of `header_bytes` that lists unwritten runs instead of caching headers. With keys of the usual length,
    /// it has room for two runs per data sector in memory.
    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.header_bytes.saturating_sub(TABLE_BYTES_MIN) / 3
    }

    /// The part of `header_bytes` that lists protected blocks.
    pub(super) fn protection_bytes(&self) -> u64 {
        self.header_bytes / 4
    }
}

impl StoreBudget {
    /// Divides a class's budget. `areas` are the sizes of its areas, of which it has none without a device.
    /// `mapping_bytes` is the shard's memory for mappings, which is not part of this budget.
    pub fn new(
        budget_bytes: u64,
        areas: &[u64],
        sector_bytes: u64,
        mapping_bytes: u64,
    ) -> StoreBudget {
        if areas.is_empty() {
            return StoreBudget { store_bytes: budget_bytes, disk: DiskBudget::default() };
        }
        let (area_bytes, count) = (areas.iter().sum::<u64>(), areas.len() as u64);
        let buffer_bytes_min = BUFFER_BYTES_MIN.max(count * AREA_BUFFER_BYTES_MIN);
        let records_of = |data_bytes: u64| area_bytes / (data_bytes + RECORD_OVERHEAD_BYTES);
        let records = (records_of(sector_bytes) + mapping_bytes / MAPPING_BYTES)
            .min(records_of(sector_bytes.min(SMALL_OBJECT_BYTES)));
        let index_of = |records: u64| {
            (records * INDEX_BYTES_PER_RECORD)
                .max(TABLE_BYTES_MIN)
                .min(budget_bytes / INDEX_DIVISOR)
        };
        let index_bytes = index_of(records_of(sector_bytes));
        let disk = DiskBudget {
            index_bytes,
            small_index_bytes: index_of(records) - index_bytes,
            header_bytes: (budget_bytes / HEADER_DIVISOR).max(TABLE_BYTES_MIN),
            buffer_bytes: (budget_bytes / BUFFER_DIVISOR)
                .clamp(buffer_bytes_min, count * BUFFER_BYTES_MAX),
        };
        StoreBudget { store_bytes: budget_bytes.saturating_sub(disk.total_bytes()), disk }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;
    const MAPPINGS: u64 = 128 * MIB;

    #[test]
    fn without_a_device_the_store_has_all() {
        let budget = StoreBudget::new(100 * MIB, &[], 64 << 10, MAPPINGS);
        assert_eq!(budget.store_bytes, 100 * MIB);
        assert_eq!(budget.disk.total_bytes(), 0);
    }

    #[test]
    fn a_terabyte_of_data_is_indexed_in_less_than_two_gigabytes() {
        let budget = StoreBudget::new(8 << 30, &[1 << 40], 64 << 10, MAPPINGS);
        assert!(
            budget.disk.index_bytes + budget.disk.small_index_bytes < 2_000_000_000,
            "{budget:?}"
        );
        assert!(budget.store_bytes > 6 << 30, "{budget:?}");
    }

    #[test]
    fn the_index_has_room_for_as_many_small_objects_as_the_device_and_the_mappings() {
        let records = |area_bytes| {
            let budget = StoreBudget::new(8 << 30, &[area_bytes], 64 << 10, 300 * 1_000_000);
            (budget.disk.index_bytes + budget.disk.small_index_bytes) / INDEX_BYTES_PER_RECORD
        };
        assert_eq!(records((12 << 10) * 500_000), 500_000);
        assert_eq!(records((68 << 10) * 500_000), 500_000 + 1_000_000);
    }

    proptest! {
        #[test]
        fn the_shares_of_all_areas_stay_within_the_budget(
            budget_mib in 32_u64..100_000,
            areas in prop::collection::vec((4 * MIB)..(1 << 44), 1..32),
        ) {
            let StoreBudget { store_bytes, disk } = StoreBudget::new(budget_mib * MIB, &areas, 64 << 10, MAPPINGS);
            let mut bytes = store_bytes + disk.unwritten_bytes() + disk.protection_bytes();
            for area in &areas {
                let share = disk.share(areas.len(), *area, areas.iter().sum());
                prop_assert!(share.buffer_bytes >= AREA_BUFFER_BYTES_MIN);
                bytes += share.total_bytes();
            }
            prop_assert!(bytes <= budget_mib * MIB);
        }

        #[test]
        fn store_and_tables_never_have_more_than_the_budget(
            budget_mib in 8_u64..100_000,
            area_mib in 8_u64..10_000_000,
            is_metadata: bool,
        ) {
            let sector_bytes = if is_metadata { 4 << 10 } else { 64 << 10 };
            let budget = StoreBudget::new(budget_mib * MIB, &[area_mib * MIB], sector_bytes, MAPPINGS);
            prop_assert!(budget.store_bytes + budget.disk.total_bytes() <= budget_mib * MIB);
            prop_assert!(budget.store_bytes >= budget_mib * MIB / 3);
        }
    }
}
