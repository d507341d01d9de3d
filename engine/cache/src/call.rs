//! The calls between shards. One box carries the request to the handler and the response back, and is then reused, so a
//! call allocates nothing in the steady state. `dispatch` routes each call to its handler.
//!
//! A call goes to an object's *home* (the shard that holds its mapping), to a block's *owner* (the shard that holds its
//! bytes), or to every shard.

mod replica;

use std::cell::RefCell;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_net::peer::{Body, Lifetime, Scope};
use nilas_net::range::RangeForm;
use nilas_origin::{AnswerBody, IdentityId, OriginAnswer, OriginError, Signer};
use nilas_shards::store::{Leases, ReadKind};
use nilas_shards::{Lane, POOLED_RESPONSES_MAX};
use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_64;

use crate::object::epoch::Moment;
use crate::object::freshness::{TableRoots, Vouchers};
use crate::object::identity::ObjectName;
use crate::object::mapping::{Mapping, StoreClass};
use crate::object::purge_log::{Heard, Purge};

pub(crate) use replica::{CopyCall, ReplicateCall};
pub(crate) use replica::{Permit, Validity};

/// One call between shards.
#[derive(Debug)]
pub enum Call {
    /// The content of a box between two uses.
    Empty,
    /// To the home: finds the current version of an object.
    Open(OpenCall),
    /// To a block's owner: reads bytes of the block.
    Read(ReadCall),
    /// To a block's owner: starts to fetch bytes that will be read soon. They may have an overhang, as a read's. An
    /// empty range cancels that for the block.
    Prepare(BlockWant),
    /// To a block's owner: fills the block from an origin response that is already in flight.
    Adopt(AdoptCall),
    /// To a block's owner: offers to fetch its bytes with a request that has not been sent yet. Unless a client waits for
    /// that request, the call names the fill that sends it.
    Offer(AdoptCall, Option<BlockWant>),
    /// To a block's owner: a read waits for the request of this fill.
    Promote(BlockWant),
    /// To the home: requests a permit for the calling shard to serve the mapping by itself.
    Replicate(ReplicateCall),
    /// To a block's owner: bytes for a copy, if they are in memory.
    Copy(CopyCall),
    /// To the home: a write to these keys begins or ends.
    InvalidateKeys(KeysCall, Stage),
    /// To the home: a write to a key has completed, and its body may be cached.
    Written(WrittenCall),
    /// To every shard: a write that may affect the whole bucket begins or ends.
    InvalidateBucket(BucketCall, Stage),
    /// To every shard: purges a key, a prefix or a bucket.
    Purge(PurgeCall),
    /// To every shard: finds, and may close, stalled sends that hold buffers which other requests wait for.
    Relieve(RelieveCall),
    /// To a block's owner: a response has dropped its leases from the start of these bytes on, and will read them again.
    Rewind(BlockWant),
    /// To the home: the origin no longer has the version of this mapping.
    Forget(Arc<Mapping>),
    /// To the home: the origin has denied this identity access to this object.
    Refuse(NameCall, IdentityId),
    /// To every shard: replaces the index of the files that the watched catalogs declare immutable.
    Vouch(Vouchers),
    /// To every shard: drops the immutable mappings that no catalog lists now, if they are under these table roots or
    /// relied on a catalog.
    Unlisted(Arc<TableRoots>),
    /// To every shard: completes once its mappings and the blocks of this class are recovered from the cache device.
    Recovered(StoreClass),
    /// To the home: no table lists these files any more.
    Retire(RetireCall),
    /// To the home: returns the cached mapping, if any, without an origin request.
    Peek(Arc<ObjectName>, Option<Arc<Mapping>>),
    /// To an owner of blocks: returns the parts of a range that it has cached.
    Resident(ResidentCall),
    /// To an owner of blocks: makes the blocks of this version the first to be evicted.
    Demote(Arc<Mapping>),
    /// To the shard that lists a root: decides whether it is a table's root. The reply follows once every shard knows.
    DecideRoot(NameCall),
    /// To every shard: records whether `key` is the root of a table. A shard ignores the result if it has seen a purge
    /// since the given count.
    NoteRoot(NameCall, bool, Heard),
    /// Applies an event from another node.
    Cluster(ClusterCall),
}

/// See [`Call::Cluster`].
#[derive(Debug)]
pub enum ClusterCall {
    /// To the homes of the scope's keys: another node may change them.
    Invalidate {
        scope: Arc<Scope>,
        /// Whether they are held until the write ends.
        change: WriteChange,
        /// The minimum time for which the objects are held.
        hold: Option<Duration>,
    },
    /// To every shard: invalidations were missed, so each mapping must be revalidated before it is used.
    Unconfirm,
    /// To every shard: stops fetching objects in this scope from peers.
    Fence(Purge),
    /// To every shard: undoes one `Fence`.
    LiftFence(Purge),
}

/// The effect of an invalidation on the number of open writes to its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteChange {
    /// Increments the number.
    Begins,
    /// Decrements the number.
    Ends,
    /// Leaves the number unchanged.
    None,
}

/// The node for which an object is opened or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// This node.
    Local,
    /// A peer that treats this node as the key's owner.
    Peer,
    /// Like `Peer`, but the peer requires the cached mapping to be revalidated.
    DoubtingPeer,
    /// A peer that gets only cached data, such as the new owner of a key that this node used to own.
    Donee,
}

/// Where a run of missing bytes comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillSource {
    /// The cache device, if it still has the bytes when they are read.
    Disk,
    /// The origin. In a cluster, a fill that starts with this source tries peers first.
    Origin,
    /// Another node's cache.
    Peer,
    /// Another node, which gets them from the origin.
    OriginThroughPeer,
}

impl From<Body> for FillSource {
    fn from(body: Body) -> FillSource {
        if body.is_from_origin { FillSource::OriginThroughPeer } else { FillSource::Peer }
    }
}

impl Call {
    /// The lane on which this call travels, by what its handler may wait for.
    pub fn lane(&self) -> Lane {
        match self {
            Call::Open(OpenCall { want: OpenWant { is_own, requester, .. }, .. })
            | Call::Read(ReadCall { want: BlockWant { is_own, requester, .. }, .. }) => {
                match (requester, is_own) {
                    (Requester::Local, false) => Lane::Client,
                    (Requester::Local, true) => Lane::Background,
                    _ => Lane::Peer,
                }
            }
            Call::InvalidateKeys(..)
            | Call::InvalidateBucket(_, Stage::Begins)
            | Call::Purge(_)
            | Call::Forget(_)
            | Call::Refuse(..) => Lane::Journal,
            Call::Unlisted(_) | Call::Recovered(_) | Call::Retire(_) | Call::DecideRoot(_) => {
                Lane::Background
            }
            Call::Empty
            | Call::Prepare(_)
            | Call::Adopt(_)
            | Call::Offer(..)
            | Call::Promote(_)
            | Call::Replicate(_)
            | Call::Copy(_)
            | Call::Written(_)
            | Call::InvalidateBucket(..)
            | Call::Relieve(_)
            | Call::Rewind(_)
            | Call::Vouch(_)
            | Call::Peek(..)
            | Call::Resident(_)
            | Call::Demote(_)
            | Call::NoteRoot(..)
            | Call::Cluster(_) => Lane::Immediate,
        }
    }
}

/// The boxes of completed calls, for reuse.
#[derive(Default)]
#[expect(clippy::vec_box, reason = "the boxes travel to other shards and back")]
pub(crate) struct CallPool(RefCell<Vec<Box<Call>>>);

impl CallPool {
    /// Returns a pooled box, or allocates one with the value of `make`.
    pub(crate) fn take(&self, make: impl FnOnce() -> Call) -> Box<Call> {
        self.0.borrow_mut().pop().unwrap_or_else(|| Box::new(make()))
    }

    /// Returns a box to the pool, unless the pool is full.
    pub(crate) fn keep(&self, call: Box<Call>) {
        let mut pool = self.0.borrow_mut();
        if pool.len() < POOLED_RESPONSES_MAX {
            pool.push(call);
        }
    }
}

/// A bucket and a key, in strings that are reused.
#[derive(Debug, Default)]
pub struct NameCall {
    pub bucket: String,
    /// The key; empty where the call concerns the bucket.
    pub key: String,
}

/// Keys of one bucket.
#[derive(Debug)]
pub struct KeysCall {
    pub bucket: String,
    /// The keys, which all have the same home shard.
    pub keys: Vec<String>,
    /// The write that affects the keys.
    pub write: WriteId,
    /// The moment of the last key, set by the home.
    pub moment: Option<Moment>,
    /// Whether the write must not be relayed.
    pub is_refused: bool,
}

impl KeysCall {
    /// All `keys` must have the same home shard.
    pub fn new(bucket: &str, keys: Vec<String>, write: WriteId) -> KeysCall {
        KeysCall { bucket: bucket.to_owned(), keys, write, moment: None, is_refused: false }
    }
}

/// See [`Call::Retire`].
#[derive(Debug)]
pub struct RetireCall {
    pub bucket: Box<str>,
    /// The keys, which all have the same home shard.
    pub keys: Vec<Box<str>>,
    /// Whether to revalidate the keys even if a table lists them.
    pub even_listed: bool,
}

/// See [`Call::InvalidateBucket`].
#[derive(Debug)]
pub struct BucketCall {
    pub bucket: String,
    /// The write that affects the bucket.
    pub write: WriteId,
    /// Whether the write must not be relayed.
    pub is_refused: bool,
}

impl BucketCall {
    pub fn new(bucket: &str, write: WriteId) -> BucketCall {
        BucketCall { bucket: bucket.to_owned(), write, is_refused: false }
    }
}

/// See [`Call::Purge`].
#[derive(Debug)]
pub struct PurgeCall {
    pub what: Purge,
    /// Whether the purge is not durable, so that the objects may reappear after a restart.
    pub is_passing: bool,
}

/// See [`Call::Written`].
#[derive(Debug)]
pub struct WrittenCall {
    pub name: NameCall,
    pub write: WriteId,
    /// The state of the write.
    pub stage: Stage,
    /// The key's moment just after the home recorded the start of the write.
    pub began: Moment,
    /// The written body and its ETag. The home takes them.
    pub brought: Option<Brought>,
    /// The writer's identity at the origin.
    pub signer: Signer,
}

/// See [`Call::Open`].
#[derive(Debug)]
pub struct OpenCall {
    pub name: NameCall,
    /// The parts of the object that the client requests.
    pub want: OpenWant,
    /// The client's identity at the origin.
    pub signer: Signer,
    /// The response, set by the home.
    pub answer: OpenAnswer,
}

/// The parts of an object that a client requests.
#[derive(Clone, Copy, Debug)]
pub struct OpenWant {
    /// Whether the client requests the body, and not only the headers.
    pub body: bool,
    /// The requested byte range.
    pub range: RangeForm,
    /// Whether the client requests the whole object's checksums.
    pub checksums: bool,
    /// The offset at which the object's planning metadata starts, if this is an internal read that knows it; see
    /// [`Mapping::tail_start`].
    pub tail_start: Option<u64>,
    /// Whether this is an internal read, whose failures do not show how the origin serves clients.
    pub is_own: bool,
    pub requester: Requester,
    /// The version that a range request names in `If-Match`.
    pub pinned: Option<EtagHash>,
}

/// Stands for an ETag in a request that must be `Copy`. After a collision, the client's condition is still evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtagHash(NonZeroU64);

impl EtagHash {
    pub(crate) fn of(etag: &[u8]) -> EtagHash {
        EtagHash(NonZeroU64::MIN | xxh3_64(etag))
    }
}

impl OpenWant {
    /// A local client's HEAD.
    pub(crate) const HEAD: OpenWant = OpenWant {
        body: false,
        range: RangeForm::Absent,
        checksums: false,
        tail_start: None,
        is_own: false,
        requester: Requester::Local,
        pinned: None,
    };
}

/// The home's response to [`Call::Open`].
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "the usual answer is the large one, and allocates nothing"
)]
pub enum OpenAnswer {
    /// The home has not responded yet.
    Pending,
    /// The current version, and the first wanted bytes where the home itself holds them.
    Found(Found),
    /// The origin's response to this request, to be forwarded unchanged.
    PassOn(OriginAnswer),
    /// The cache cannot serve the request, so it must be relayed as the client sent it.
    Relay,
    /// The origin did not respond.
    Failed(OriginError),
}

/// The current version of an object.
#[derive(Debug)]
pub struct Found {
    pub mapping: Arc<Mapping>,
    /// The first requested bytes; empty if the home does not hold them.
    pub leases: Leases,
    /// Whether the request had to wait for the origin or a peer.
    pub waited: bool,
    /// Whether the response came from a peer's cache.
    pub is_from_peer: bool,
    /// Whether the shard that opened it has a replica, and all wanted bytes in its own store.
    pub is_replica: bool,
    /// How long a requesting peer may use the mapping.
    pub lifetime: Lifetime,
}

/// The [`BlockWant::uses`] of bytes that are to be pinned. Warming never uses so high a value, and a member of an
/// earlier release treats it as warming.
pub const PINNED_USES: u8 = 16;

/// Bytes of one block of one version.
#[derive(Clone, Debug)]
pub struct BlockWant {
    /// The version.
    pub mapping: Arc<Mapping>,
    pub index: u32,
    /// The byte range, relative to the start of the block.
    pub range: ByteRange,
    /// The store that the bytes belong in.
    pub class: StoreClass,
    /// Whether this is an internal read, and not a client's.
    pub is_own: bool,
    pub requester: Requester,
    /// Zero, unless they are loaded for later readers and so protected from eviction: 1 if a client has written them,
    /// [`PINNED_USES`] for a pin, and otherwise the reads that the eviction policy is to count once they have been read.
    pub uses: u8,
    /// The identity that signs origin requests for missing bytes.
    pub signer: Signer,
}

/// See [`Call::Read`].
#[derive(Debug)]
pub struct ReadCall {
    /// The bytes that are wanted. Any beyond the block's end are fetched along with them, but not returned.
    pub want: BlockWant,
    /// Whether the read is for a small or a large response.
    pub kind: ReadKind,
    /// Whether the read may have joined a fill that another started. Such a fill may predate the origin's recovery, so its
    /// failure is not final for this read.
    pub joined: bool,
    /// Whether the read had to wait for the bytes.
    pub waited: bool,
    /// Whether the awaited bytes came from the cache device.
    pub is_from_disk: bool,
    /// Whether the awaited bytes came from a peer's cache.
    pub is_from_peer: bool,
    /// The response, set by the owner.
    pub answer: ReadAnswer,
}

/// The owner's response to [`Call::Read`].
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "the usual answer is the large one, and allocates nothing"
)]
pub enum ReadAnswer {
    /// The owner has not responded yet.
    Pending,
    /// The first of the wanted bytes, at least one.
    Bytes(Leases),
    /// The origin no longer has this version.
    VersionGone,
    /// The origin responded with this error status.
    Refused(u16),
    /// The origin sent no cacheable bytes. It may still have a response for the client.
    Failed,
    /// The origin did not respond.
    Unavailable(OriginError),
    /// The wait for memory timed out.
    Busy,
}

/// See [`Call::Relieve`].
#[derive(Debug)]
pub struct RelieveCall {
    /// How long a send must have stalled to be closed; `None` only measures.
    pub cut_from: Option<Duration>,
    /// The longest stall among the sends of relayed responses.
    pub longest: Duration,
}

/// See [`Call::Adopt`] and [`Call::Offer`].
#[derive(Debug)]
pub struct AdoptCall {
    /// The bytes that will come: whole pages of the block, or up to the object's end.
    pub want: BlockWant,
    /// Delivers the body when the earlier pieces have been read; taken if the bytes are wanted.
    pub turn: Option<oneshot::Receiver<BodyAt>>,
    /// Passes the body on to the next piece; taken with `turn`.
    pub next: Option<oneshot::Sender<BodyAt>>,
}

/// A response body that is passed from owner to owner.
#[derive(Debug)]
pub struct BodyAt {
    /// The unread part of the body.
    pub body: AnswerBody,
    /// The offset of its next byte in the object.
    pub offset: u64,
    pub source: FillSource,
}

/// The body of a write that the origin has confirmed, and the ETag of the new version.
#[derive(Debug)]
pub struct Brought {
    /// The ETag in the origin's response.
    pub etag: Box<str>,
    /// The whole object. Its memory is released when the last slice is dropped.
    pub bytes: Bytes,
    /// The headers of that response, if a client has written the object.
    pub headers: Option<http::HeaderMap>,
}

/// The state of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The write is about to be relayed.
    Begins,
    /// The response has started, but reports the outcome only at its end.
    GoesOn,
    /// The write has taken effect, or never will.
    Settled,
    /// The write may have taken effect, or may still do so.
    Unknown,
}

/// See [`Call::Resident`].
#[derive(Debug)]
pub struct ResidentCall {
    pub(crate) mapping: Arc<Mapping>,
    pub(crate) range: ByteRange,
    pub(crate) scope: ResidentScope,
    pub(crate) found: Vec<ByteRange>,
}

/// Which bytes count as resident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResidentScope {
    Memory,
    BothTiers,
    BothTiersAndFills,
}

/// Identifies one write through this node, from its start to its end. It is unique while the node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WriteId(pub u64);
