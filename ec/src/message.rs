//! What the stores and log writers of a cluster ask of one another. Every request may be repeated, except a `Call`.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::wire::Payload;
use crate::{BlobId, ChunkId, StoreId, StreamId};

/// A request between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's [`crate::store::Superblock::cluster`].
    pub cluster: [u8; 16],
    /// The store that the sender expects there; `None` for any.
    pub store: Option<StoreId>,
    /// The layout revision that the sender knows.
    pub revision: u64,
    /// The request.
    pub request: Request,
}

/// Records for one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The log.
    pub stream: StreamId,
    /// The writer's term.
    pub term: u64,
    /// Everything below this position is released.
    pub start: u64,
    /// The position of the first record.
    pub position: u64,
    /// The records. Without any, the response only confirms the writer.
    pub records: Vec<Payload>,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Retired. Only a member of 0.3.0 or older responds, with [`Response::Report`].
    Hello,
    /// Retired. It keeps its place, because variants are sent by number.
    Fence {
        /// The log.
        stream: StreamId,
        /// The claimed term.
        term: u64,
        /// The term whose records are wanted.
        active: u64,
    },
    /// To a replica: [`Response::Appended`], once the records are synced.
    Append(Append),
    /// To a replica: [`Response::Records`], at least one.
    Read {
        /// The log.
        stream: StreamId,
        /// The term.
        term: u64,
        /// The first record.
        position: u64,
    },
    /// To a store: [`Response::Done`], once the chunk is synced.
    PutChunk(ChunkId, Payload),
    /// To a store: [`Response::Bytes`].
    GetChunk(ChunkId),
    /// To a store: [`Response::Done`] if it can read the chunk.
    CheckChunk(ChunkId),
    /// To a writer: the blob is still being staged. [`Response::Done`].
    Renew(BlobId),
    /// To a writer: the blob will not be committed. [`Response::Done`].
    Abandon(BlobId),
    /// To a writer: which of these blobs can be deleted? [`Response::Blobs`].
    FindFree(StreamId, Vec<BlobId>),
    /// To a writer: a message for the log's user. [`Response::Bytes`].
    Call(StreamId, Payload),
    /// To the owner of a named log: [`Response::Busy`] if it must keep the log, or else [`Response::Done`].
    IsBusy(StreamId),
}

/// A node's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Which.
    pub store: StoreId,
    /// Whether it is damaged or has failed a write, and so counts for nothing.
    pub is_failed: bool,
    /// Its size.
    pub bytes: u64,
    /// Its live data.
    pub used_bytes: u64,
    /// What it has left for new fragments.
    pub room_bytes: u64,
    /// The layout revision that its node knows.
    pub revision: u64,
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// It is done.
    Done,
    /// The node's store.
    Report(Report),
    /// Retired, like [`Request::Fence`].
    Fenced(Range<u64>),
    /// The position after the replica's last record.
    Appended(u64),
    /// Records without gaps.
    Records(Vec<Payload>),
    /// A chunk, or the reply to a call.
    Bytes(Payload),
    /// The free blobs.
    Blobs(Vec<BlobId>),
    /// The log has clients.
    Busy,
}

/// Why a request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// A later term was claimed.
    Fenced,
    /// The node is not the log's writer, and knows this layout revision.
    NotOwner(u64),
    /// The store has no room.
    Full,
    /// The store or the writer does not have it.
    Missing,
    /// The chunk does not match its checksum.
    Corrupt,
    /// The store is another one, is still being recovered, has failed or has too much to do.
    Unavailable,
    /// The nodes have different layout objects or message versions.
    Incompatible,
}
