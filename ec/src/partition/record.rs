//! The records of a write-back partition's log. They are stored as [`crate::wire`] encodes them.
//! A change to any type here is a change of the store's format.

use serde::{Deserialize, Serialize};

use crate::wire::Payload;
use crate::{Blob, BlobId};

/// Header names in lower case, with their values.
pub type Headers = Vec<(String, String)>;

/// An object's bucket and key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    /// The bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
}

impl Name {
    /// A name.
    pub fn new(bucket: &str, key: &str) -> Name {
        Name { bucket: bucket.to_owned(), key: key.to_owned() }
    }

    /// The name that stands for all keys of its bucket.
    pub fn whole_bucket(&self) -> Name {
        Name::new(&self.bucket, "")
    }
}

/// The bytes of an object or a part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// In the record.
    Inline(Payload),
    /// In fragments.
    Staged(Blob),
}

impl Content {
    /// The length in bytes.
    pub fn length(&self) -> u64 {
        match self {
            Content::Inline(payload) => payload.0.len() as u64,
            Content::Staged(blob) => blob.length,
        }
    }

    /// The blob, if it is staged.
    pub fn blob(&self) -> Option<&Blob> {
        match self {
            Content::Inline(_) => None,
            Content::Staged(blob) => Some(blob),
        }
    }

    pub(super) fn is_blob(&self, id: BlobId) -> bool {
        self.blob().is_some_and(|blob| blob.id == id)
    }
}

/// A part of a multipart upload, or the only one of a PUT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Its number; zero for a PUT.
    pub number: u16,
    /// Its MD5.
    pub md5: [u8; 16],
    /// The checksum header that it was verified with.
    pub checksum: Option<(String, String)>,
    /// Its bytes.
    pub content: Content,
}

/// How an object was written, which is also how it goes to the origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// By one PUT.
    Whole(Part),
    /// In parts.
    Parts {
        /// The origin's ID of the upload.
        upload_id: String,
        /// The parts, in order.
        parts: Vec<Part>,
        /// Whether the completion lists their checksums.
        lists_checksums: bool,
        /// The headers of the completion.
        headers: Headers,
    },
}

/// A version of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// The ETag, in quotes.
    pub etag: String,
    /// The headers of its PUT or of its upload's creation.
    pub headers: Headers,
    /// The checksum headers of a read.
    pub checksums: Headers,
    /// Its bytes.
    pub body: Body,
}

impl Object {
    /// Its parts, in order.
    pub fn parts(&self) -> &[Part] {
        match &self.body {
            Body::Whole(part) => std::slice::from_ref(part),
            Body::Parts { parts, .. } => parts,
        }
    }

    /// The length in bytes.
    pub fn length(&self) -> u64 {
        self.parts().iter().map(|part| part.content.length()).sum()
    }
}

/// What a key holds until the origin has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The log position of its first record, which orders the versions.
    pub sequence: u64,
    /// When it was written, in milliseconds since 1970.
    pub modified_ms: u64,
    /// No version of the key from this sequence number on has reached the origin.
    pub dirty_sequence: u64,
    /// When the first of those was written, about.
    pub dirty_since_ms: u64,
    /// The object; `None` for a tombstone.
    pub object: Option<Object>,
}

impl Version {
    /// The blobs that hold its bytes.
    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        self.object.iter().flat_map(Object::parts).filter_map(|part| part.content.blob())
    }

    /// The upload that it completes.
    pub fn upload_id(&self) -> Option<&str> {
        match &self.object.as_ref()?.body {
            Body::Whole(_) => None,
            Body::Parts { upload_id, .. } => Some(upload_id),
        }
    }

    pub(super) fn replace_blob(&mut self, old: BlobId, blob: &Blob) {
        let parts = match self.object.as_mut().map(|object| &mut object.body) {
            Some(Body::Whole(part)) => std::slice::from_mut(part),
            Some(Body::Parts { parts, .. }) => parts,
            None => return,
        };
        for part in parts.iter_mut().filter(|part| part.content.is_blob(old)) {
            part.content = Content::Staged(blob.clone());
        }
    }
}

/// A request that changes a key at the origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The log position of its first record.
    pub id: u64,
    /// The sequence number of the version that it sends.
    pub version: u64,
    /// What it does.
    pub action: Action,
}

/// What an attempt does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Writes the object if the origin has this ETag, or with `None` if it has no such key.
    Upload(Option<String>),
    /// Deletes the key.
    Delete,
    /// The same, where the origin does not enforce the condition exactly: the completion of a multipart upload, or a
    /// PUT that had to go without its condition.
    Complete(Option<String>),
}

/// A record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// The key has a new version. If that completes an upload, the upload is closed.
    Version(Name, Version),
    /// The origin has the version with this sequence number, or it was discarded.
    Clean(Name, u64),
    /// An attempt is about to be sent.
    Attempt(Name, Attempt),
    /// That attempt can no longer take effect.
    Resolve(Name, u64),
    /// The write with this ID is about to be relayed.
    OpenRelay(Name, u64),
    /// It can no longer take effect.
    CloseRelay(Name, u64),
    /// The origin has created an upload with this ID and these headers.
    OpenUpload(Name, String, Headers),
    /// The upload has a new part.
    Part(Name, String, Part),
    /// What remains of the upload is relayed.
    CloseUpload(Name, String),
    /// A blob of the key has other holders.
    Moved(Name, Blob),
}

impl Record {
    /// The blobs that it keeps from being deleted.
    pub fn blobs(&self) -> Vec<&Blob> {
        match self {
            Record::Version(_, version) => version.blobs().collect(),
            Record::Part(_, _, part) => part.content.blob().into_iter().collect(),
            _ => Vec::new(),
        }
    }
}
