//! Block devices from one seed, with the nodes, stores, origin and faults of a write-back run. Each device has a `user`
//! who works on it over NBD through any node, and checks every response against the reference model in `disk`, also
//! for a `clone`. Some runs
//! have a write-back policy too, which shares the stores.

mod clone;
pub(super) mod connection;
mod disk;
mod upkeep;
mod user;

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::{Monotonic, Rng};
use nilas_block::Settings;
use nilas_ec::Durability;

use super::scenario::{Scenario, draw_nodes};
use super::{FleetCoverage, Simulation, fault, status, store};
use crate::batch::catch_panic;
use crate::cluster::fault::Faults;
use crate::cluster::{AGREEMENT_TIME_MAX, FINISH_TIME_MAX, Run};
use crate::key::BUCKET;
use crate::mistake::Mistake;
use crate::run::Outcome;
use crate::scenario::pick;
use user::User;

const PREFIX: &str = "devices/";

/// What runs have exercised, so that a batch without violations also shows that it tested something.
#[derive(Clone, Copy, Debug, Default)]
pub struct Coverage {
    /// Acknowledged writes, trims and zeroings.
    pub writes: u64,
    /// Acknowledged flushes and FUA writes.
    pub flushes: u64,
    /// Snapshots taken.
    pub snapshots: u64,
    /// Rollbacks.
    pub rollbacks: u64,
    /// Connections that found unflushed writes missing.
    pub losses: u64,
    /// Takeovers from an owner that still had a client.
    pub fencings: u64,
    /// Packs and maps that were deleted while their device existed.
    pub collected: u64,
}

impl Coverage {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        self.writes += other.writes;
        self.flushes += other.flushes;
        self.snapshots += other.snapshots;
        self.rollbacks += other.rollbacks;
        self.losses += other.losses;
        self.fencings += other.fencings;
        self.collected += other.collected;
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Coverage { writes, flushes, snapshots, rollbacks, losses, fencings, collected } = self;
        write!(
            f,
            "{writes} writes, {flushes} flushes, {snapshots} snapshots, {rollbacks} rollbacks, \
             {losses} losses of unflushed writes, {fencings} owners fenced, {collected} objects collected"
        )
    }
}

/// Runs one seed, with a planted fault or none. A panic is reported as a violation.
pub fn run(
    seed: u64,
    mistake: Option<Mistake>,
    keeps_journal: bool,
) -> (Outcome, Coverage, FleetCoverage) {
    let mut fleet = FleetCoverage::default();
    let coverage = Rc::new(Cell::new(Coverage::default()));
    let outcome = catch_panic(seed, mistake, || {
        let mut rng = Rng::from_seed(seed);
        let mut simulation = Simulation::start(draw_scenario(seed, &mut rng), rng, keeps_journal);
        let result = play(&mut simulation, &coverage);
        fleet = simulation.coverage().fleet;
        simulation.outcome(seed, result)
    });
    (outcome, coverage.get(), fleet)
}

fn draw_scenario(seed: u64, rng: &mut Rng) -> Scenario {
    let nodes = draw_nodes(seed, rng, &[1, 1, 2, 2, 2, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5, 6]);
    let mut scenario = Scenario::draw_for(rng, nodes).with_fleet(seed, rng);
    (scenario.geometry, scenario.has_room, scenario.cluster.first_nodes) = (None, true, nodes);
    scenario.cluster.object_bytes_max = scenario.cluster.object_bytes_max.min(4000);
    let millis = |rng: &mut Rng, choices: &[u64]| Duration::from_millis(pick(rng, choices));
    scenario.block = Some(Settings {
        dirty_bytes: pick(rng, &[200 << 10, 4 << 20]),
        checkpoint_interval: millis(rng, &[300, 2000, 5000]),
        checkpoint_bytes: pick(rng, &[32 << 10, 1 << 20]),
        pack_chunks_max: pick(rng, &[1, 3, 4]) as usize,
        packs_per_map: pick(rng, &[2, 5, 256]) as usize,
        map_part_chunks: pick(rng, &[2, 1024]) as usize,
        small_packs_max: pick(rng, &[2, 64]) as usize,
        // As in a server, a request takes effect at the origin within this time or never.
        delete_delay: scenario.cluster.hold,
        ..Settings::new(BUCKET.to_owned(), PREFIX.to_owned())
    });
    scenario
}

fn play(simulation: &mut Simulation, coverage: &Rc<Cell<Coverage>>) -> Result<(), String> {
    let (model, stores) = (Rc::clone(&simulation.model), Rc::clone(&simulation.stores));
    let (scene, has_policy) = (&model.scene, simulation.run.rng.chance(1, 8));
    simulation.run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
    simulation.run.wait_until(AGREEMENT_TIME_MAX, |run| run.check_each(store::check_ready))?;
    if has_policy {
        simulation.enable()?;
    }
    let (rng, phase) = (&mut simulation.run.rng, Rc::new(Cell::new(Phase::Creation)));
    let (devices, created) = (pick(rng, &[1, 1, 1, 2]), Rc::new(Cell::new(0)));
    for number in 0..devices {
        let is_quorum =
            model.scenario.tolerate > 0 || (scene.scenario.nodes > 1 && rng.chance(1, 4));
        let durability = if is_quorum { Durability::Quorum } else { Durability::Local };
        let user = User::new(&model, coverage, number, Rng::from_seed(rng.next_u64()));
        scene.spawn(user.live(durability, Rc::clone(&created), Rc::clone(&phase)));
    }
    simulation.run.wait_until(FINISH_TIME_MAX, |_| {
        (created.get() == devices).then_some(()).ok_or_else(|| "a device is not created".to_owned())
    })?;
    let end = scene.now().after(scene.scenario.duration);
    phase.set(Phase::Work(end));
    if has_policy {
        simulation.start_clients(scene.scenario.duration);
    }
    model.has_origin_faults.set(true);
    Faults::inject(&mut simulation.run, end, &|faults| fault::begin(faults, &stores))?;
    model.has_origin_faults.set(false);
    scene.note(|| "the faults have ended".to_owned());
    simulation.run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
    phase.set(Phase::Audit);
    let audit = simulation.run.wait_until(FINISH_TIME_MAX, Run::check_clients_done);
    audit.map_err(|error| {
        format!("not all devices can be read: {error}: {:?}", status(&simulation.run))
    })?;
    if has_policy {
        simulation.drain()?;
        simulation.read_everything()?;
    }
    simulation.run.wait_until(FINISH_TIME_MAX, |run| run.check_each(store::check_empty))
}

/// What the users do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Creation,
    /// Until this time, under faults.
    Work(Monotonic),
    /// The faults have ended. The bucket must come to hold each device, which is then deleted.
    Audit,
}
