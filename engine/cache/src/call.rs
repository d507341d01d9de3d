//! What shards ask of one another. Question and answer travel in one box, there and back, so that
//! a call in the steady state allocates nothing. `dispatch` sends each to its handler.

mod replica;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{ByteRange, ShardId};
use nilas_net::peer::{Body, Lifetime, Scope};
use nilas_net::range::RangeForm;
use nilas_origin::{AnswerBody, IdentityId, OriginAnswer, OriginError, Signer};
use nilas_shards::store::{Leases, ReadKind};
use nilas_shards::{Lane, POOLED_RESPONSES_MAX};
use tokio::sync::oneshot;

use crate::object::epoch::Moment;
use crate::object::freshness::{TableRoots, Vouchers};
use crate::object::identity::ObjectName;
use crate::object::mapping::{Mapping, StoreClass};
use crate::object::purge_log::{Heard, Purge};

pub use replica::{CopyCall, ReplicateCall};
pub(crate) use replica::{Permit, Validity};

/// One call between shards.
#[derive(Debug)]
pub enum Call {
    /// What a box holds between two uses.
    Empty,
    /// To the home: which version is current?
    Open(OpenCall),
    /// To a block's owner: bytes of it, please.
    Read(ReadCall),
    /// To a block's owner: these bytes will be wanted; begin to fetch them. An empty range withdraws that for the block.
    Prepare(BlockWant),
    /// To a block's owner: here come bytes of it from an origin answer that is already under way.
    Adopt(AdoptCall),
    /// To the home: may this shard serve the mapping by itself?
    Replicate(ReplicateCall),
    /// To a block's owner: bytes for a copy, if they are in memory.
    Copy(CopyCall),
    /// To the home: a write to these keys begins or ends.
    InvalidateKeys(KeysCall, Stage),
    /// To the home: a write to a key has happened, and here is what it has brought.
    Written(WrittenCall),
    /// To every shard: something that may concern this whole bucket begins or ends.
    InvalidateBucket(BucketCall, Stage),
    /// To every shard: this is to be forgotten.
    Purge(PurgeCall),
    /// To every shard: which of your sends keeps what others wait for, and stalls?
    Relieve(RelieveCall),
    /// To the home: the version that this mapping names has gone from the origin.
    Forget(Arc<Mapping>),
    /// To the home: the origin has refused this object to this identity.
    Refuse(NameCall, IdentityId),
    /// To every shard: what the watched catalogs vouch for now.
    Vouch(Vouchers),
    /// To every shard: what lies under these roots of tables, or was believed on a catalog's word, is to be asked for anew
    /// where nobody vouches for it.
    Unlisted(Arc<TableRoots>),
    /// To every shard: answered once its mappings and the blocks of this class are back from the cache device.
    Recovered(StoreClass),
    /// To the home: no table lists these files any more.
    Retire(RetireCall),
    /// To the home: which version is known, if any? The origin is not asked.
    Peek(Arc<ObjectName>, Option<Arc<Mapping>>),
    /// To an owner of blocks: what of this range do you hold?
    Resident(ResidentCall),
    /// To an owner of blocks: those of this version are to be evicted first.
    Demote(Arc<Mapping>),
    /// To the shard that lists a root: is it a table's? The reply follows once every shard knows.
    DecideRoot(NameCall),
    /// To every shard: `key` is the root of a table, or (where not `is_table`) of none, as far as was
    /// known after so many purges.
    NoteRoot(NameCall, bool, Heard),
    /// What another node has announced.
    Cluster(ClusterCall),
}

/// See [`Call::Cluster`].
#[derive(Debug)]
pub enum ClusterCall {
    /// To the homes of the scope's keys: another node may change them.
    Invalidate {
        /// The objects.
        scope: Arc<Scope>,
        /// Whether they are held until the write ends.
        change: WriteChange,
        /// For how long they are held in any case.
        hold: Option<Duration>,
    },
    /// To every shard: invalidations were missed, so each mapping must be revalidated before it is used.
    Unconfirm,
    /// To every shard: take nothing in this scope from peers.
    Fence(Purge),
    /// To every shard: undoes one `Fence`.
    LiftFence(Purge),
}

/// What an invalidation does to the open writes of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteChange {
    /// There is one more.
    Begins,
    /// There is one less.
    Ends,
    /// Nothing.
    None,
}

/// For which node an object is opened or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// This one.
    Local,
    /// A peer that asks this node as the owner.
    Peer,
    /// The same, and it has a reason to doubt the cached mapping.
    DoubtingPeer,
    /// A peer that gets only what is cached.
    Donee,
}

/// Where a run of missing bytes comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillSource {
    /// The cache device, as far as it has them when they are read.
    Disk,
    /// The origin. In a cluster, a fill that starts out this way asks peers first.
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
            | Call::Replicate(_)
            | Call::Copy(_)
            | Call::Written(_)
            | Call::InvalidateBucket(..)
            | Call::Relieve(_)
            | Call::Vouch(_)
            | Call::Peek(..)
            | Call::Resident(_)
            | Call::Demote(_)
            | Call::NoteRoot(..)
            | Call::Cluster(_) => Lane::Immediate,
        }
    }
}

/// Boxes of answered calls.
#[derive(Default)]
#[expect(clippy::vec_box, reason = "the boxes travel to other shards and back")]
pub struct CallPool(RefCell<Vec<Box<Call>>>);

impl CallPool {
    /// A used box, or a new one of what `make` gives.
    pub fn take(&self, make: impl FnOnce() -> Call) -> Box<Call> {
        self.0.borrow_mut().pop().unwrap_or_else(|| Box::new(make()))
    }

    /// Keeps a box for the next call.
    pub fn keep(&self, call: Box<Call>) {
        let mut pool = self.0.borrow_mut();
        if pool.len() < POOLED_RESPONSES_MAX {
            pool.push(call);
        }
    }
}

/// A bucket and a key, in strings that are used again.
#[derive(Debug, Default)]
pub struct NameCall {
    /// The bucket.
    pub bucket: String,
    /// The key; empty where the call concerns the bucket.
    pub key: String,
}

/// Keys of one bucket.
#[derive(Debug)]
pub struct KeysCall {
    /// The bucket.
    pub bucket: String,
    /// The keys, all at home on one shard.
    pub keys: Vec<String>,
    /// By which write.
    pub write: WriteId,
    /// The moment of the last of them, once the home knows.
    pub moment: Option<Moment>,
    /// Whether the write must not be relayed.
    pub is_refused: bool,
}

impl KeysCall {
    /// Of these keys, which have their home in common.
    pub fn new(bucket: &str, keys: Vec<String>, write: WriteId) -> KeysCall {
        KeysCall { bucket: bucket.to_owned(), keys, write, moment: None, is_refused: false }
    }
}

/// See [`Call::Retire`].
#[derive(Debug)]
pub struct RetireCall {
    /// The bucket.
    pub bucket: Box<str>,
    /// The keys, all at home on one shard.
    pub keys: Vec<Box<str>>,
    /// Whether they are to be forgotten where a table lists them, too.
    pub even_listed: bool,
}

/// A bucket as a whole.
#[derive(Debug)]
pub struct BucketCall {
    /// The bucket.
    pub bucket: String,
    /// By which write.
    pub write: WriteId,
    /// Whether the write must not be relayed.
    pub is_refused: bool,
}

impl BucketCall {
    /// Of this bucket.
    pub fn new(bucket: &str, write: WriteId) -> BucketCall {
        BucketCall { bucket: bucket.to_owned(), write, is_refused: false }
    }
}

/// See [`Call::Purge`].
#[derive(Debug)]
pub struct PurgeCall {
    /// What is to be forgotten.
    pub what: Purge,
    /// Whether it might be known again after the node was started anew.
    pub is_passing: bool,
}

/// See [`Call::Written`].
#[derive(Debug)]
pub struct WrittenCall {
    /// The object.
    pub name: NameCall,
    /// Which write it was.
    pub write: WriteId,
    /// What is known of it.
    pub stage: Stage,
    /// The home's moment when it had been told that the write begins.
    pub began: Moment,
    /// What the write has brought; taken by the home.
    pub brought: Option<Brought>,
    /// As whom the writer asks.
    pub signer: Signer,
}

/// See [`Call::Open`].
#[derive(Debug)]
pub struct OpenCall {
    /// The object.
    pub name: NameCall,
    /// What the client wants of it.
    pub want: OpenWant,
    /// As whom the client asks.
    pub signer: Signer,
    /// What the home found.
    pub answer: OpenAnswer,
}

/// What the client wants of an object.
#[derive(Clone, Copy, Debug)]
pub struct OpenWant {
    /// Its bytes, or its head alone.
    pub body: bool,
    /// Which bytes.
    pub range: RangeForm,
    /// Whether it asks for the whole object's checksums.
    pub checksums: bool,
    /// From where on the object is planning metadata, where the node itself asks and knows; see [`Mapping::tail_start`].
    pub tail_start: Option<u64>,
    /// Whether it is the node's own read, whose failures say nothing of how the origin serves clients.
    pub is_own: bool,
    /// For which node.
    pub requester: Requester,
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
    };
}

/// What the home found.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "the usual answer is the large one, and allocates nothing"
)]
pub enum OpenAnswer {
    /// Nothing yet.
    Pending,
    /// The current version, and the first wanted bytes where the home itself holds them.
    Found(Found),
    /// The origin's own answer to this request: pass it on as it is.
    PassOn(OriginAnswer),
    /// The request cannot be served from here: relay it as the client sent it.
    Relay,
    /// The origin gave no answer.
    Failed(OriginError),
}

/// The current version of an object.
#[derive(Debug)]
pub struct Found {
    /// What is known of it.
    pub mapping: Arc<Mapping>,
    /// The first wanted bytes; none where the home does not hold them.
    pub leases: Leases,
    /// Whether they came from the origin or a peer just now.
    pub waited: bool,
    /// Whether that was a peer's cache.
    pub is_from_peer: bool,
    /// Whether the shard that opened it has a replica, and all wanted bytes in its own store.
    pub is_replica: bool,
    /// How long a peer that asked may use the mapping.
    pub lifetime: Lifetime,
}

/// The [`BlockWant::uses`] of bytes that are to be pinned. It is more than warming ever counts, and a member of an earlier
/// release takes it for warming.
pub const PINNED_USES: u8 = 16;

/// Bytes of one block of one version.
#[derive(Clone, Debug)]
pub struct BlockWant {
    /// The version.
    pub mapping: Arc<Mapping>,
    /// Which block.
    pub index: u32,
    /// Which bytes, counted from the block's first.
    pub range: ByteRange,
    /// The store that they belong in.
    pub class: StoreClass,
    /// Whether a read of the node's own wants them.
    pub is_own: bool,
    /// For which node.
    pub requester: Requester,
    /// Zero, unless they are loaded for later readers and so protected from eviction: 1 if a client has written them,
    /// [`PINNED_USES`] for a pin, and otherwise the reads that the eviction policy is to count once they have been read.
    pub uses: u8,
    /// As whom the origin is asked for what of them is missing.
    pub signer: Signer,
}

/// See [`Call::Read`].
#[derive(Debug)]
pub struct ReadCall {
    /// The bytes that are wanted. Any beyond the block's end are fetched along with them, but not returned.
    pub want: BlockWant,
    /// Whether a small answer wants them.
    pub kind: ReadKind,
    /// Whether a fill that fails may have been begun before the origin recovered: one that others
    /// began does not speak for a reader who joined it.
    pub joined: bool,
    /// Whether the bytes were not at hand when they were asked for.
    pub waited: bool,
    /// Whether they then came from the cache device.
    pub is_from_disk: bool,
    /// Whether they then came from a peer's cache.
    pub is_from_peer: bool,
    /// What the owner found.
    pub answer: ReadAnswer,
}

/// What a block's owner found.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "the usual answer is the large one, and allocates nothing"
)]
pub enum ReadAnswer {
    /// Nothing yet.
    Pending,
    /// The first of the wanted bytes, at least one.
    Bytes(Leases),
    /// The origin no longer has this version.
    VersionGone,
    /// The origin responded with this error status.
    Refused(u16),
    /// The origin gave no bytes that could be kept; it may have an answer for the client.
    Failed,
    /// The origin gave no answer.
    Unavailable(OriginError),
    /// There was no memory for them for too long.
    Busy,
}

/// See [`Call::Relieve`].
#[derive(Debug)]
pub struct RelieveCall {
    /// What others wait for.
    pub scarce: Scarce,
    /// How long a send must have stalled to be closed; `None` only asks.
    pub cut_from: Option<Duration>,
    /// For how long the longest-stalled send that keeps it has stalled.
    pub longest: Duration,
}

/// See [`Call::Adopt`].
#[derive(Debug)]
pub struct AdoptCall {
    /// The bytes that will come: whole sectors of the block, or up to the object's end.
    pub want: BlockWant,
    /// Delivers the body when the earlier pieces have been read; taken if the bytes are wanted.
    pub turn: Option<oneshot::Receiver<BodyAt>>,
    /// Passes the body on to the next piece. `None` if the request has not been sent yet, and the owner may choose how many
    /// bytes it asks for.
    pub next: Option<oneshot::Sender<BodyAt>>,
    /// Who sends them.
    pub source: FillSource,
}

/// A response body that is passed from owner to owner.
#[derive(Debug)]
pub struct BodyAt {
    /// What is left of it.
    pub body: AnswerBody,
    /// The offset of its next byte in the object.
    pub offset: u64,
}

/// Something that connections keep from one another while they send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scarce {
    /// Leases on a shard's store.
    Leases {
        /// Whose.
        owner: ShardId,
        /// Which store.
        class: StoreClass,
    },
    /// Memory for bytes on their way, of the connection's own shard.
    Buffers,
}

/// The bytes of a write that the origin has confirmed, and what it calls the version that they are.
#[derive(Debug)]
pub struct Brought {
    /// The ETag that the origin's answer named.
    pub etag: Box<str>,
    /// The whole object; their room is free when nobody has any of them any more.
    pub bytes: Bytes,
}

/// What is known of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It is about to be relayed.
    Begins,
    /// Its answer has begun and will tell at its end what has become of it.
    GoesOn,
    /// It has happened, or never will.
    Settled,
    /// It may have happened, and may still happen.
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

/// One write through this node, from its first word to its last; not two of them are the same while
/// the node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WriteId(pub u64);
