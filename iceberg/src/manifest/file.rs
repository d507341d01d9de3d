//! Compact storage for the entries of one manifest. A table may have a million files, and each
//! table state holds them all. Folders, partition tuples and commits are stored once per manifest,
//! and rarely used fields are in a side table.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::list::ManifestContent;
use super::partition::Partition;

/// A parsed manifest.
#[derive(Debug, PartialEq, Eq)]
pub struct Manifest {
    pub path: Arc<str>,
    /// Size of the manifest file in bytes.
    pub length: u64,
    /// From the header. Defaults to data.
    pub content: ManifestContent,
    pub(super) files: Box<[Packed]>,
    /// File names and folders, concatenated.
    pub(super) text: Box<str>,
    pub(super) folders: Box<[Span]>,
    pub(super) partitions: Box<[Partition]>,
    pub(super) commits: Box<[Commit]>,
    /// Ordered by file.
    pub(super) vectors: Box<[PackedVector]>,
}

/// A range of `Manifest::text`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) start: u32,
    pub(super) length: u32,
}

/// A path as a folder index and a file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PackedPath {
    pub(super) folder: u32,
    pub(super) name_start: u32,
    pub(super) name_length: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Packed {
    pub(super) size: u64,
    pub(super) records: u64,
    pub(super) folder: u32,
    pub(super) name_start: u32,
    pub(super) partition: u32,
    pub(super) commit: u32,
    pub(super) name_length: u16,
    pub(super) status: FileStatus,
    pub(super) content: Content,
    pub(super) format: Format,
    pub(super) encrypted: bool,
}

/// What the entries of one commit share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Commit {
    pub(super) snapshot_id: Option<i64>,
    pub(super) sequence_number: Option<i64>,
    pub(super) file_sequence_number: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PackedVector {
    pub(super) file: u32,
    pub(super) referenced: Option<PackedPath>,
    pub(super) offset: Option<u64>,
    pub(super) size: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileStatus {
    Existing,
    /// The commit added the file.
    Added,
    /// The commit removed the file, so the snapshot no longer contains it.
    Deleted,
}

impl FileStatus {
    /// Whether the snapshot has the file.
    pub fn is_live(self) -> bool {
        self != FileStatus::Deleted
    }
}

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Content {
    Data,
    /// Positions of deleted rows.
    PositionDeletes,
    /// Column values of deleted rows.
    EqualityDeletes,
    /// Positions of deleted rows of one data file, as a blob in a Puffin file.
    DeletionVector,
    /// A content type that this build does not know.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Format {
    Parquet,
    Avro,
    Orc,
    Puffin,
    /// A format that this build does not know.
    Other,
}

/// A path split into folder and name. Two paths are equal exactly when both parts are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FilePath<'a> {
    /// Up to and including the last `/`.
    pub folder: &'a str,
    pub name: &'a str,
}

impl<'a> FilePath<'a> {
    pub fn new(path: &'a str) -> FilePath<'a> {
        let (folder, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        FilePath { folder, name }
    }
}

impl fmt::Display for FilePath<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.folder)?;
        out.write_str(self.name)
    }
}

impl Hash for FilePath<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The name comes first, because it distinguishes most files.
        state.write(self.name.as_bytes());
        state.write(self.folder.as_bytes());
    }
}

/// One entry of a manifest. Null IDs and sequence numbers are inherited from the manifest's entry
/// in the manifest list (`ManifestFile`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct File<'a> {
    /// Verbatim from the manifest.
    pub path: FilePath<'a>,
    /// In bytes, or 0 if the entry has no size.
    pub size: u64,
    /// Number of rows or deletes.
    pub records: u64,
    pub status: FileStatus,
    pub content: Content,
    pub format: Format,
    /// The file is encrypted with its own key, so its footer cannot be read.
    pub encrypted: bool,
    pub partition: &'a Partition,
    /// The snapshot that added or removed the file. `None` means the snapshot that added the
    /// manifest.
    pub snapshot_id: Option<i64>,
    /// The data sequence number. `None` means the manifest's.
    pub sequence_number: Option<i64>,
    /// `None` means the manifest's sequence number.
    pub file_sequence_number: Option<i64>,
    /// Set for a deletion vector, and for position deletes that refer to one data file.
    pub vector: Option<Vector<'a>>,
}

/// A deletion vector's position in its Puffin file, and the data file that it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vector<'a> {
    /// Offset of the blob in bytes.
    pub offset: Option<u64>,
    /// Size of the blob in bytes.
    pub size: Option<u64>,
    /// The data file.
    pub referenced: Option<FilePath<'a>>,
}

/// Identifies a file across manifests. The path is not enough, because deletion vectors share
/// Puffin files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FileKey<'a> {
    pub path: FilePath<'a>,
    /// Set only for a deletion vector.
    pub offset: Option<u64>,
}

impl<'a> File<'a> {
    pub fn key(&self) -> FileKey<'a> {
        let is_vector = self.content == Content::DeletionVector;
        let offset = self.vector.filter(|_| is_vector).and_then(|vector| vector.offset);
        FileKey { path: self.path, offset }
    }
}

impl Manifest {
    pub fn len(&self) -> usize {
        self.files.len()
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The entries, in the manifest's order.
    pub fn files(&self) -> impl Iterator<Item = File<'_>> {
        (0..self.files.len()).map(|index| self.file(index))
    }

    /// The entries that are not deleted, with their indexes.
    pub fn live_files(&self) -> impl Iterator<Item = (usize, File<'_>)> {
        let live = self.files.iter().enumerate().filter(|(_, packed)| packed.status.is_live());
        live.map(|(index, _)| (index, self.file(index)))
    }

    /// The entry at `index`, which must be below [`Manifest::len`].
    pub fn file(&self, index: usize) -> File<'_> {
        let packed = &self.files[index];
        let commit = &self.commits[packed.commit as usize];
        let Packed { folder, name_start, name_length, .. } = *packed;
        File {
            path: self.path_of(PackedPath { folder, name_start, name_length }),
            size: packed.size,
            records: packed.records,
            status: packed.status,
            content: packed.content,
            format: packed.format,
            encrypted: packed.encrypted,
            partition: &self.partitions[packed.partition as usize],
            snapshot_id: commit.snapshot_id,
            sequence_number: commit.sequence_number,
            file_sequence_number: commit.file_sequence_number,
            vector: self.vector_of(index),
        }
    }

    /// How many entries have each status: existing, added, deleted.
    pub(crate) fn status_counts(&self) -> [u64; 3] {
        let mut counts = [0; 3];
        for packed in &self.files {
            counts[packed.status as usize] += 1;
        }
        counts
    }

    /// Approximate memory use, counting everything that grows with the number of files.
    pub fn memory_bytes(&self) -> usize {
        let partitions: usize = self
            .partitions
            .iter()
            .map(|partition| {
                size_of::<Partition>() + partition.text.len() + size_of_val(&*partition.values)
            })
            .sum();
        size_of::<Manifest>()
            + self.path.len()
            + self.text.len()
            + size_of_val(&*self.files)
            + size_of_val(&*self.folders)
            + size_of_val(&*self.commits)
            + size_of_val(&*self.vectors)
            + partitions
    }

    fn vector_of(&self, index: usize) -> Option<Vector<'_>> {
        if self.vectors.is_empty() {
            return None;
        }
        let place =
            self.vectors.binary_search_by_key(&index, |vector| vector.file as usize).ok()?;
        let PackedVector { referenced, offset, size, .. } = self.vectors[place];
        let referenced = referenced.map(|path| self.path_of(path));
        Some(Vector { offset, size, referenced })
    }

    fn path_of(&self, path: PackedPath) -> FilePath<'_> {
        let folder = self.folders[path.folder as usize];
        let name = Span { start: path.name_start, length: path.name_length.into() };
        FilePath { folder: self.span(folder), name: self.span(name) }
    }

    fn span(&self, span: Span) -> &str {
        &self.text[span.start as usize..][..span.length as usize]
    }
}
