//! One shard of the node: its state as the home of objects, as the owner of blocks and as an S3 listener, and its
//! connections to the other shards and the origin. Only the shard's own thread changes any of it. The request handlers
//! (`connection`, `get`, `open`, `fill`, …) are functions over it.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ShardId;
use nilas_service::access::AccessView;
use nilas_shards::store::{ReadKind, Store};
use nilas_shards::{CALLS_IN_FLIGHT_MAX, Exchange, ExchangeSeat, Lane, LocalSemaphore, Reactor};

use crate::call::{BlockWant, Call, CallPool, ReadAnswer, ReadCall, Requester};
use crate::cluster::ShardCluster;
use crate::home::{HomeSetup, HomeState};
use crate::metrics::{ShardCounters, Tier};
use crate::mutation::Mutation;
use crate::object::epoch::Moment;
use crate::object::identity::{Geometry, HomeHash, NameRef};
use crate::object::mapping::StoreClass;
use crate::owner::OwnerState;
use crate::owner::disk::DiskTier;
use crate::s3::buffers::Buffers;
use crate::s3::state::S3State;
use crate::settings::NodeSettings;
use crate::source::{Origins, Sources};
use crate::telemetry::scan_feed::ScanFeed;

pub struct Shard {
    pub id: ShardId,
    pub reactor: Reactor,
    /// The other shards.
    pub(crate) exchange: Exchange<Call>,
    /// The sources from which misses are filled.
    pub(crate) sources: Sources,
    /// The last of the sources, which also takes the requests that are not misses.
    pub origin: Rc<Origins>,
    /// Its part of the cluster, if the node is a member of one.
    pub cluster: Option<Box<ShardCluster>>,
    /// The node's settings; the same on every shard.
    pub settings: Arc<NodeSettings>,
    /// How objects are divided into blocks and distributed over shards; the same on every shard.
    pub geometry: Geometry,
    pub counters: Rc<ShardCounters>,
    pub home: HomeState,
    pub owner: OwnerState,
    /// The identities that may send requests.
    pub(crate) access: Rc<AccessView>,
    /// Used boxes of [`Call::Open`], with their strings.
    pub(crate) open_calls: CallPool,
    /// Used boxes of [`Call::Read`], emptied.
    read_calls: CallPool,
    /// Calls that await their reply.
    pub calls_in_flight: Cell<usize>,
    /// Memory for bytes that are in no store.
    pub(crate) buffers: Buffers,
    /// Permits for large reads, by the shard that serves them.
    large_reads: Vec<LocalSemaphore>,
    pub s3: S3State,
}

/// What [`Shard::new`] makes a shard from.
pub struct ShardSetup {
    pub id: ShardId,
    pub reactor: Reactor,
    pub seat: ExchangeSeat<Call>,
    pub origins: Origins,
    /// `None` if prefetch is off.
    pub scans: Option<Arc<ScanFeed>>,
    pub cluster: Option<ShardCluster>,
    pub settings: Arc<NodeSettings>,
    pub geometry: Geometry,
    pub counters: Rc<ShardCounters>,
    pub home: HomeSetup,
    pub stores: Stores,
    pub disk: Option<DiskTier>,
    pub access: Rc<AccessView>,
    pub buffers: Buffers,
    pub s3: S3State,
}

/// The stores of one shard.
pub struct Stores {
    /// The data that query engines read for planning.
    pub metadata: Store,
    /// Everything else.
    pub data: Store,
}

impl Stores {
    /// The store of a class.
    pub fn of(&mut self, class: StoreClass) -> &mut Store {
        match class {
            StoreClass::Metadata => &mut self.metadata,
            StoreClass::Data => &mut self.data,
        }
    }
}

impl StoreClass {
    /// The tier that a store's hits are counted under.
    pub fn tier(self) -> Tier {
        match self {
            StoreClass::Metadata => Tier::Metadata,
            StoreClass::Data => Tier::Data,
        }
    }
}

/// A guard that counts a call until its reply arrives.
struct CallInFlight<'a>(&'a Shard);

impl CallInFlight<'_> {
    fn new(shard: &Shard) -> CallInFlight<'_> {
        shard.calls_in_flight.set(shard.calls_in_flight.get() + 1);
        CallInFlight(shard)
    }
}

impl Drop for CallInFlight<'_> {
    fn drop(&mut self) {
        self.0.calls_in_flight.set(self.0.calls_in_flight.get() - 1);
    }
}

/// The reads for large responses that one shard has in flight to another. The limit is half of the calls, so that reads
/// which queue for memory leave capacity for all other requests.
const LARGE_READS_MAX: usize = CALLS_IN_FLIGHT_MAX / 2;

impl Shard {
    /// Makes a shard with an empty cache. It runs no task before [`crate::tasks::start`].
    pub fn new(setup: ShardSetup) -> Shard {
        let ShardSetup { reactor, settings, geometry, .. } = setup;
        let origin = Rc::new(setup.origins);
        let mut sources = Sources::of_origin(Rc::clone(&origin));
        if let Some(scans) = setup.scans {
            sources = sources.with_prefetch(scans);
        }
        let home = HomeState::new(setup.home, &settings.freshness, &reactor, setup.disk.is_some());
        if setup.cluster.is_some() {
            // Other nodes may have written while this one was stopped.
            home.epochs.borrow_mut().unconfirm_all();
        }
        Shard {
            id: setup.id,
            exchange: setup.seat.sit(&reactor),
            reactor,
            sources,
            origin,
            cluster: setup.cluster.map(Box::new),
            settings,
            geometry,
            counters: setup.counters,
            home,
            owner: OwnerState::new(setup.stores, setup.disk),
            access: setup.access,
            open_calls: CallPool::default(),
            read_calls: CallPool::default(),
            calls_in_flight: Cell::new(0),
            buffers: setup.buffers,
            large_reads: (0..geometry.shards)
                .map(|_| LocalSemaphore::new(LARGE_READS_MAX))
                .collect(),
            s3: setup.s3,
        }
    }

    /// Reads bytes from a block's owner. Clients' large reads first queue for a permit; see `LARGE_READS_MAX`.
    pub async fn read(&self, owner: ShardId, want: BlockWant, kind: ReadKind) -> ReadCall {
        let _place = match kind {
            ReadKind::Large if !want.is_own && want.requester == Requester::Local => {
                Some(self.large_reads[owner.index()].acquire().await)
            }
            ReadKind::Small | ReadKind::Large => None,
        };
        let mut call = self.read_calls.take(|| Call::Empty);
        let answer = ReadAnswer::Pending;
        *call = Call::Read(ReadCall {
            want,
            kind,
            joined: true,
            waited: false,
            is_from_disk: false,
            is_from_peer: false,
            answer,
        });
        let mut call = self.call(owner, call).await;
        let Call::Read(read) = std::mem::replace(&mut *call, Call::Empty) else {
            unreachable!("a call comes back as the kind it was");
        };
        self.read_calls.keep(call);
        read
    }

    /// The current moment of a key. An origin response is stale if its request was sent in a different moment.
    pub fn moment(&self, name: NameRef<'_>, hash: HomeHash) -> Moment {
        let era = self.home.purges.borrow().era(name, hash);
        self.home.epochs.borrow().moment(hash, name.bucket, era, self.is_held(name, hash))
    }

    /// Whether another node is writing a key, or the outcome of a write to it is unknown. A reader may then only be
    /// served from an origin request that was sent after its own request arrived.
    pub fn is_held(&self, name: NameRef<'_>, hash: HomeHash) -> bool {
        let holds = self.home.holds.borrow();
        !holds.is_empty() && holds.is_held(hash, name.bucket, self.reactor.clock().now())
    }

    /// From now on, revalidates mutable objects under these buckets and prefixes for every read. An empty bucket is any.
    pub fn set_strict_prefixes(&self, prefixes: Vec<(String, String)>) {
        if self.home.judge.borrow_mut().set_strict_prefixes(prefixes) && self.cluster.is_some() {
            self.unconfirm_all();
        }
    }

    /// Stops trusting all mappings, and the origin requests in flight, because writes may have gone unnoticed.
    pub(crate) fn unconfirm_all(&self) {
        self.home.epochs.borrow_mut().unconfirm_all();
        self.home.flights.borrow_mut().clear();
    }

    /// Takes memory for a replica from the budget for mappings, unless replicas have their share.
    pub(crate) fn reserve_for_replica(&self, bytes: u64) -> bool {
        let mut mappings = self.home.mappings.borrow_mut();
        let is_reserved = mappings.reserve_replica(bytes);
        self.counters.evicted(Tier::Mapping, mappings.take_evicted());
        is_reserved
    }

    /// Runs a task that a call's handler may wait for. It may only make calls on [`Lane::Immediate`].
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        if Mutation::ListingHoldsCalls.is_planted() {
            // As a trait object, so that this branch does not compile a second task for each future.
            return self.spawn_caller(Box::pin(task) as Pin<Box<dyn Future<Output = ()>>>);
        }
        self.reactor.spawn(self.exchange.handler_task(task));
    }

    /// Runs a task that may call on any lane: a connection, or the consumer of a bounded queue. No handler may wait for
    /// it, and whoever starts such tasks must bound their number.
    pub fn spawn_caller(&self, task: impl Future<Output = ()> + 'static) {
        self.reactor.spawn(task);
    }

    /// Sends a call to a shard and waits for the reply.
    pub fn call(&self, to: ShardId, call: Box<Call>) -> impl Future<Output = Box<Call>> {
        self.call_on(call.lane(), to, call)
    }

    /// Like [`Shard::call`], for a caller that knows better than [`Call::lane`] what the handler may wait for.
    pub(crate) async fn call_on(&self, lane: Lane, to: ShardId, call: Box<Call>) -> Box<Call> {
        self.counters.exchange_call();
        let _counted = CallInFlight::new(self);
        let lane = if Mutation::ListingHoldsCalls.is_planted() { Lane::Client } else { lane };
        self.exchange.call(lane, to, call).await
    }

    /// Sends a call to every shard in turn, including this one, and waits for each reply.
    pub async fn call_all(&self, make: impl Fn() -> Call) {
        self.call_all_then(make, |_| ()).await;
    }

    /// Like [`Shard::call_all`], and passes each reply to a closure.
    pub(crate) async fn call_all_then(&self, make: impl Fn() -> Call, mut look: impl FnMut(&Call)) {
        for shard in 0..self.geometry.shards {
            look(&*self.call(ShardId(shard), Box::new(make())).await);
        }
    }

    /// A request ID that is unique on this node. It combines the shard's ID with a sequence number.
    pub fn next_request_id(&self) -> u64 {
        let number = self.s3.requests_begun.get() + 1;
        self.s3.requests_begun.set(number);
        (u64::from(self.id.0) << 48) ^ number
    }
}
