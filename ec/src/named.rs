//! Named logs: those of WAL streams and block devices. Unlike a partition, a named log stays with its owner until that
//! fails or another node asks for it, and never has fewer replicas than its tolerance needs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::StreamId;

/// The low bits of a named log's number, which hold a hash of its name. Partitions have lower numbers than any named log.
const HASH_BITS: u32 = 16;

/// The name of a log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogName {
    /// Selects the code that interprets the records, such as `wal` or `block`.
    pub kind: String,
    /// Unique within the kind.
    pub name: String,
}

impl LogName {
    /// From its two parts.
    pub fn new(kind: impl Into<String>, name: impl Into<String>) -> LogName {
        LogName { kind: kind.into(), name: name.into() }
    }

    /// The number of the log that a layout revision creates under this name. Numbers are thus never reused.
    pub fn stream(&self, revision: u64) -> StreamId {
        let hash = xxh3_64_with_seed(self.name.as_bytes(), xxh3_64(self.kind.as_bytes()));
        StreamId((revision << HASH_BITS) | (hash % (1 << HASH_BITS)))
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.name)
    }
}

impl StreamId {
    /// Whether it is a named log, and not a partition.
    pub fn is_named(self) -> bool {
        self.0 >> HASH_BITS != 0
    }

    /// Its lane in a store with so many. That of a named log depends on the name alone.
    pub fn lane(self, lanes: u16) -> u16 {
        (self.0 % (1 << HASH_BITS) % u64::from(lanes)) as u16
    }
}

/// What an acknowledged record of a named log survives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Durability {
    /// Crashes and power loss. The only replica is on the owner.
    #[default]
    Local,
    /// Also the loss of as many nodes with their stores as the cluster tolerates, and of at least one.
    Quorum,
}

impl Durability {
    /// That of a log that tolerates so many lost nodes.
    pub fn from_tolerance(tolerate: u8) -> Durability {
        if tolerate == 0 { Durability::Local } else { Durability::Quorum }
    }

    /// The lost nodes that it tolerates at least.
    pub fn tolerance(self) -> u8 {
        u8::from(self == Durability::Quorum)
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Durability::Local => "local",
            Durability::Quorum => "quorum",
        })
    }
}

impl FromStr for Durability {
    type Err = String;

    fn from_str(text: &str) -> Result<Durability, String> {
        match text {
            "local" => Ok(Durability::Local),
            "quorum" => Ok(Durability::Quorum),
            _ => Err(format!("{text:?} is not a durability; write local or quorum")),
        }
    }
}
