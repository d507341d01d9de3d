//! What a stream reports about itself: the body of `GET /admin/wal`, and the source of its metrics.
//! The stream's shard updates it, and any thread may copy it.

use serde::{Deserialize, Serialize};

use crate::name::Lsn;

/// What a stream is doing on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Its log is not open here: another node has it, or it cannot be opened yet. Or it is being detached.
    #[default]
    Waiting,
    /// It is not connected to Postgres, and keeps trying.
    Connecting,
    /// It receives and acknowledges WAL.
    Streaming,
    /// Its log is full, so it receives nothing until an upload succeeds.
    Full,
    /// It needs an operator.
    Stopped,
}

/// See the module. The positions are on `timeline`, and are zero until the stream has one.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Status {
    /// The stream's name.
    pub name: String,
    /// Its archive.
    pub location: String,
    /// What it is doing.
    pub state: State,
    /// Why it does not stream, and what to do.
    pub error: Option<String>,
    /// Why the last upload failed.
    pub upload_error: Option<String>,
    /// The timeline that it receives.
    pub timeline: u32,
    /// The end of the WAL that it has received.
    pub received: Lsn,
    /// The end of the WAL that is durable.
    pub durable: Lsn,
    /// The end of the WAL in the bucket.
    pub archived: Lsn,
    /// The WAL that the server had when it was last heard from, and that is not durable here.
    pub lag_bytes: u64,
    /// The WAL that is durable here, and not in the bucket.
    pub unarchived_bytes: u64,
    /// The size of the log's records.
    pub log_bytes: u64,
    /// The size at which the log is full.
    pub log_bytes_max: u64,
}

/// A [`Status`], and the server from which the stream receives. The added fields are `None` unless it is streaming.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Its state and positions.
    #[serde(flatten)]
    pub status: Status,
    /// The server's host and port, or its socket.
    pub server: Option<String>,
    /// `primary` or `standby`.
    pub server_role: Option<&'static str>,
    /// Why commits may wait or be lost although it is streaming, and what to do.
    pub warning: Option<&'static str>,
}
