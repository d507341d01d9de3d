//! The configuration of a store, and the sizes derived from it.

use std::io;

use nilas_base::ByteRange;

use super::READ_BYTES_MAX;
use crate::io::doorbell::Doorbell;
use crate::store::arena::ArenaShape;

/// The most outstanding leases, however small. It bounds the return queue (16 bytes per entry), and is far above what a
/// shard's connections send at once.
const LEASES_MAX: usize = 16 << 10;

/// The most memory outside the arena for each sector, reached when every block has one sector. It covers the index (a
/// hash table that has just doubled, the block and its list of extents), the policy's node and ghost, the slot's state,
/// and a share of the table of protected blocks. A packed block takes no more, with its share of the table of packs.
pub const INDEX_BYTES_PER_SECTOR_MAX: u64 = 512;

/// The minimum size of the tables: a policy's smallest sketch, and the first entries of lists.
const SMALLEST_TABLES_BYTES: u64 = 1 << 10;

/// The memory that does not grow with the arena: the queue of returned leases, and the minimum size of the tables.
pub const INDEX_BYTES_FIXED: u64 =
    2 * size_of::<usize>() as u64 * LEASES_MAX as u64 + SMALLEST_TABLES_BYTES;

/// Sectors of one block: 16 MiB in sectors of 4 KiB.
const SECTORS_PER_BLOCK_MAX: u64 = 4096;

/// Makes room for one more entry in a table of blocks. It grows by an eighth, because doubling the large tables would
/// exceed [`INDEX_BYTES_PER_SECTOR_MAX`].
pub(crate) fn reserve_one<T>(table: &mut Vec<T>) {
    if table.len() == table.capacity() {
        table.reserve_exact(table.len() / 8 + 2);
    }
}

/// The configuration of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The size of the arena: at least two blocks. It is rounded down to whole sectors.
    pub budget_bytes: u64,
    /// The size of a slot, and the usual unit of a fill: a power of two.
    pub sector_bytes: u64,
    /// A power of two, and at least one sector.
    pub block_bytes: u64,
    /// Memory that leases may hold at one time; `None` is a quarter of the arena, or two of the
    /// largest reads where the arena is small.
    pub leases_bytes_max: Option<u64>,
    /// Rung when a lease returns while a caller waits for memory.
    pub doorbell: Doorbell,
}

impl StoreConfig {
    pub(super) fn geometry(&self) -> Geometry {
        assert!(self.sector_bytes.is_power_of_two(), "sectors are a power of two");
        assert!(self.block_bytes.is_power_of_two(), "blocks are a power of two");
        assert!(self.sector_bytes <= self.block_bytes, "a block holds a sector");
        assert!(
            self.block_bytes / self.sector_bytes <= SECTORS_PER_BLOCK_MAX,
            "a block has no more than {SECTORS_PER_BLOCK_MAX} sectors"
        );
        let sector_bytes = u32::try_from(self.sector_bytes).expect("a sector is below 4 GiB");
        Geometry { sector_bytes, block_bytes: self.block_bytes }
    }

    pub(super) fn arena_shape(&self) -> io::Result<ArenaShape> {
        let refuse = |reason: String| io::Error::new(io::ErrorKind::InvalidInput, reason);
        // A fill may ask for a whole block, and fills get half of the arena.
        if self.budget_bytes < 2 * self.block_bytes {
            let (budget, block) = (self.budget_bytes, self.block_bytes);
            return Err(refuse(format!(
                "a store of {budget} bytes is too small for two blocks of {block} bytes"
            )));
        }
        let slots = u32::try_from(self.budget_bytes / self.sector_bytes)
            .map_err(|_| refuse("a store cannot have more than 2^32 sectors".to_owned()))?;
        let leased = self.leases_bytes_max.unwrap_or_else(|| {
            let reads = (2 * READ_BYTES_MAX).min(self.budget_bytes / 2);
            (self.budget_bytes / 4).max(reads)
        });
        let slots_leased = (leased / self.sector_bytes).clamp(1, u64::from(slots));
        Ok(ArenaShape {
            slots,
            slot_bytes: self.geometry().sector_bytes,
            slots_leased_max: slots_leased as u32,
            leases_max: LEASES_MAX,
        })
    }
}

/// The sizes of sectors and blocks.
#[derive(Clone, Copy)]
pub(super) struct Geometry {
    pub(super) sector_bytes: u32,
    pub(super) block_bytes: u64,
}

impl Geometry {
    /// The number of sectors that hold a byte of `range`.
    pub(super) fn sectors(self, range: ByteRange) -> u32 {
        let sector_bytes = u64::from(self.sector_bytes);
        (range.end.div_ceil(sector_bytes) - range.start / sector_bytes) as u32
    }
}
