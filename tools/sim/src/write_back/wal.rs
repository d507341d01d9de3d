//! A WAL stream from one seed, with the nodes, stores, origin and faults of a write-back run. Every node has the entry. The
//! `database` is a primary and a standby, whose `sender` speaks the replication protocol on the simulated network. Commits
//! must resume after the faults and during a `partition` that lasts, and the `archive` must hold all that was acknowledged.

mod archive;
pub(super) mod database;
mod partition;
mod sender;

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::{Monotonic, Rng};
use nilas_ec::Durability;
use nilas_net::postgres::ConnectionString;
use nilas_wal::archive::Location;
use nilas_wal::{Connector, State, StreamSettings};

use super::scenario::{Scenario, draw_nodes};
use super::{FleetCoverage, Simulation, fault, store};
use crate::batch::catch_panic;
use crate::cluster::fault::Faults;
use crate::cluster::node::Process;
use crate::cluster::{AGREEMENT_TIME_MAX, FINISH_TIME_MAX, Run};
use crate::key::BUCKET;
use crate::mistake::Mistake;
use crate::run::Outcome;
use crate::scenario::pick;
use database::{Database, SERVER_IPS};

const STREAM: &str = "orders";
/// How long a commit may wait. A server may hold the slot for a minute after its client has vanished.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(120);
/// The appends of one run.
const WRITES: u64 = 40;

/// What runs have exercised, so that a batch without violations also shows that it tested something.
#[derive(Clone, Copy, Debug, Default)]
pub struct Coverage {
    /// Reports that acknowledged more WAL.
    pub acknowledgements: u64,
    /// Connections that began to stream.
    pub connections: u64,
    /// Promotions of the standby.
    pub failovers: u64,
    /// Complete segments in the archive.
    pub segments: u64,
    /// Lasting partitions during which another node took over.
    pub partitions: u64,
    /// The faults of a fleet.
    pub fleet: FleetCoverage,
}

impl Coverage {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        self.acknowledgements += other.acknowledgements;
        self.connections += other.connections;
        self.failovers += other.failovers;
        self.segments += other.segments;
        self.partitions += other.partitions;
        self.fleet.add(&other.fleet);
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Coverage { acknowledgements, connections, failovers, segments, partitions, fleet } =
            self;
        write!(
            f,
            "{acknowledgements} acknowledgements, {connections} connections, {failovers} failovers, \
             {segments} complete segments, {partitions} lasting partitions\n{fleet}"
        )
    }
}

/// Runs one seed, with a planted fault or none. A panic is reported as a violation.
pub fn run(seed: u64, mistake: Option<Mistake>, keeps_journal: bool) -> (Outcome, Coverage) {
    let mut coverage = Coverage::default();
    let outcome = catch_panic(seed, mistake, || {
        let mut rng = Rng::from_seed(seed);
        let mut simulation = Simulation::start(draw_scenario(seed, &mut rng), rng, keeps_journal);
        let database = start_database(&mut simulation);
        let result = play(&mut simulation, &database);
        coverage = Coverage { fleet: simulation.coverage().fleet, ..*database.coverage.borrow() };
        simulation.outcome(seed, result)
    });
    (outcome, coverage)
}

pub(super) fn start_database(simulation: &mut Simulation) -> Rc<Database> {
    let database = Database::new(&simulation.model, &mut simulation.run.rng);
    sender::start(&simulation.run.world, &database);
    database
}

fn draw_scenario(seed: u64, rng: &mut Rng) -> Scenario {
    let nodes = draw_nodes(seed, rng, &[1, 2, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5]);
    let mut scenario = Scenario::draw_for(rng, nodes).with_fleet(seed, rng);
    (scenario.geometry, scenario.has_room, scenario.cluster.first_nodes) = (None, true, nodes);
    let is_quorum = scenario.tolerate > 0 || (nodes > 1 && rng.chance(1, 2));
    scenario.wal = Some(Some(if is_quorum { Durability::Quorum } else { Durability::Local }));
    scenario
}

fn location() -> Location {
    Location { bucket: BUCKET.to_owned(), prefix: STREAM.to_owned() }
}

/// The `[[wal]]` entry of every node.
pub(super) fn entry(choice: Option<Durability>) -> StreamSettings {
    let [first, second] = SERVER_IPS;
    let text = format!("host={first},{second} user=nilas sslmode=disable");
    let string: ConnectionString = text.parse().expect("it is valid");
    StreamSettings {
        name: STREAM.to_owned(),
        connector: Connector::new(string, None),
        slot: STREAM.to_owned(),
        location: location(),
        durability: choice,
    }
}

fn play(simulation: &mut Simulation, database: &Rc<Database>) -> Result<(), String> {
    let (model, stores) = (Rc::clone(&simulation.model), Rc::clone(&simulation.stores));
    let (scene, run) = (&model.scene, &mut simulation.run);
    run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
    run.wait_until(AGREEMENT_TIME_MAX, |run| run.check_each(store::check_ready))?;
    commit(run, database, 100, "at the start")?;
    let end = scene.now().after(scene.scenario.duration);
    // The second fills a log, and the third a segment.
    let bytes = pick(&mut run.rng, &[20_000, 20_000, 20_000, 20_000, 300_000, 300_000, 1_200_000]);
    scene.spawn(write(Rc::clone(database), Rng::from_seed(run.rng.next_u64()), bytes, end));
    model.has_origin_faults.set(true);
    Faults::inject(run, end, &|faults| fault::postgres::begin(faults, &stores, database))?;
    model.has_origin_faults.set(false);
    scene.note(|| "the faults have ended".to_owned());
    run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
    run.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
    commit(run, database, 100, "after the faults")?;
    if scene.scenario.nodes > 1 && run.rng.chance(1, 2) {
        partition::outlast(run, &stores, database)?;
    }
    await_archive(run, database)?;
    // A former owner's late upload must take nothing away.
    run.pass(model.last_delay_end.get().since(scene.now()))?;
    archive::check(database)
}

/// Waits until the archive has all acknowledged WAL.
pub(super) fn await_archive(run: &Run, database: &Database) -> Result<(), String> {
    run.wait_until(FINISH_TIME_MAX, |run| {
        flush(run);
        archive::check(database)
    })
}

/// Appends about so many bytes until `end`.
async fn write(database: Rc<Database>, mut rng: Rng, bytes: u64, end: Monotonic) {
    let scene = &database.model.scene;
    let pause_us_max = 2 * scene.scenario.duration.as_micros() as u64 / WRITES;
    while scene.now() < end {
        database.append(1 + rng.below(2 * bytes / WRITES));
        scene.reactor.sleep(Duration::from_micros(rng.below(pause_us_max))).await;
        for process in scene.running.borrow().iter().filter(|it| is_in_state(it, State::Stopped)) {
            database.model.violation(&format!("the stream has stopped: {}", describe(process)));
        }
    }
}

/// Appends WAL, and waits until it is acknowledged.
fn commit(run: &Run, database: &Database, bytes: u64, when: &str) -> Result<(), String> {
    database.append(bytes);
    run.wait_until(COMMIT_TIME_MAX, |run| {
        if database.is_acknowledged() {
            return Ok(());
        }
        let nodes: Vec<String> = run.scene.running.borrow().iter().map(|it| describe(it)).collect();
        Err(format!("a commit still waits {when}: {}", nodes.join("; ")))
    })
}

/// Starts an upload of the open segment, as a recovery does.
fn flush(run: &Run) {
    if let Some(wal) = receiver(run).and_then(|process| process.wal.clone()) {
        run.scene.reactor.spawn(async move { drop(wal.flush(&location()).await) });
    }
}

/// The node that streams.
fn receiver(run: &Run) -> Option<Rc<Process>> {
    run.scene.running.borrow().iter().find(|it| is_in_state(it, State::Streaming)).cloned()
}

fn is_in_state(process: &Process, state: State) -> bool {
    process.wal.iter().flat_map(|wal| wal.reports()).any(|it| it.status.state == state)
}

fn describe(process: &Process) -> String {
    format!("{process} has {:?}", process.wal.as_ref().map(|wal| wal.reports()))
}
