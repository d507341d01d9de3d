//! The part of a record that only a database has. It comes from `nilas db create`, and never from a file.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Record;
use crate::shared::id::random_id;

/// A Postgres server that sleeps when idle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Database {
    /// 32 hexadecimal digits that name the data directory and the archive. A name can be reused, but an ID cannot.
    pub id: String,
    /// Starts at 1, and rises with each recovery. A data directory of another generation is never started.
    pub generation: u64,
    pub idle_ms: u64,
    /// How far back a restore can go.
    pub retention_ms: u64,
    /// The least that it gets, which is all that releases up to 0.2.0 read.
    pub durability: Durability,
    /// Whether the user has chosen no durability, so that its log has the cluster's tolerance.
    #[serde(default)]
    pub follows_cluster: bool,
}

/// Where streamed WAL has to be before a commit is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Durability {
    /// On the disk of one node.
    Local,
    /// On the disks of one node more than the cluster tolerates losing, and of at least two.
    Quorum,
}

impl Database {
    pub(crate) fn new_id() -> String {
        random_id()
    }

    /// The durability that the user has chosen.
    pub(crate) fn chosen_durability(&self) -> Option<Durability> {
        (!self.follows_cluster).then_some(self.durability)
    }

    /// How long a session, and the server, may be unused.
    pub(crate) fn idle(&self) -> Duration {
        Duration::from_millis(self.idle_ms)
    }

    pub(crate) fn retention(&self) -> Duration {
        Duration::from_millis(self.retention_ms)
    }
}

impl Record {
    /// Panics if the record is of another kind.
    pub(crate) fn database(&self) -> &Database {
        self.database.as_ref().expect("the record is that of a database")
    }
}
