//! The store files of a run's machines: formatting, power cuts, failing disks and `damage`, and the count of losses.
//! Stores are far smaller than a server's, so their rings wrap and some of them fill up.

mod absence;
mod damage;
mod stop;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;

use nilas_base::Rng;
use nilas_ec::StoreId;
use nilas_ec::store::Superblock;
use nilas_origin::OriginQueue;
use nilas_shards::{DiskCondition, File, SimulatedWorld};
use nilas_wal::StreamSettings;
use nilas_write_back::{Status, WriteBack};

use super::origin::Origin;
use super::{FleetCount, Model};
use crate::cluster::Backend;
use crate::cluster::node::{End, Process};
use crate::cluster::timeline::ProcessId;
use crate::node::NodeShape;
use crate::scenario::pick;
use absence::Absence;
pub(crate) use damage::Damage;
pub(crate) use stop::{STOP_TIMEOUT, StopPlan};

const BATCH_BYTES: u64 = 32 << 10;
/// The length of a lane's ring in batches, with room for a whole run and without.
const ROOMY_RING_BATCHES: u64 = 48;
const TIGHT_RING_BATCHES: u64 = 8;
/// The same in a small zone. A tight ring refuses fragments long before it reports that it is full, unlike a real one.
const SMALL_ZONE_RING_BATCHES: u64 = 20;
/// What an empty store still holds: the layout's revision and a header for each replica.
const EMPTY_BYTES_MAX: u64 = 1024;

struct Store {
    file: File,
    superblock: Superblock,
    is_failing: bool,
    is_damaged: bool,
    was_opened: bool,
    /// Of the process that has it open.
    node: Option<WriteBack>,
    stop_plan: Option<StopPlan>,
    is_erased_at_exit: bool,
}

/// The stores by machine, and the origin.
pub(crate) struct Stores {
    pub model: Rc<Model>,
    /// The machine that starts without write-back.
    pub unconfigured: Cell<Option<usize>>,
    origin: Rc<Origin>,
    stores: RefCell<Vec<Store>>,
    /// Those that were lost or damaged since the redundancy was last complete.
    lost: RefCell<Vec<StoreId>>,
    absences: RefCell<BTreeMap<StoreId, Absence>>,
    rng: RefCell<Rng>,
}

impl Backend for Stores {
    fn serve(self: Rc<Self>, process: ProcessId, queue: OriginQueue) {
        self.model.scene.reactor.spawn(Rc::clone(&self.origin).serve(process, queue));
    }

    fn open_store(&self, machine: usize, shape: &mut NodeShape) -> Option<WriteBack> {
        if self.unconfigured.get() == Some(machine) {
            return None;
        }
        let (store, mut rng) = (&mut self.stores.borrow_mut()[machine], self.rng.borrow_mut());
        // A cache device is laid out for one number of shards.
        if shape.device.is_none() {
            shape.shards = pick(&mut rng, &[1, 1, 2, 3]) as u16;
        }
        let (settings, file) = (self.model.scenario.settings(), store.file.clone());
        let node = WriteBack::new(settings, file, store.superblock, shape.shards, rng.next_u64());
        let (id, shards) = (store.superblock.store, shape.shards);
        self.model.scene.note(|| format!("node-{machine} has store {id} and {shards} shards"));
        store.was_opened = true;
        Some(store.node.insert(node).clone())
    }

    fn block_settings(&self) -> Option<nilas_block::Settings> {
        self.model.scenario.block.clone()
    }

    fn wal_entry(&self) -> Option<StreamSettings> {
        self.model.scenario.wal.map(super::wal::entry)
    }

    fn stop_store(self: Rc<Self>, process: Rc<Process>) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(self.stop(process))
    }

    /// What a failed sync left in the disk's cache is lost at once, and not at some later time beyond the tolerance.
    fn close_store(&self, world: &SimulatedWorld, machine: usize, end: End) {
        let mut stores = self.stores.borrow_mut();
        let store = &mut stores[machine];
        store.stop_plan = None;
        store.node.take().inspect(|node| self.model.coverage.borrow_mut().add_node(node));
        if end == End::PowerCut || store.is_failing {
            world.crash_disk(&store.file);
        }
        if store.is_erased_at_exit {
            drop(stores);
            self.model.count_fleet(FleetCount::ErasingStops);
            self.wipe(world, machine);
        }
    }
}

impl Stores {
    pub(crate) fn new(world: &SimulatedWorld, model: &Rc<Model>, rng: &mut Rng) -> Stores {
        let stores =
            (0..model.scene.scenario.nodes).map(|it| format(world, model, it, rng)).collect();
        let mut fork = || RefCell::new(Rng::from_seed(rng.next_u64()));
        Stores {
            model: Rc::clone(model),
            unconfigured: Cell::new(None),
            origin: Rc::new(Origin { model: Rc::clone(model), rng: fork() }),
            stores: RefCell::new(stores),
            lost: RefCell::default(),
            absences: RefCell::default(),
            rng: fork(),
        }
    }

    /// Gives a stopped machine a new store.
    pub(crate) fn wipe(&self, world: &SimulatedWorld, machine: usize) {
        self.model.scene.note(|| format!("node-{machine} is wiped"));
        self.note_absence(self.id(machine));
        self.stores.borrow_mut()[machine] =
            format(world, &self.model, machine, &mut self.rng.borrow_mut());
    }

    /// Fails all syncs from now on, or else all writes for lack of space.
    pub(crate) fn fail(&self, world: &SimulatedWorld, machine: usize, fails_syncs: bool) {
        self.model.scene.note(|| format!("the disk of node-{machine} fails"));
        let store = &mut self.stores.borrow_mut()[machine];
        let condition = DiskCondition {
            sync_error_one_in: fails_syncs.then_some(1),
            no_space_one_in: (!fails_syncs).then_some(1),
            ..self.model.scenario.disk
        };
        world.set_disk(&store.file, condition);
        store.is_failing = true;
    }

    pub(crate) fn repair(&self, world: &SimulatedWorld, machine: usize) {
        let store = &mut self.stores.borrow_mut()[machine];
        world.set_disk(&store.file, self.model.scenario.disk);
        store.is_failing = false;
    }

    pub(crate) fn is_failing(&self, machine: usize) -> bool {
        self.stores.borrow()[machine].is_failing
    }

    pub(crate) fn id(&self, machine: usize) -> StoreId {
        self.stores.borrow()[machine].superblock.store
    }

    /// Damages a machine's store. Returns in how many places.
    pub(crate) fn damage(&self, world: &SimulatedWorld, machine: usize, damage: Damage) -> usize {
        let store = &mut self.stores.borrow_mut()[machine];
        let places = damage.apply(world, &store.file, store.superblock, &mut self.rng.borrow_mut());
        self.model.scene.note(|| format!("node-{machine} is damaged: {damage:?} at {places:?}"));
        store.is_damaged |= !places.is_empty();
        places.len()
    }

    /// Whether a store may have lost data that its node does not know of. Only replacing it rules that out.
    pub(crate) fn has_hidden_loss(&self) -> bool {
        self.stores.borrow().iter().any(|store| store.is_failing || store.is_damaged)
    }

    /// How many stores were lost or damaged since [`Stores::forget_losses`].
    pub(crate) fn losses(&self) -> usize {
        self.lost.borrow().len()
    }

    /// Counts a machine's store as lost. Returns false if the promise does not cover that, or the store is unused.
    pub(crate) fn count_loss(&self, machine: usize) -> bool {
        if self.lost.borrow().contains(&self.id(machine)) {
            return true;
        }
        if self.losses() >= self.model.scenario.losses_max()
            || !self.stores.borrow()[machine].was_opened
        {
            return false;
        }
        self.add_loss(machine);
        true
    }

    /// Counts a machine's store as lost, even beyond the tolerance.
    pub(crate) fn add_loss(&self, machine: usize) {
        let id = self.id(machine);
        self.lost.borrow_mut().push(id);
        self.model.history.borrow_mut().short_terms.note_loss(id, self.model.scene.now());
    }

    /// Called when the redundancy is complete again.
    pub(crate) fn forget_losses(&self) {
        self.model.scene.note(|| "the redundancy is complete again".to_owned());
        self.lost.borrow_mut().clear();
    }

    /// Whether a status knows every open store, and shows nothing to repair.
    pub(crate) fn is_healthy(&self, status: &Status) -> bool {
        let is_known = |store: &Store| {
            let id = Some(store.superblock.store.to_string());
            status.stores.iter().any(|it| it.store == id && it.state == "ok")
        };
        status.problem.is_none()
            && status.unavailable_partitions.is_empty()
            && status.degraded_partitions.is_empty()
            && status.logs.iter().all(|log| log.state == "ok")
            && status.backlog.degraded_blobs == 0
            && self.stores.borrow().iter().filter(|store| store.node.is_some()).all(is_known)
    }
}

fn format(world: &SimulatedWorld, model: &Model, machine: usize, rng: &mut Rng) -> Store {
    let (lanes, batches) = match model.scenario.has_room {
        // With more lanes, an owner would relay writes for lack of room in its log before any store is full.
        _ if model.scenario.has_small_zones => {
            let is_in_first_zone = machine.is_multiple_of(model.scene.scenario.zones);
            (1, if is_in_first_zone { ROOMY_RING_BATCHES } else { SMALL_ZONE_RING_BATCHES })
        }
        true => (pick(rng, &[1, 1, 2, 3]), ROOMY_RING_BATCHES),
        false => (1, TIGHT_RING_BATCHES),
    };
    let superblock = Superblock {
        store: StoreId(rng.next_u64()),
        cluster: [3; 16],
        // The rest is for the superblock and the tail pages.
        bytes: lanes * batches * BATCH_BYTES + BATCH_BYTES,
        lanes: lanes as u16,
        batch_bytes: BATCH_BYTES as u32,
    };
    let file = world.create_file(superblock.bytes);
    for (offset, page) in superblock.initial_pages() {
        world.overwrite_disk(&file, offset, &page);
    }
    world.set_disk(&file, model.scenario.disk);
    Store {
        file,
        superblock,
        is_failing: false,
        is_damaged: false,
        was_opened: false,
        node: None,
        stop_plan: None,
        is_erased_at_exit: false,
    }
}

pub(crate) fn check_ready(process: &Process) -> Result<(), String> {
    process.write_back.as_ref().and_then(WriteBack::unready_reason).map_or(Ok(()), Err)
}

/// At the end of a run, every store that was made to fail has been replaced, and nothing is left in any.
pub(crate) fn check_empty(process: &Process) -> Result<(), String> {
    let metrics = process.write_back.as_ref().map(WriteBack::metrics).unwrap_or_default();
    match metrics.store_used_bytes {
        _ if metrics.is_store_failed => Err("its store has failed".to_owned()),
        0..=EMPTY_BYTES_MAX => Ok(()),
        used => Err(format!("its store still holds {used} bytes")),
    }
}
