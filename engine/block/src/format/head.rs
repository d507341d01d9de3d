//! A device's head: the one object that changes, and only by conditional PUT.
//! It also holds the snapshots, so a single write decides which objects are needed.

use bytes::Bytes;
use nilas_ec::Durability;
use serde::{Deserialize, Serialize};

use super::{
    ChunkMap, Extension, ObjectId, PACK_CHUNKS_MAX, check_size, corrupt, decode_fields, open_frame,
    seal, seal_as, unknown_version,
};
use crate::{Error, ErrorKind};

const MAGIC: &[u8; 8] = b"NILASBHD";
/// The version of a head that is followed by an [`Extension`].
const EXTENDED_VERSION: u8 = 2;

/// See the module. The order of the fields is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// A random number that tells this device from earlier ones of the same name.
    pub incarnation: u64,
    /// Rises with every write, so that an ETag never comes back.
    pub revision: u64,
    /// Rises whenever a node opens the device. Objects of different epochs have different keys.
    pub epoch: u32,
    /// The term of the log at that time.
    pub term: u64,
    /// Whether this is what remains of a deleted device.
    pub is_deleted: bool,
    /// Whether its log has [`Durability::Quorum`].
    pub is_quorum: bool,
    /// The size of the device.
    pub size_bytes: u64,
    /// The size of its allocated chunks.
    pub allocated_bytes: u64,
    /// An estimate of the size of all its objects.
    pub stored_bytes: u64,
    /// The sequence number of the last write that the bucket holds.
    pub sequence: u64,
    /// The parts of the saved map.
    pub map: Vec<ObjectId>,
    /// What has changed since the map was saved, in order.
    pub changes: Vec<Change>,
    /// The snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
}

/// A change of the map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A pack holds these chunks, in this order.
    Pack(ObjectId, Vec<u32>),
    /// The chunks from the first number up to, but excluding, the second are not allocated.
    Trim(u32, u32),
}

/// A saved map with a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Its name.
    pub name: String,
    /// When it was taken.
    pub created_unix_seconds: u64,
    /// The size of the device at that time.
    pub size_bytes: u64,
    /// The parts of its map.
    pub map: Vec<ObjectId>,
}

impl Head {
    /// The head of an empty device.
    pub fn new(incarnation: u64, size_bytes: u64, durability: Durability) -> Head {
        Head {
            incarnation,
            revision: 0,
            epoch: 0,
            term: 0,
            is_deleted: false,
            is_quorum: durability == Durability::Quorum,
            size_bytes,
            allocated_bytes: 0,
            stored_bytes: 0,
            sequence: 0,
            map: Vec::new(),
            changes: Vec::new(),
            snapshots: Vec::new(),
        }
    }

    /// The object's content in version 1.
    pub fn encode(&self) -> Bytes {
        seal(MAGIC, self)
    }

    /// The object's content in the oldest version that can hold it.
    pub(crate) fn encode_with(&self, extension: Option<&Extension>) -> Bytes {
        match extension {
            Some(extension) => seal_as(MAGIC, EXTENDED_VERSION, &(self, extension)),
            None => self.encode(),
        }
    }

    /// Reads the object at `key`. [`super::Image`] also follows a clone to its source.
    pub fn decode(key: &str, bytes: &[u8]) -> Result<(Head, Option<Extension>), Error> {
        let (head, extension): (Head, Option<Extension>) = match open_frame(MAGIC, key, bytes)? {
            (1, fields) => (decode_fields(fields).ok_or_else(|| corrupt(key))?, None),
            (EXTENDED_VERSION, fields) => {
                let unknown = || unknown_version(key, EXTENDED_VERSION);
                let (head, extension) = decode_fields(fields).ok_or_else(unknown)?;
                (head, Some(extension))
            }
            (version, _) => return Err(unknown_version(key, version)),
        };
        let is_valid = |change: &Change| match change {
            Change::Pack(_, chunks) => (1..=PACK_CHUNKS_MAX).contains(&chunks.len()),
            Change::Trim(start, end) => start < end,
        };
        let mut sizes = head.snapshots.iter().map(|it| it.size_bytes).chain([head.size_bytes]);
        let is_valid = head.changes.iter().all(is_valid)
            && sizes.all(|size| check_size(size).is_ok())
            && head.epoch < u32::MAX
            && extension.as_ref().is_none_or(|extension| extension.is_valid(&head));
        is_valid.then_some((head, extension)).ok_or_else(|| corrupt(key))
    }

    /// Applies changes to the map of this head, and lists them. Trims that free nothing are left out, and so are packs
    /// without live chunks: a later change in the list replaces each of their chunks.
    pub fn record(&mut self, map: &mut ChunkMap, changes: Vec<Change>) {
        for change in changes {
            let allocated_bytes = map.allocated_bytes();
            map.apply(&change);
            if matches!(change, Change::Pack(..)) || map.allocated_bytes() < allocated_bytes {
                self.changes.push(change);
            }
        }
        self.changes.retain(|change| !matches!(change, Change::Pack(id, _) if !map.uses(*id)));
        self.allocated_bytes = map.allocated_bytes();
    }

    /// The durability of its log.
    pub fn durability(&self) -> Durability {
        if self.is_quorum { Durability::Quorum } else { Durability::Local }
    }

    /// A snapshot by its name.
    pub fn snapshot(&self, name: &str) -> Result<&Snapshot, Error> {
        self.snapshots.iter().find(|snapshot| snapshot.name == name).ok_or_else(|| {
            let message = format!(
                "the device has no snapshot {name}; `nilas block list` shows its snapshots"
            );
            Error::new(ErrorKind::NotFound, message)
        })
    }
}
