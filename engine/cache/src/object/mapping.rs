//! The mapping, `(origin, bucket, key) → version, headers`, which is the cache's only mutable fact.
//!
//! A mapping is replaced as a whole and never changed in place. `table` stores those of one home shard, `learned`
//! builds one from an origin response, and `part` caches the positions of a multipart object's parts.

mod delta;
mod entry;
mod learned;
mod packed;
mod part;
mod queue;
mod readers;
mod table;
mod transition;

pub(crate) use entry::{Basis, CheckpointNumber, Entry, Freshness};
pub use learned::content_range;
pub(crate) use learned::{Asked, Learned, OBJECT_BYTES_MAX, Subject, learn, strong_etag};
pub(crate) use part::{Part, PartAsked, PartTable};
pub(crate) use readers::Readers;
pub(crate) use table::{MappingTable, Walk};

use std::borrow::Cow;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_origin::Signer;
use nilas_shards::store::BlockId;

use crate::object::identity::{Digest16, Geometry, HomeHash, ObjectName, block_id};
use crate::object::purge_log::Era;

/// The header by which a requester-pays bucket confirms the charge. It is stored as a mapping's last line.
const CHARGED_LINE: &[u8] = b"x-amz-request-charged: requester\r\n";

/// The ETag that SeaweedFS gives every metadata document that its catalog writes. It matches all versions of an object.
pub(crate) const EMPTY_ETAG: &str = "\"\"";

/// The text that tells the versions of an object apart: its ETag, or its modification time if that is empty.
pub(crate) fn version_tag<'a>(etag: &'a str, last_modified: Option<&str>) -> Cow<'a, str> {
    match last_modified {
        Some(time) if etag == EMPTY_ETAG => format!("{etag}{time}").into(),
        _ => etag.into(),
    }
}

/// Which of a shard's stores holds an object's blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StoreClass {
    /// Files that engines read to plan queries. Data cannot evict them.
    Metadata,
    /// Everything else.
    Data,
}

/// The ETag, length and headers of one version of an object.
#[derive(Debug, PartialEq, Eq)]
pub struct Mapping {
    pub name: Arc<ObjectName>,
    /// Chooses the shards of its blocks.
    pub home_hash: HomeHash,
    /// Identifies the version's blocks: a digest of the name, ETag, length, era and geometry.
    pub version: Digest16,
    /// The ETag, quoted as the origin gave it.
    pub etag: Box<str>,
    /// The object's length in bytes.
    pub length: u64,
    /// `Last-Modified` as the origin gave it.
    pub last_modified: Option<Box<str>>,
    /// The origin's header lines that every response carries, each as `name: value\r\n`.
    pub headers: Box<[u8]>,
    /// The header lines of the whole object's checksums. `None` if they have not been fetched: the mapping is
    /// *partial*.
    pub checksums: Option<Box<[u8]>>,
    /// The last purge that affected the key before the mapping was requested.
    pub era: Era,
    /// Which store its blocks are in.
    pub class: StoreClass,
    /// The offset from which bytes are in the metadata store regardless of `class`: the footer of a data file. It is a
    /// multiple of that store's sector size, or the object's length if there is no such tail.
    pub tail_start: u64,
}

impl Mapping {
    pub fn block(&self, index: u32) -> BlockId {
        block_id(self.version, index)
    }

    /// The header lines for a client. The requester-pays line is omitted unless the client offered to pay.
    pub(crate) fn headers_for(&self, signer: &Signer) -> &[u8] {
        match self.headers.strip_suffix(CHARGED_LINE) {
            Some(others) if !signer.pays() => others,
            _ => &self.headers,
        }
    }

    /// Whether its headers are those of a read, so that a 304 can confirm them. Those of an upload's response are marked by an empty date.
    pub(crate) fn is_described(&self) -> bool {
        self.last_modified.as_deref() != Some("")
    }

    /// Whether the origin encrypts the object with a KMS key, in one layer (SSE-KMS) or two (DSSE-KMS).
    pub(crate) fn is_under_kms(&self) -> bool {
        memchr::memmem::find(&self.headers, b"x-amz-server-side-encryption: aws:kms").is_some()
    }

    /// The store of a slice's first byte, and the leading part of the slice that is in that store.
    pub(crate) fn first_of_a_class(&self, slice: ByteRange) -> (StoreClass, ByteRange) {
        if slice.start >= self.tail_start {
            (StoreClass::Metadata, slice)
        } else {
            (self.class, ByteRange::new(slice.start, slice.end.min(self.tail_start)))
        }
    }

    /// A copy whose tail in the metadata store extends back to at least `tail_start`.
    pub(crate) fn with_tail(&self, tail_start: u64) -> Mapping {
        Mapping {
            name: Arc::clone(&self.name),
            home_hash: self.home_hash,
            version: self.version,
            etag: self.etag.clone(),
            length: self.length,
            last_modified: self.last_modified.clone(),
            headers: self.headers.clone(),
            checksums: self.checksums.clone(),
            era: self.era,
            class: self.class,
            tail_start: tail_start.min(self.tail_start),
        }
    }

    /// A copy in another era, and therefore with another version.
    pub(crate) fn in_era(&self, geometry: &Geometry, era: Era) -> Mapping {
        let tag = version_tag(&self.etag, self.last_modified.as_deref());
        let version = geometry.version(self.name.as_ref().as_ref(), &tag, self.length, era);
        Mapping { version, era, ..self.with_tail(self.tail_start) }
    }

    /// The input of the version digest.
    pub(crate) fn full_identity(&self, geometry: &Geometry) -> Vec<u8> {
        let tag = version_tag(&self.etag, self.last_modified.as_deref());
        geometry.full_identity(self.name.as_ref().as_ref(), &tag, self.length, self.era)
    }

    /// Whether the mapping includes the whole object's checksums.
    pub fn is_complete(&self) -> bool {
        self.checksums.is_some()
    }

    /// A mapping's memory, excluding variable-length fields such as its name and headers.
    pub(crate) const FIXED_BYTES: usize =
        size_of::<Mapping>() + size_of::<ObjectName>() + MAPPING_OVERHEAD_BYTES;

    /// The mapping's memory, including allocator overhead.
    pub fn weight_bytes(&self) -> u64 {
        let parts = [
            self.name.bucket.len() + self.name.key.len(),
            self.etag.len() + self.last_modified.as_deref().map_or(0, str::len),
            self.headers.len() + self.checksums.as_deref().map_or(0, <[u8]>::len),
            Mapping::FIXED_BYTES,
        ];
        parts.iter().sum::<usize>() as u64
    }
}

/// The approximate overhead of one allocation.
const ALLOCATION_BYTES: usize = 20;
const ALLOCATIONS: usize = 7;
/// Every entry's slot in the table's order of eviction.
const ORDER_BYTES: usize = queue::Queue::<packed::Record>::ITEM_BYTES;
/// Both slots of an entry that is not packed.
const TABLE_BYTES: usize = ORDER_BYTES + queue::Queue::<Entry>::ITEM_BYTES;
/// Allocator headers and the table's slots. Checked against ten million mappings.
const MAPPING_OVERHEAD_BYTES: usize = ALLOCATIONS * ALLOCATION_BYTES + TABLE_BYTES;
