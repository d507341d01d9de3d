//! Version 2 of the calls to a partition's owner, and their replies. They travel beside [`nilas_ec::partition::Call`],
//! with another first byte. Variants are sent by number, so they are only added at the end.

use bytes::Bytes;
use nilas_ec::BlobId;
use nilas_ec::partition::{Call, Completion, Headers, Name, Object, Reply};
use nilas_ec::wire::{self, Payload};
use serde::{Deserialize, Serialize};

use crate::commit::PartId;
use crate::list::{Dirty, DirtyQuery};
use crate::status::Hold;

/// Precedes the encoded call.
const VERSION: u8 = 2;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CallV2 {
    /// A call that changes a key: [`ReplyV2::Written`] or [`ReplyV2::Overtaken`].
    Write(Write),
    /// The first dirty names of a listing in this bucket: [`ReplyV2::Dirty`].
    List(String, DirtyQuery),
    /// Whether any object is dirty: [`ReplyV2::HasObjects`]. The names are unused.
    PrepareCommit(Vec<Name>),
    /// Wait until the origin has the objects so far that have these hashes or are in these folders: [`Reply::Done`] or
    /// [`ReplyV2::Advancing`].
    FlushCommit(Vec<u64>, Vec<Name>),
    /// Keep a part of a commit file in memory for a while: [`Reply::Done`].
    KeepPart(PartId, Payload),
    /// Return it: [`ReplyV2::Part`].
    FetchPart(PartId),
    /// The keys that hold something up: [`ReplyV2::Holds`].
    Holds,
    /// Log a deferred upload with this ID: [`Reply::Done`] or [`Reply::Relay`].
    OpenDeferred(Name, String, Headers),
    /// Drop it with its parts: [`Reply::Done`] or [`Reply::Relay`].
    CloseDeferred(Name, String),
    /// Check its completion without logging it: [`ReplyV2::Assembled`] if it makes a PUT, or [`Reply::Relay`].
    Assemble(Name, String, Completion),
    /// Leave the sending of a part to the caller for a while: [`ReplyV2::Claimed`] or [`Reply::Refused`].
    ClaimPart(PartClaim),
    /// The claim with this ID has ended, and the origin has stored bytes with this MD5: [`Reply::Done`].
    EndClaim(u64, Option<[u8; 16]>),
    /// The caller sends the body of this blob to the origin, up to its last bytes: [`Reply::Done`] or [`Reply::Refused`].
    OfferPut(Name, BlobId),
    /// Wait until the caller may send those: [`Reply::Done`] or [`Reply::Refused`].
    FinishPut(Name, BlobId),
    /// The caller has stopped sending: [`Reply::Done`].
    EndPut(BlobId, PutOutcome),
    /// The caller still waits for the origin's response: [`Reply::Done`].
    RenewPut(BlobId),
    RenewClaim(u64),
    /// Whether an open upload lacks the part with this number: [`Reply::Relay`] if so, or [`Reply::Refused`].
    BypassPart(Name, String, u16),
    /// Whether all blobs survive the loss of a zone: [`Reply::Done`] or [`Reply::Refused`].
    CheckZones,
}

/// The outcome of a PUT that its receiver has sent to the origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PutOutcome {
    /// It can have no further effect. If the origin has stored it, this is its MD5.
    Ended(Option<[u8; 16]>),
    /// It may have taken effect, or may yet.
    Ambiguous,
}

/// A part that its receiver sends to the origin.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartClaim {
    pub(crate) name: Name,
    pub(crate) upload_id: String,
    pub(crate) number: u16,
    /// Random.
    pub(crate) id: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ReplyV2 {
    /// A reply of the first version. Any call can get [`Reply::Unknown`].
    Plain(Reply),
    /// Never sent. It keeps the numbers of the later variants.
    Retired,
    /// The last policy was drained, so nothing is dirty.
    NoLog,
    /// The reply to a write, and the stamp for the next.
    Written(Reply, Stamp),
    /// Nothing was done, because the key may have changed since the write's stamp. It may be repeated with this one.
    Overtaken(Stamp),
    Dirty(Dirty),
    HasObjects(bool),
    Part(Option<Payload>),
    /// The first holds, and the number of the others.
    Holds(Vec<Hold>, u64),
    Assembled(Object),
    /// The origin's ID of the upload.
    Claimed(String),
    /// The time for a flush is over, but its uploads make progress.
    Advancing,
}

/// A call that must not take effect after a later one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Write {
    pub(crate) call: Call,
    pub(crate) stamp: Stamp,
    /// Whether the stamp came in reply to this very write, and so while its client was waiting.
    pub(crate) is_repeated: bool,
}

/// The end of an owner's log at some time. The default belongs to no term.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) term: u64,
    pub(crate) position: u64,
}

/// The key that a call writes or starts to write, if a relayed write to that key would have it relayed too.
pub(crate) fn written_key(call: &Call) -> Option<&Name> {
    match call {
        Call::Begin(name, None)
        | Call::Put(name, _)
        | Call::OpenUpload(name, ..)
        | Call::Complete(name, ..) => Some(name),
        _ => None,
    }
}

impl CallV2 {
    /// See [`written_key`].
    pub(crate) fn written_key(&self) -> Option<&Name> {
        match self {
            CallV2::Write(write) => written_key(&write.call),
            CallV2::OpenDeferred(name, ..) => Some(name),
            _ => None,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        Bytes::from([&[VERSION], &wire::encode(self)[..]].concat())
    }

    /// `None` if the bytes are of another version or malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<CallV2> {
        wire::decode(bytes.strip_prefix(&[VERSION])?)
    }
}
