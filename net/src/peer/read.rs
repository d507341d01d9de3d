//! The messages of a data connection. Each request has one response, which data frames may follow. A second response
//! on the same stream aborts those. Versions are named by ETag and length: digests, eras and block numbers are local
//! to a node.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::range::{RangeForm, SingleRange};

/// A request about one object.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Request {
    /// The bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// As whom the origin is asked.
    pub identity: Identity,
    /// Whether it is the requesting node's own read and not a client's.
    pub is_own: bool,
    /// What is wanted.
    pub operation: Operation,
}

/// What a request wants.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Operation {
    /// The current version and its first bytes: [`Response::Opened`] or [`Response::Refused`].
    Open(Open),
    /// Bytes of a version: [`Response::Bytes`].
    Fill(Fill),
    /// Whether any version is cached: [`Response::Done`] or [`Response::Miss`].
    Knows,
    /// Bring these bytes into the responder's cache, as if read so many times: [`Response::Loaded`].
    Load(Span, u8),
    /// Which of these bytes are cached: [`Response::Resident`].
    Resident(Span),
}

/// See [`Operation::Open`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Open {
    /// Whether any bytes are wanted.
    pub has_body: bool,
    /// The bytes to send; `None` for the start of the object.
    pub range: Option<OpenRange>,
    /// Whether the client reads the whole object.
    pub is_whole: bool,
    /// Whether the object's checksums are needed.
    pub checksums: bool,
    /// Where the footer starts, if the requester knows.
    pub tail_start: Option<u64>,
    /// Whether the responder must confirm its mapping with the origin first.
    pub revalidate: bool,
}

/// A [`SingleRange`] as it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum OpenRange {
    /// The first and the last byte. Nothing is selected if the last comes before the first.
    Bytes(u64, u64),
    /// So many last bytes.
    Last(u64),
}

impl From<SingleRange> for OpenRange {
    fn from(range: SingleRange) -> OpenRange {
        match range {
            SingleRange::FromTo { first, last } => OpenRange::Bytes(first, last),
            SingleRange::From { first } => OpenRange::Bytes(first, u64::MAX),
            SingleRange::Last { length } => OpenRange::Last(length),
        }
    }
}

impl From<OpenRange> for RangeForm {
    fn from(range: OpenRange) -> RangeForm {
        match range {
            OpenRange::Bytes(first, last) if first > last => RangeForm::Other,
            OpenRange::Bytes(first, last) => RangeForm::Single(SingleRange::FromTo { first, last }),
            OpenRange::Last(length) => RangeForm::Single(SingleRange::Last { length }),
        }
    }
}

/// See [`Operation::Fill`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Fill {
    /// The version's ETag, followed by its modification time if the ETag is empty.
    pub tag: String,
    /// The version's length.
    pub length: u64,
    /// The bytes to send.
    pub span: Span,
    /// Whether the responder is asked as a donor, which sends only what it has cached.
    pub is_cache_only: bool,
}

/// A range of bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Span {
    /// The first byte.
    pub start: u64,
    /// How many bytes.
    pub length: u64,
}

/// An identity at the origin, with the terms that the client attached.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Identity {
    /// What signs the origin request.
    pub credential: Credential,
    /// See [`crate::terms::Terms`].
    pub requester_pays: bool,
    /// See [`crate::terms::Terms`].
    pub expected_owner: Option<String>,
}

/// What signs an origin request.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Credential {
    /// The responder's own credentials.
    Node,
    /// Nothing.
    Anonymous,
    /// A configured key.
    Key(OriginKey),
    /// A key that a catalog vended, and the digest that identifies it.
    Vended(OriginKey, u64),
}

/// A key of the origin. `Debug` hides the secrets.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct OriginKey {
    /// The access key.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
    /// The token of temporary credentials.
    pub session_token: Option<String>,
}

impl fmt::Debug for OriginKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "OriginKey({:?}, secrets hidden)", self.access_key)
    }
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Response {
    /// The current version. Its first bytes follow.
    Opened(Description, Lifetime, Body),
    /// The origin responded with 403 or 404.
    Refused {
        /// Its status.
        status: u16,
        /// Its headers.
        headers: Vec<(String, Vec<u8>)>,
        /// Its body.
        body: Vec<u8>,
    },
    /// The requested bytes follow.
    Bytes(Body),
    /// The bytes are cached now.
    Loaded {
        /// How many of them the object has.
        read_bytes: u64,
        /// The object's length.
        object_bytes: u64,
        /// Whether some were missing.
        waited: bool,
    },
    /// These bytes are cached.
    Resident(Vec<Span>),
    /// Yes.
    Done,
    /// The responder does not have it and will not fetch it.
    Miss,
    /// The responder is at a limit.
    Busy,
    /// The responder could not get it from the origin.
    Failed,
}

impl Response {
    /// How many object bytes follow.
    pub fn body_bytes(&self) -> u64 {
        match self {
            Response::Opened(_, _, body) | Response::Bytes(body) => body.span.length,
            _ => 0,
        }
    }
}

/// The object bytes that follow a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Body {
    /// Which bytes.
    pub span: Span,
    /// Whether the responder had to get the first of them from the origin, so that they count as a miss.
    pub is_from_origin: bool,
}

/// A version of an object, as the origin described it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Description {
    /// The quoted ETag.
    pub etag: String,
    /// The length in bytes.
    pub length: u64,
    /// `Last-Modified`.
    pub last_modified: Option<String>,
    /// The header lines of every response.
    pub headers: Vec<u8>,
    /// The header lines of the checksums; `None` if the origin was not asked for them.
    pub checksums: Option<Vec<u8>>,
}

/// How much longer the responder would use a mapping. The requester counts from when it sent the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Lifetime {
    /// Until it revalidates the mapping; zero if the mapping serves this request only.
    pub fresh_ms: u32,
    /// Until it asks the origin again whether the request's identity may read the object.
    pub allowed_ms: u32,
}
