//! What a node asks of a partition's owner, and the replies.
//! Unlike the records, they are never stored.

use serde::{Deserialize, Serialize};

use super::{Content, Headers, Name, Object, Part};
use crate::BlobId;

/// A request to an owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// A write ID for a PUT, or for a part of this upload: [`Reply::Staging`] or [`Reply::Relay`].
    Begin(Name, Option<String>),
    /// A new version: [`Reply::Done`] or [`Reply::Relay`].
    Put(Name, Object),
    /// A tombstone ([`Reply::Done`]), or else the same as `OpenRelay` ([`Reply::Relay`]).
    Delete(Name, u64),
    /// Flush the key, and log the relayed write with this ID: [`Reply::Relay`].
    OpenRelay(Name, u64),
    /// The relayed write goes on: [`Reply::Done`].
    RenewRelay(Name, u64),
    /// The relayed write has ended, with an ambiguous outcome or not: [`Reply::Done`].
    EndRelay(Name, u64, bool),
    /// The origin has created this upload: [`Reply::Done`].
    OpenUpload(Name, String, Headers),
    /// A part of an upload: [`Reply::Done`] or [`Reply::Relay`].
    PutPart(Name, String, Part),
    /// Complete an upload: [`Reply::Completed`] or [`Reply::Relay`].
    Complete(Name, String, Completion),
    /// Send the upload's staged parts to the origin, and forget it: [`Reply::Done`].
    FlushUpload(Name, String),
    /// The origin has aborted the upload: [`Reply::Done`], or [`Reply::Refused`] if the log has completed it.
    DropUpload(Name, String),
    /// The key's state: [`Reply::Clean`], [`Reply::Deleted`] or [`Reply::Found`].
    Lookup(Name, Wanted),
    /// Retired: [`Reply::Refused`]. It keeps its place, because variants are sent by number.
    List(Name, String),
    /// Wait until the origin has the selected writes so far: [`Reply::Done`].
    Flush(Selector),
    /// The backlog of a bucket and prefix, or all of it, from an owner that knows this layout revision:
    /// [`Reply::Status`].
    Status(Option<Name>, u64),
    /// Drop the key's version if it is stuck: [`Reply::Done`].
    Discard(Name),
}

impl Call {
    /// Whether it may be sent again although it may have been carried out.
    pub fn is_repeatable(&self) -> bool {
        !matches!(self, Call::Put(..) | Call::Delete(..) | Call::PutPart(..) | Call::Complete(..))
    }
}

/// A client's request to complete an upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completion {
    /// Each part's number, MD5 and checksum header.
    pub parts: Vec<(u16, [u8; 16], Headers)>,
    /// What it says about the whole object.
    pub headers: Headers,
}

/// The bytes that a lookup wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// Those from the first offset up to the second.
    Range(u64, u64),
    /// So many last ones.
    Last(u64),
}

/// The writes that a flush waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selector {
    /// All.
    All,
    /// Those of one key.
    Key(Name),
    /// Those with this bucket and prefix.
    Prefix(Name),
    /// The PUTs under a table's location, and those of data files elsewhere. Without a location, all PUTs.
    Commit(Option<Name>),
}

impl Selector {
    /// Whether it selects a write.
    pub fn selects(&self, name: &Name, is_put: bool) -> bool {
        let is_under = |it: &Name| it.bucket == name.bucket && name.key.starts_with(&it.key);
        let is_data =
            || [".parquet", ".orc", ".avro", ".puffin"].iter().any(|it| name.key.ends_with(it));
        match self {
            Selector::All => true,
            Selector::Key(key) => key == name,
            Selector::Prefix(prefix) => is_under(prefix),
            Selector::Commit(location) => {
                is_put && (location.as_ref().is_none_or(is_under) || is_data())
            }
        }
    }
}

/// An owner's reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// It is done and durable.
    Done,
    /// The write must go to the origin.
    Relay,
    /// The write ID.
    Staging(BlobId),
    /// The new object's ETag and checksum headers.
    Completed(String, Headers),
    /// The origin has the current version.
    Clean,
    /// The key has a tombstone.
    Deleted,
    /// The key has a dirty object.
    Found(Found),
    /// Retired, like [`Call::List`].
    Listing(Vec<(String, Option<Listed>)>),
    /// The backlog, and some of the stuck keys.
    Status(Backlog, Vec<Stuck>),
    /// Nothing was done, because the write ID or the relayed write has expired, or the key is not stuck.
    Refused,
    /// The origin did not get the writes in time.
    Timeout,
    /// The owner was fenced or has lost its quorum. What it appended may or may not be durable.
    Unknown,
}

/// A dirty object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// Its ETag, length and time.
    pub listed: Listed,
    /// See [`Object::headers`].
    pub headers: Headers,
    /// See [`Object::checksums`].
    pub checksums: Headers,
    /// The parts with wanted bytes, each with its offset.
    pub extents: Vec<(u64, Content)>,
}

/// A dirty object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// The ETag, in quotes.
    pub etag: String,
    /// The length in bytes.
    pub length: u64,
    /// When it was written, in milliseconds since 1970.
    pub modified_ms: u64,
}

/// What has not reached the origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// Dirty keys, with the tombstones.
    pub dirty_keys: u64,
    /// The length of their objects and of the staged parts.
    pub dirty_bytes: u64,
    /// For how long the oldest key has been dirty.
    pub oldest_age_ms: u64,
    /// Attempts with an ambiguous outcome whose hold has not passed.
    pub unresolved: u64,
    /// Staged parts of uploads that are not complete.
    pub staged_parts: u64,
    /// Keys that the origin rejects, or whose bytes are lost.
    pub stuck_keys: u64,
    /// Blobs with a fragment on a store that is offline, lost or draining.
    pub degraded_blobs: u64,
}

impl Backlog {
    /// Adds another partition's.
    pub fn add(&mut self, other: &Backlog) {
        self.dirty_keys += other.dirty_keys;
        self.dirty_bytes += other.dirty_bytes;
        self.oldest_age_ms = self.oldest_age_ms.max(other.oldest_age_ms);
        self.unresolved += other.unresolved;
        self.staged_parts += other.staged_parts;
        self.stuck_keys += other.stuck_keys;
        self.degraded_blobs += other.degraded_blobs;
    }
}

/// A key that does not reach the origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stuck {
    /// The bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// Why.
    pub reason: String,
}
