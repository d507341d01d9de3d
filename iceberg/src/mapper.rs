//! An immutable index from an object's path to its table, partition and kind of file, and from a
//! byte range of a Parquet file to row groups and field IDs.
//!
//! An index is built off the serving path and published as a whole, by swapping an `Arc`. A lookup
//! takes no lock, allocates nothing and does no I/O. A file that the index lists is treated as
//! immutable; all other information is advisory. Footers are parsed by `footer`.

mod builder;
mod columns;
mod fact;
mod file_table;
mod footer_cache;
mod footer_table;
mod merge;
mod names;
mod packed;
mod path_hash;
mod slots;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use nilas_base::ByteRange;

pub use builder::MapperBuilder;
pub use fact::{FileFact, FileFormat, FileKind, ListedFile, TableNumber};
pub(crate) use fact::{PartitionNumber, Sums};
pub use footer_cache::FooterCache;
pub(crate) use packed::Overlaps;
pub use path_hash::{PathHash, SECRET_BYTES};

use file_table::FileTable;
use footer_table::FooterTable;

/// The two reference counts at the start of an `Arc` allocation.
const SHARED_BYTES: usize = 2 * size_of::<usize>();

/// One version of the index.
pub struct Mapper {
    hash: Arc<PathHash>,
    files: Arc<FileTable>,
    footers: FooterTable,
}

impl Mapper {
    fn of(hash: Arc<PathHash>, files: Arc<FileTable>, footers: &mut FooterCache) -> Mapper {
        assert!(Arc::ptr_eq(&hash, footers.hash()), "files and footers are known by one hash");
        footers.retain(|id| files.find(id).is_some());
        let footers = FooterTable::new(footers.sorted());
        Mapper { hash, files, footers }
    }

    /// A new index that shares this one's files and has the cache's current footers.
    ///
    /// # Panics
    /// If `footers` was created with another hash.
    pub fn with_footers(&self, footers: &mut FooterCache) -> Mapper {
        Mapper::of(Arc::clone(&self.hash), Arc::clone(&self.files), footers)
    }

    /// Looks up an object. Returns `None` if no table lists it.
    pub fn file(&self, bucket: &[u8], key: &[u8]) -> Option<FileFact> {
        let entry = self.files.find(self.hash.file_id(bucket, key))?;
        Some(entry.fact(&self.files.names))
    }

    /// The column chunks that a range overlaps, or `None` if the object's footer is not cached.
    /// Bytes outside any column (magic, padding and the footer) are skipped.
    pub fn range(&self, bucket: &[u8], key: &[u8], range: ByteRange) -> Option<Overlaps<'_>> {
        let footer = self.footers.find(self.hash.file_id(bucket, key))?;
        Some(footer.overlaps(range))
    }

    /// The name and totals of a table.
    pub fn table(&self, number: TableNumber) -> Option<(&str, Sums)> {
        self.files.names.table(number)
    }

    /// The name and totals of a partition.
    pub fn partition(&self, number: PartitionNumber) -> Option<(&str, Sums)> {
        self.files.names.partition(number)
    }

    /// All tables that have files, by number.
    pub fn tables(&self) -> impl Iterator<Item = (TableNumber, &str, Sums)> {
        self.files.names.tables()
    }

    /// All partitions that have files, by number.
    pub fn partitions(&self) -> impl Iterator<Item = (TableNumber, PartitionNumber, &str, Sums)> {
        let partitions = self.files.names.partitions();
        partitions.map(|(owner, name, sums)| (owner.table, owner.partition, name, sums))
    }

    /// A file that several tables list counts once for each.
    pub fn file_count(&self) -> usize {
        self.files.entries().len()
    }

    #[cfg(test)]
    pub(crate) fn footer_count(&self) -> usize {
        self.footers.len()
    }

    /// Exact heap usage. The file table may be shared with other versions of the index, and footers
    /// also with the cache. Each owner counts shared memory.
    pub fn memory_bytes(&self) -> usize {
        self.files.memory_bytes() + self.footers.memory_bytes()
    }
}
