//! What a device stores in the bucket and in its log, without I/O. docs/FORMATS.md describes the bytes.
//! A mutable [`Head`] names immutable map parts and packs, and an [`Image`] reads them without a node.

mod extension;
mod head;
mod image;
mod map;
mod pack;
mod record;
#[cfg(test)]
mod tests;

pub(crate) use extension::Extension;
pub(crate) use extension::{Ancestor, Hold};
pub use extension::{Lineage, Writers};
pub use head::Head;
pub(crate) use head::{Change, Snapshot};
pub use image::Image;
pub use map::ChunkMap;
pub(crate) use map::{MapPart, Pack};
pub use pack::PackIndex;
pub(crate) use pack::{PackBuilder, Run};
pub(crate) use record::Record;
pub use record::Replay;

use bytes::Bytes;
use nilas_ec::store::checksum;
use nilas_ec::wire;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Error, ErrorKind};

/// The unit of allocation.
pub(crate) const CHUNK_BYTES: u64 = 64 << 10;
/// The unit of checksums.
pub(crate) const PAGE_BYTES: u64 = 4096;
/// The chunks of a pack. That keeps it under the 8 MiB that the cache accepts from a writer.
pub const PACK_CHUNKS_MAX: usize = 127;
/// The largest device.
pub const SIZE_BYTES_MAX: u64 = 64 << 40;

pub(crate) const SECTOR_BYTES: u64 = 512;
const NAME_BYTES_MAX: usize = 64;

/// Names a pack or map part of a device: the epoch of its writer in the high half, and a counter in the low half.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectId(pub u64);

impl ObjectId {
    /// The first object of an epoch.
    pub fn first(epoch: u32) -> ObjectId {
        ObjectId(u64::from(epoch) << 32)
    }

    /// The epoch of its writer.
    pub(crate) fn epoch(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

/// The keys of one device's packs and map parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Folder {
    /// `PREFIX/NAME/`.
    pub path: String,
    /// See [`Head::incarnation`].
    pub incarnation: u64,
}

impl Folder {
    /// The folder of a device under the common prefix.
    pub fn new(prefix: &str, name: &str, incarnation: u64) -> Folder {
        Folder { path: format!("{prefix}{name}/"), incarnation }
    }

    /// The key of a pack.
    pub(crate) fn pack_key(&self, id: ObjectId) -> String {
        format!("{}{:016x}-{:016x}.pack", self.path, self.incarnation, id.0)
    }

    /// The key of a map part.
    pub(crate) fn map_key(&self, id: ObjectId) -> String {
        format!("{}{:016x}-{:016x}.map", self.path, self.incarnation, id.0)
    }

    /// The incarnation and ID in the key of a pack or map part; `None` for any other key.
    pub fn parse(&self, key: &str) -> Option<(u64, ObjectId)> {
        let name = key.strip_prefix(&self.path)?;
        let (incarnation, id) =
            name.strip_suffix(".pack").or(name.strip_suffix(".map"))?.split_once('-')?;
        let hex = |text: &str| u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
        Some((hex(incarnation)?, ObjectId(hex(id)?)))
    }
}

/// The key of a device's head.
pub(crate) fn head_key(prefix: &str, name: &str) -> String {
    format!("{prefix}{name}/head")
}

/// The key of the empty object that announces a device's adoption to its owner.
pub(crate) fn adoption_key(prefix: &str, name: &str) -> String {
    format!("{prefix}{name}/adoption")
}

/// Splits `device@snapshot`.
pub fn split_export(export: &str) -> (&str, Option<&str>) {
    export.split_once('@').map_or((export, None), |(device, snapshot)| (device, Some(snapshot)))
}

/// Checks the name of a device or snapshot.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if starts_well && name.len() <= NAME_BYTES_MAX && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let message = format!(
        "{name:?} is not a valid name; use 1 to {NAME_BYTES_MAX} letters, digits, dots, underscores \
         and hyphens, starting with a letter or digit"
    );
    Err(Error::new(ErrorKind::Invalid, message))
}

/// Checks the size of a device.
pub(crate) fn check_size(size_bytes: u64) -> Result<(), Error> {
    if (1..=SIZE_BYTES_MAX).contains(&size_bytes) && size_bytes.is_multiple_of(SECTOR_BYTES) {
        return Ok(());
    }
    let message = format!(
        "a device cannot have {size_bytes} bytes; choose a multiple of {SECTOR_BYTES}, up to 64TiB"
    );
    Err(Error::new(ErrorKind::Invalid, message))
}

/// The magic, the version byte and the value, and a checksum of all three.
fn seal<T: Serialize>(magic: &[u8; 8], value: &T) -> Bytes {
    seal_as(magic, wire::VERSION, value)
}

fn seal_as<T: Serialize>(magic: &[u8; 8], version: u8, value: &T) -> Bytes {
    let mut bytes = [&magic[..], &[version], &wire::encode(value)[1..]].concat();
    bytes.extend(checksum(&bytes).to_le_bytes());
    bytes.into()
}

fn unseal<T: DeserializeOwned>(magic: &[u8; 8], key: &str, bytes: &[u8]) -> Result<T, Error> {
    match open_frame(magic, key, bytes)? {
        (wire::VERSION, fields) => decode_fields(fields).ok_or_else(|| corrupt(key)),
        (version, _) => Err(unknown_version(key, version)),
    }
}

/// The version and the fields of an intact frame.
fn open_frame<'a>(magic: &[u8; 8], key: &str, bytes: &'a [u8]) -> Result<(u8, &'a [u8]), Error> {
    let intact = bytes.split_last_chunk().filter(|(it, sum)| checksum(it).to_le_bytes() == **sum);
    match intact.and_then(|(sealed, _)| sealed.strip_prefix(magic)) {
        Some([version, fields @ ..]) => Ok((*version, fields)),
        _ => Err(corrupt(key)),
    }
}

fn decode_fields<T: DeserializeOwned>(fields: &[u8]) -> Option<T> {
    wire::decode(&[&[wire::VERSION], fields].concat())
}

fn unknown_version(key: &str, version: u8) -> Error {
    let message = format!(
        "this release cannot read the object {key}, which has format version {version}; upgrade Nilas"
    );
    Error::new(ErrorKind::Damaged, message)
}

fn corrupt(key: &str) -> Error {
    Error::damaged(key, "is corrupt")
}

pub(crate) fn missing(key: &str) -> Error {
    Error::damaged(key, "is missing or truncated")
}
