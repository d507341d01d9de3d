//! Internal reads: the control runtime names an object and a range, and a shard reads it as it would for a client,
//! through the same mapping, blocks and fills. The data is then cached for later readers. This module does not decide
//! what is worth reading. A read that finds the queue full is rejected, so that it delays no client's GET.

mod owner_node;
mod serve;

use std::rc::Rc;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use nilas_base::ByteRange;
use nilas_net::range::{RangeForm, Resolved, SingleRange};
use nilas_origin::Signer;
use tokio::sync::{mpsc, oneshot};

use crate::call::{Call, Found, OpenAnswer, OpenWant, ReadAnswer, ReadCall, Requester};
use crate::home::open;
use crate::home::residency;
use crate::metrics::Tier;
use crate::object::identity::{Geometry, NameRef, ObjectName};
use crate::object::mapping::Mapping;
use crate::owner::fill;
use crate::shard::Shard;
use crate::shares::regroup;

pub use serve::serve;

/// The capacity of one shard's queue. Further reads are rejected.
pub(crate) const INNER_READS_WAITING_MAX: usize = 256;
/// The maximum number of bytes that one read returns.
pub const INNER_READ_BYTES_MAX: u64 = 64 << 20;
/// The attempts of a read whose version keeps disappearing from the origin.
const RESTARTS_MAX: usize = 3;

#[derive(Clone, Debug)]
pub struct ReadRequest {
    pub bucket: String,
    /// The key, without percent-encoding.
    pub key: String,
    pub range: RangeForm,
    /// The offset at which the object's planning metadata starts; `None` classifies the object by its name.
    pub tail_start: Option<u64>,
    /// Whether to return the bytes, or only to cache them.
    pub gives_bytes: bool,
}

impl ReadRequest {
    /// The requested range, if it does not depend on the object's length.
    fn slice(&self) -> Option<ByteRange> {
        let RangeForm::Single(SingleRange::FromTo { first, last }) = self.range else {
            return None;
        };
        (first <= last).then(|| ByteRange::new(first, last.saturating_add(1)))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadResponse {
    /// The data; empty unless the request set `gives_bytes`.
    pub bytes: Bytes,
    /// The number of bytes read.
    pub read_bytes: u64,
    /// The whole object's length.
    pub object_bytes: u64,
    /// Whether the read had to wait for data that was not cached.
    pub waited: bool,
}

impl ReadResponse {
    /// The bytes that count as fetched from the origin: all of them if the read waited.
    pub fn origin_bytes(&self) -> u64 {
        if self.waited { self.read_bytes } else { 0 }
    }
}

/// Where the parts of an object are cached. The ranges of each list are disjoint, and in no order.
#[derive(Clone, Debug, Default)]
pub struct ResidentRanges {
    /// In this node's memory.
    pub in_memory: Vec<ByteRange>,
    /// In its memory or on its devices.
    pub on_this_node: Vec<ByteRange>,
    /// On the other member that owns the key. If that member responds, this node's own copies are left out.
    pub on_owner: Vec<ByteRange>,
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The origin responded with this status instead of the data.
    #[error("the origin responded with status {0}")]
    Status(u16),
    /// The origin's response cannot be cached.
    #[error("the origin's response does not identify the object's version, so it cannot be cached")]
    Unproven,
    /// The origin did not respond.
    #[error("{0}")]
    Unavailable(String),
    /// The node is overloaded.
    #[error("the node is overloaded: its memory or its read queue is full")]
    Busy,
    /// More than [`INNER_READ_BYTES_MAX`].
    #[error("a read of {0} bytes exceeds the limit of {INNER_READ_BYTES_MAX} bytes")]
    TooLarge(u64),
    /// The shards have stopped.
    #[error("the node is stopping")]
    Stopping,
}

type ReadResult = Result<ReadResponse, ReadError>;

#[derive(Debug)]
enum Order {
    /// A read, with its [`crate::call::BlockWant::uses`].
    Read(ReadRequest, u8, oneshot::Sender<ReadResult>),
    LoadInOtherZones(Arc<ObjectName>, ByteRange, u8, oneshot::Sender<Result<u64, ReadError>>),
    Resident(Arc<ObjectName>, ByteRange, oneshot::Sender<Vec<ByteRange>>),
    ResidentByTier(Arc<ObjectName>, ByteRange, oneshot::Sender<ResidentRanges>),
    Holds(Arc<ObjectName>, RangeForm, oneshot::Sender<bool>),
    /// For the shard with this index.
    MetadataEvictions(usize, oneshot::Sender<u64>),
    Demote(Arc<ObjectName>, oneshot::Sender<()>),
    Unpin(Arc<ObjectName>, oneshot::Sender<()>),
    Forget(Arc<ObjectName>, oneshot::Sender<()>),
}

impl Order {
    /// The shard that owns the request's first block, and so does most of its work.
    fn shard(&self, geometry: &Geometry) -> usize {
        let (name, range) = match self {
            Order::Read(what, ..) => {
                (NameRef { bucket: &what.bucket, key: &what.key }, what.slice())
            }
            Order::LoadInOtherZones(name, range, ..)
            | Order::Resident(name, range, _)
            | Order::ResidentByTier(name, range, _) => (ObjectName::as_ref(name), Some(*range)),
            Order::Holds(name, ..)
            | Order::Demote(name, _)
            | Order::Unpin(name, _)
            | Order::Forget(name, _) => (ObjectName::as_ref(name), None),
            Order::MetadataEvictions(shard, _) => return *shard,
        };
        // A damaged manifest can name any offset.
        let index = range.and_then(|it| u32::try_from(it.start / geometry.block_bytes).ok());
        geometry.owner(geometry.home_hash(name), index.unwrap_or(0)).index()
    }
}

/// Submits internal reads; clones reach the same node.
#[derive(Clone, Debug)]
pub struct ReadPort {
    queues: Arc<[mpsc::Sender<Order>]>,
    /// Chooses among the queues, if each shard has one.
    geometry: Option<Geometry>,
}

/// The shards' side of a [`ReadPort`].
#[derive(Debug)]
pub struct ReadQueue {
    orders: mpsc::Receiver<Order>,
    startup: Arc<serve::Startup>,
}

impl ReadPort {
    /// A port and the queue behind it.
    pub fn pair() -> (ReadPort, ReadQueue) {
        let (sender, orders) = mpsc::channel(INNER_READS_WAITING_MAX);
        let port = ReadPort { queues: Arc::new([sender]), geometry: None };
        (port, ReadQueue { orders, startup: Arc::default() })
    }

    /// A port and a queue for each shard, in the order of the shards.
    pub fn sharded(geometry: Geometry) -> (ReadPort, Vec<ReadQueue>) {
        let startup = Arc::default();
        let (mut senders, mut queues) = (Vec::new(), Vec::new());
        for _ in 0..geometry.shards {
            let (sender, orders) = mpsc::channel(INNER_READS_WAITING_MAX);
            senders.push(sender);
            queues.push(ReadQueue { orders, startup: Arc::clone(&startup) });
        }
        (ReadPort { queues: senders.into(), geometry: Some(geometry) }, queues)
    }

    /// Reads a range. If the future is dropped, the read still completes and its data is cached.
    pub async fn read(&self, what: ReadRequest) -> ReadResult {
        self.preload(what, 0).await
    }

    /// Like [`ReadPort::read`], for bytes that are known to be needed: nothing beyond their sectors is fetched, and
    /// both tiers protect them from eviction; see [`crate::call::BlockWant::uses`].
    pub async fn preload(&self, what: ReadRequest, uses: u8) -> ReadResult {
        self.send_request(|reply| Order::Read(what, uses, reply)).await?
    }

    /// Preloads a range in the cluster's other zones, and returns the bytes that they fetched from the origin.
    pub async fn preload_other_zones(
        &self,
        (bucket, key): (&str, &str),
        range: ByteRange,
        uses: u8,
    ) -> Result<u64, ReadError> {
        let name = NameRef { bucket, key }.to_name();
        self.send_request(|reply| Order::LoadInOtherZones(name, range, uses, reply)).await?
    }

    /// The parts of a range of an object that the node holds.
    pub async fn resident(
        &self,
        (bucket, key): (&str, &str),
        range: ByteRange,
    ) -> Result<Vec<ByteRange>, ReadError> {
        self.send_request(|reply| Order::Resident(NameRef { bucket, key }.to_name(), range, reply))
            .await
    }

    /// Like [`ReadPort::resident`], by tier.
    pub async fn resident_by_tier(
        &self,
        (bucket, key): (&str, &str),
        range: ByteRange,
    ) -> Result<ResidentRanges, ReadError> {
        let name = NameRef { bucket, key }.to_name();
        self.send_request(|reply| Order::ResidentByTier(name, range, reply)).await
    }

    /// Whether this node, and not another member, holds all of a range of an object.
    pub async fn holds(
        &self,
        (bucket, key): (&str, &str),
        range: RangeForm,
    ) -> Result<bool, ReadError> {
        self.send_request(|reply| Order::Holds(NameRef { bucket, key }.to_name(), range, reply))
            .await
    }

    /// A count that grows whenever a tier evicts table metadata or a mapping.
    pub async fn metadata_evictions(&self) -> Result<u64, ReadError> {
        let mut count = 0;
        for shard in 0..self.queues.len() {
            count += self.send_request(|reply| Order::MetadataEvictions(shard, reply)).await?;
        }
        Ok(count)
    }

    /// Makes an object's bytes the first to be evicted, unless they are read again.
    pub async fn demote(&self, (bucket, key): (&str, &str)) -> Result<(), ReadError> {
        self.send_request(|reply| Order::Demote(NameRef { bucket, key }.to_name(), reply)).await
    }

    /// Unpins an object's bytes on this node.
    pub async fn unpin(&self, (bucket, key): (&str, &str)) -> Result<(), ReadError> {
        self.send_request(|reply| Order::Unpin(NameRef { bucket, key }.to_name(), reply)).await
    }

    /// Drops an object's mapping. Its blocks are found again if the origin still has that version.
    pub async fn forget(&self, (bucket, key): (&str, &str)) -> Result<(), ReadError> {
        self.send_request(|reply| Order::Forget(NameRef { bucket, key }.to_name(), reply)).await
    }

    async fn send_request<T>(
        &self,
        order: impl FnOnce(oneshot::Sender<T>) -> Order,
    ) -> Result<T, ReadError> {
        let (reply, answer) = oneshot::channel();
        let order = order(reply);
        let shard = self.geometry.as_ref().map_or(0, |geometry| order.shard(geometry));
        self.queues[shard].try_send(order).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadError::Busy,
            mpsc::error::TrySendError::Closed(_) => ReadError::Stopping,
        })?;
        answer.await.map_err(|_| ReadError::Stopping)
    }
}

/// Runs one request. It takes effect even if the caller has stopped waiting.
async fn execute(shard: &Rc<Shard>, order: Order) {
    match order {
        Order::Read(what, uses, reply) => {
            let answer = match owner_node::load(shard, &what, uses).await {
                Some(answer) => answer,
                None => read(shard, &what, uses, Requester::Local).await,
            };
            drop(reply.send(answer));
        }
        Order::LoadInOtherZones(name, range, uses, reply) => {
            let name = name.as_ref().as_ref();
            drop(reply.send(owner_node::load_in_other_zones(shard, name, range, uses).await));
        }
        Order::Resident(name, range, reply) => {
            let ranges = match owner_node::resident(shard, &name, range).await {
                Some(ranges) => ranges,
                None => residency::resident(shard, name, range).await,
            };
            drop(reply.send(ranges));
        }
        Order::ResidentByTier(name, range, reply) => {
            let mut held = ResidentRanges::default();
            match owner_node::resident(shard, &name, range).await {
                Some(ranges) => held.on_owner = ranges,
                None => {
                    [held.in_memory, held.on_this_node] =
                        residency::resident_by_tier(shard, name, range).await
                }
            }
            drop(reply.send(held));
        }
        Order::Holds(name, range, reply) => {
            let _ = reply.send(residency::holds(shard, name, range).await);
        }
        Order::MetadataEvictions(_, reply) => {
            let evictions = &shard.counters.cells().evictions;
            let in_memory = [Tier::Metadata, Tier::Mapping].map(|it| evictions[it.index()].get());
            let areas = shard.owner.disk.iter().flat_map(|disk| disk.metadata.iter());
            let on_device = areas.map(|area| area.usage().counts.evicted);
            let _ = reply.send(on_device.chain(in_memory).sum());
        }
        Order::Forget(name, reply) => {
            residency::forget(shard, name).await;
            let _ = reply.send(());
        }
        Order::Unpin(name, reply) => {
            regroup::unpin(shard, name).await;
            let _ = reply.send(());
        }
        Order::Demote(name, reply) => {
            residency::demote(shard, name).await;
            let _ = reply.send(());
        }
    }
}

/// Reads through this node's cache.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    what: &ReadRequest,
    uses: u8,
    requester: Requester,
) -> ReadResult {
    let name = NameRef { bucket: &what.bucket, key: &what.key };
    // A preload does not pass its range to the home, which would fetch those bytes and more, as it does for a client.
    let body = uses == 0;
    let want = OpenWant {
        body,
        range: if body { what.range } else { RangeForm::Absent },
        checksums: false,
        tail_start: what.tail_start,
        is_own: true,
        requester,
        pinned: None,
    };
    let reader = Reader { uses, requester, is_own: true, signer: &Signer::Node };
    for _ in 0..RESTARTS_MAX {
        let Found { mapping, leases, waited, .. } = open_own(shard, name, want).await?;
        drop(leases);
        if let Some(answer) = read_found(shard, what, reader, mapping).await {
            return answer.map(|it| ReadResponse { waited: it.waited || waited, ..it });
        }
    }
    Err(ReadError::Unproven)
}

/// The current version of an object, for [`read_version`]. Both need a task of [`Shard::spawn_caller`].
pub async fn find_version(
    shard: &Rc<Shard>,
    bucket: &str,
    key: &str,
) -> Result<Arc<Mapping>, ReadError> {
    let want = OpenWant { is_own: true, ..OpenWant::HEAD };
    Ok(open_own(shard, NameRef { bucket, key }, want).await?.mapping)
}

/// Reads a range of a version as a client would, but without revalidating it;
/// `None` if bytes are missing and the origin no longer has it.
pub async fn read_version(
    shard: &Rc<Shard>,
    mapping: Arc<Mapping>,
    range: ByteRange,
) -> Option<Result<Bytes, ReadError>> {
    read_range(shard, mapping, range, &Signer::Node, false).await
}

/// Like [`read_version`], with any identity, and as an internal read if `is_own`.
pub(crate) async fn read_range(
    shard: &Rc<Shard>,
    mapping: Arc<Mapping>,
    range: ByteRange,
    signer: &Signer,
    is_own: bool,
) -> Option<Result<Bytes, ReadError>> {
    if range.is_empty() {
        return Some(Ok(Bytes::new()));
    }
    let range = RangeForm::Single(SingleRange::FromTo { first: range.start, last: range.end - 1 });
    let (bucket, key) = (String::new(), String::new());
    let what = ReadRequest { bucket, key, range, tail_start: None, gives_bytes: true };
    let reader = Reader { uses: 0, requester: Requester::Local, is_own, signer };
    Some(read_found(shard, &what, reader, mapping).await?.map(|it| it.bytes))
}

async fn open_own(
    shard: &Rc<Shard>,
    name: NameRef<'_>,
    want: OpenWant,
) -> Result<Found, ReadError> {
    match open::open(shard, name, want, &Signer::Node).await {
        OpenAnswer::Found(found) => Ok(found),
        OpenAnswer::PassOn(answer) => Err(ReadError::Status(answer.status)),
        OpenAnswer::Failed(error) => Err(ReadError::Unavailable(error.to_string())),
        OpenAnswer::Relay | OpenAnswer::Pending => Err(ReadError::Unproven),
    }
}

/// For whom a version is read; see [`crate::call::BlockWant`].
#[derive(Clone, Copy)]
struct Reader<'a> {
    signer: &'a Signer,
    uses: u8,
    requester: Requester,
    is_own: bool,
}

/// Reads the version of `mapping`, which also names the object; `None` if the origin no longer has that version.
async fn read_found(
    shard: &Rc<Shard>,
    what: &ReadRequest,
    Reader { signer, uses, requester, is_own }: Reader<'_>,
    mapping: Arc<Mapping>,
) -> Option<ReadResult> {
    let mut waited = false;
    let mut rest = match what.range.resolve(mapping.length) {
        Resolved::Whole => ByteRange::new(0, mapping.length),
        Resolved::Slice(slice) => slice,
        Resolved::Unsatisfiable | Resolved::Relay => return Some(Err(ReadError::Status(416))),
    };
    let read_bytes = rest.len();
    if what.gives_bytes && read_bytes > INNER_READ_BYTES_MAX {
        return Some(Err(ReadError::TooLarge(read_bytes)));
    }
    let mut bytes = BytesMut::new();
    while !rest.is_empty() {
        let mut want = fill::block_want(shard, &mapping, signer, rest)?;
        (want.is_own, want.uses, want.requester) = (is_own, uses, requester);
        let owner = shard.geometry.owner(mapping.home_hash, want.index);
        let kind = fill::read_kind(rest);
        let is_here = !is_own && owner == shard.id;
        let answer = match is_here.then(|| fill::read_now(shard, &want, kind)).flatten() {
            Some(leases) => ReadAnswer::Bytes(leases),
            None => {
                let ReadCall { answer, waited: has_waited, .. } =
                    shard.read(owner, want, kind).await;
                waited |= has_waited;
                answer
            }
        };
        match answer {
            ReadAnswer::Bytes(leases) => {
                for lease in &leases {
                    rest.start += lease.len() as u64;
                    if what.gives_bytes {
                        bytes.extend_from_slice(lease);
                    }
                }
            }
            ReadAnswer::VersionGone => {
                let home = shard.geometry.home(mapping.home_hash);
                shard.call(home, Box::new(Call::Forget(Arc::clone(&mapping)))).await;
                return None;
            }
            ReadAnswer::Unavailable(error) => {
                return Some(Err(ReadError::Unavailable(error.to_string())));
            }
            ReadAnswer::Busy => return Some(Err(ReadError::Busy)),
            ReadAnswer::Refused(status) => return Some(Err(ReadError::Status(status))),
            ReadAnswer::Failed | ReadAnswer::Pending => return Some(Err(ReadError::Unproven)),
        }
    }
    let object_bytes = mapping.length;
    Some(Ok(ReadResponse { bytes: bytes.freeze(), read_bytes, object_bytes, waited }))
}
