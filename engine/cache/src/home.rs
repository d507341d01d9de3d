//! What an object's home shard does: resolves its current version, invalidates it, and journals both.

pub(crate) mod broadcast;
pub mod invalidate;
pub mod open;
pub mod persist;
pub mod purge;
pub(crate) mod remote;
pub mod replica;
pub(crate) mod residency;
pub mod written;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::HashMap;
use nilas_shards::Reactor;

use crate::object::epoch::WriteEpochs;
use crate::object::freshness::{FreshnessJudge, FreshnessRules};
use crate::object::hold::WriteHolds;
use crate::object::identity::ObjectName;
use crate::object::mapping::MappingTable;
use crate::object::permits::TablePermits;
use crate::object::purge_log::PurgeLog;
use crate::object::revocation::Watched;
use open::table::RootChecks;
use open::{Flight, SequentialReads};
use persist::Persist;
use replica::Replicas;
use written::WrittenTable;

/// A shard's state for the objects whose home it is.
pub struct HomeState {
    pub mappings: RefCell<MappingTable>,
    /// Origin requests for mappings, and the reads that wait for the responses.
    pub flights: RefCell<HashMap<Arc<ObjectName>, Rc<Flight>>>,
    /// The bodies of recent writes, while their headers are fetched from the origin.
    pub(crate) written: RefCell<WrittenTable>,
    /// Which objects are being read from front to back.
    pub(crate) sequential_reads: RefCell<SequentialReads>,
    pub(crate) epochs: Watched<WriteEpochs>,
    /// Writes whose outcome is unknown.
    pub(crate) holds: Watched<WriteHolds>,
    /// The journal of this state, if the shard has a cache device.
    pub persist: Option<Persist>,
    pub(crate) purges: Watched<PurgeLog>,
    /// Decides which objects are immutable.
    pub judge: Watched<FreshnessJudge>,
    /// `data/` folders that may belong to a table and have yet to be checked.
    pub(crate) root_checks: RootChecks,
    /// Replicas of other shards' hot mappings and blocks.
    pub(crate) replicas: Replicas,
}

pub struct HomeSetup {
    /// The shard's share of `cache.mapping_bytes`.
    pub mapping_bytes: u64,
    /// Reads within a second after which a request is replicated.
    pub hot_reads_min: u32,
    pub permits: Arc<TablePermits>,
}

impl HomeState {
    pub(crate) fn new(
        setup: HomeSetup,
        freshness: &FreshnessRules,
        reactor: &Reactor,
        has_disk: bool,
    ) -> HomeState {
        let persist = has_disk.then(|| Persist::new(reactor, setup.mapping_bytes));
        let table_bytes = persist::mapping_bytes(persist.as_ref(), setup.mapping_bytes);
        let replicas = Replicas::new(setup.hot_reads_min);
        HomeState {
            mappings: RefCell::new(MappingTable::new(table_bytes)),
            flights: RefCell::default(),
            written: RefCell::default(),
            sequential_reads: RefCell::default(),
            epochs: replicas.watch(WriteEpochs::default()),
            holds: replicas.watch(WriteHolds::default()),
            purges: replicas.watch(persist::purges(persist.as_ref())),
            persist,
            judge: replicas.watch(FreshnessJudge::new(freshness.clone())),
            root_checks: RootChecks::new(setup.permits),
            replicas,
        }
    }
}
