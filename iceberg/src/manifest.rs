//! Reads and writes manifest lists and manifests. Avro fields are selected by Iceberg field ID, so
//! renamed, missing and unknown fields need no special handling. Column statistics are skipped.
//!
//! - `container` and `codec` read Avro blocks, and `schema` and `walk` read Avro values.
//! - `list` parses manifest lists, and `entry` parses manifests.
//! - `file` stores entries compactly, and `partition` stores their partition tuples.
//! - `encode` writes Avro files, and `edit` changes them.

mod codec;
mod container;
mod cursor;
mod edit;
mod encode;
mod entry;
mod file;
mod list;
mod partition;
mod records;
#[cfg(test)]
pub(crate) mod sample;
mod schema;
#[cfg(test)]
mod tests;
mod walk;

pub use edit::{FieldName, Record};
pub use encode::{AvroWriter, Encoder};
pub(crate) use file::FileKey;
pub use file::{Content, File, FilePath, FileStatus, Format, Manifest};
pub use list::{ManifestFile, ManifestList};
pub use records::{Field, Value, read_records};

/// Limit on a file's header, which holds the schemas as text and the partition spec.
pub(crate) const HEADER_BYTES_MAX: usize = 16 << 20;
/// Limit on one decompressed block. Writers close a block after a few KiB.
pub(crate) const BLOCK_BYTES_MAX: usize = 128 << 20;
/// Limit on one decompressed manifest or manifest list. Writers aim at 8 MiB before compression.
pub const INFLATED_BYTES_MAX: usize = 512 << 20;
/// Limit on the entries of one manifest.
pub(crate) const ENTRIES_MAX: usize = 4 << 20;
/// Limit on the manifests of one snapshot.
pub const MANIFESTS_MAX: usize = 1 << 18;
/// Object stores allow keys of 1024 bytes.
pub(crate) const PATH_BYTES_MAX: usize = 16 << 10;
