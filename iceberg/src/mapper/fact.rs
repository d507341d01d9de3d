//! The types that the index returns to `engine`.

/// Assigned by the builder, and never reused for another table while the process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TableNumber(pub u32);

/// Assigned by the builder, and unique across tables. Reused only after the counter wraps around.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionNumber(pub u32);

/// A file's role in its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileKind {
    Data,
    PositionDeletes,
    EqualityDeletes,
    DeletionVector,
    Manifest,
    ManifestList,
    /// The table's `metadata.json`.
    Metadata,
    /// Statistics of a snapshot or of its partitions.
    Statistics,
    /// A kind that this build does not know.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileFormat {
    Parquet,
    Avro,
    Orc,
    Puffin,
    /// JSON, compressed or not.
    Json,
    Other,
}

/// A file as its table lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedFile {
    /// A file outside any partition has the table's unnamed partition.
    pub partition: PartitionNumber,
    pub kind: FileKind,
    pub format: FileFormat,
    /// The index saturates sizes at 2⁴⁸ − 1.
    pub bytes: u64,
    /// The index saturates counts at 2³² − 1.
    pub rows: u64,
}

/// The result of looking up a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileFact {
    /// If several tables list the file, the one with the lowest number.
    pub table: TableNumber,
    pub file: ListedFile,
}

/// Totals over the files of a table or partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sums {
    /// Files of any kind.
    pub files: u64,
    pub bytes: u64,
    /// Records of the data files.
    pub rows: u64,
}

impl Sums {
    pub(super) fn add(&mut self, file: &ListedFile) {
        self.files += 1;
        self.bytes = self.bytes.saturating_add(file.bytes);
        if file.kind == FileKind::Data {
            self.rows = self.rows.saturating_add(file.rows);
        }
    }

    pub(super) fn merge(&mut self, other: Sums) {
        self.files += other.files;
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.rows = self.rows.saturating_add(other.rows);
    }
}
