//! The messages of a data connection. Each request has one response, which data frames may follow.
//! A second response on the same stream aborts the data. Object versions are identified by ETag and
//! length, because digests, eras and block numbers are local to a node.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::range::{RangeForm, SingleRange};

/// A request about one object.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    /// The identity to use for origin requests.
    pub identity: Identity,
    /// Whether the requesting node reads for itself rather than for a client.
    pub is_own: bool,
    pub operation: Operation,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Operation {
    /// The current version and its first bytes: [`Response::Opened`] or [`Response::Refused`].
    Open(Open),
    /// Bytes of a version: [`Response::Bytes`].
    Fill(Fill),
    /// Whether any version is cached: [`Response::Done`] or [`Response::Miss`].
    Knows,
    /// Load these bytes into the responder's cache, as if they had been read the given number of
    /// times: [`Response::Loaded`].
    Load(Span, u8),
    /// Which of these bytes are cached: [`Response::Resident`].
    Resident(Span),
}

/// See [`Operation::Open`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Open {
    /// Whether any object bytes are requested.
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

/// The wire form of a [`SingleRange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum OpenRange {
    /// The first and the last byte. Nothing is selected if the last comes before the first.
    Bytes(u64, u64),
    /// A suffix of this length.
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
    /// Whether the responder acts as a donor, which sends only what it has cached.
    pub is_cache_only: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Span {
    pub start: u64,
    pub length: u64,
}

/// An identity at the origin, with the client's requester-pays and expected-owner options.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Identity {
    pub credential: Credential,
    /// See [`crate::terms::Terms`].
    pub requester_pays: bool,
    /// See [`crate::terms::Terms`].
    pub expected_owner: Option<String>,
}

/// The credential that signs an origin request.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Credential {
    /// The responder's own credentials.
    Node,
    /// The request is not signed.
    Anonymous,
    /// A configured key.
    Key(OriginKey),
    /// A key that a catalog vended, and the digest that identifies it.
    Vended(OriginKey, u64),
}

/// An access key for the origin. `Debug` hides the secrets.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct OriginKey {
    pub access_key: String,
    pub secret_key: String,
    /// The token of temporary credentials.
    pub session_token: Option<String>,
}

impl fmt::Debug for OriginKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "OriginKey({:?}, secrets hidden)", self.access_key)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Response {
    /// The current version. Its first bytes follow.
    Opened(Description, Lifetime, Body),
    /// The origin responded with 403 or 404.
    Refused { status: u16, headers: Vec<(String, Vec<u8>)>, body: Vec<u8> },
    /// The requested bytes follow.
    Bytes(Body),
    /// The bytes are cached now.
    Loaded {
        /// How many of the requested bytes lie within the object.
        read_bytes: u64,
        /// The object's length.
        object_bytes: u64,
        /// Whether some of the bytes were not cached before.
        waited: bool,
    },
    /// These bytes are cached.
    Resident(Vec<Span>),
    /// Success, or a positive result.
    Done,
    /// The responder does not have the data and will not fetch it.
    Miss,
    /// The responder is at a limit.
    Busy,
    /// The responder could not fetch the data from the origin.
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
    pub span: Span,
    /// Whether the responder had to fetch the first bytes from the origin, so that they count as a
    /// miss.
    pub is_from_origin: bool,
}

/// A version of an object, as the origin described it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Description {
    /// The quoted ETag.
    pub etag: String,
    pub length: u64,
    pub last_modified: Option<String>,
    /// The header lines that every response for this version carries.
    pub headers: Vec<u8>,
    /// The header lines of the checksums; `None` if the origin was not asked for them.
    pub checksums: Option<Vec<u8>>,
}

/// How much longer the responder would use a mapping. The requester counts from when it sent the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Lifetime {
    /// Time until the responder revalidates the mapping; zero if it is valid for this request only.
    pub fresh_ms: u32,
    /// Time until the responder checks again with the origin that the identity may read the object.
    pub allowed_ms: u32,
}
