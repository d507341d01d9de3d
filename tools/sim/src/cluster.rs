//! A whole cluster from one seed: nodes on hosts of their own, one origin, and clients that read and write through
//! any node while `fault` crashes, pauses and partitions them. The faults then end, the members must agree, and every
//! key is read through every node. `judge` checks each response against `history`; `scenario` draws the rest.

pub mod defaults;
pub mod donor;
pub(crate) mod fault;
pub(crate) mod history;
mod judge;
pub(crate) mod node;
mod origin;
mod rights;
pub(crate) mod scenario;
pub(crate) mod timeline;
pub mod traffic;
mod undialable;
mod workload;
mod zones;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::{Monotonic, Rng};
use nilas_config::Config;
use nilas_origin::OriginQueue;
use nilas_shards::{ClockSkew, Reactor, SimulatedWorld};
use nilas_wal::StreamSettings;
use nilas_write_back::WriteBack;

use crate::batch::catch_panic;
use crate::device::DeviceCounts;
use crate::mistake::Mistake;
use crate::node::NodeShape;
use crate::run::Outcome;
use fault::Faults;
use history::History;
use node::{End, Machine, Process};
use origin::Origin;
use scenario::Scenario;
use timeline::ProcessId;

/// The address of the clients and the origin, which no fault affects.
const OUTSIDE_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 0, 1));
/// How often memory limits and end conditions are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long after the last fault all nodes must agree on the membership.
pub(crate) const AGREEMENT_TIME_MAX: Duration = Duration::from_secs(30);
/// How long the clients may take to finish, and then the nodes.
pub(crate) const FINISH_TIME_MAX: Duration = Duration::from_secs(300);

/// How many nodes the seeds have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// Two to five.
    Small,
    /// The same, but up to [`MEMBERS_MAX`] in one seed of a few hundred.
    Mixed,
    /// This many.
    Exactly(usize),
}

/// Runs one seed, with a planted fault or none. A panic is reported as a violation.
pub fn run(seed: u64, size: Size, mistake: Option<Mistake>, keeps_journal: bool) -> Outcome {
    catch_panic(seed, mistake, || {
        let mut rng = Rng::from_seed(seed);
        // One seed in five has zones, and one in seven a node that cannot be dialled.
        let zones = match seed % 10 {
            0 => 2,
            5 => 3,
            _ => 0,
        };
        let scenario = Scenario { zones, ..Scenario::draw(&mut rng, size) };
        let mut run = Run::start(scenario, rng, keeps_journal);
        let result = run.play(seed % 7 == 1);
        run.outcome(seed, result)
    })
}

/// The origin of a run's nodes, and their write-back stores if they have any.
pub(crate) trait Backend {
    /// Starts to serve the origin requests of a process.
    fn serve(self: Rc<Self>, process: ProcessId, queue: OriginQueue);

    /// Changes the configuration of a new process.
    fn configure(&self, _config: &mut Config) {}

    /// Opens the store of a machine for a new process, whose shape it may change.
    fn open_store(&self, _machine: usize, _shape: &mut NodeShape) -> Option<WriteBack> {
        None
    }

    /// The settings of the nodes' block devices, if they have any.
    fn block_settings(&self) -> Option<nilas_block::Settings> {
        None
    }

    /// The nodes' WAL stream, if they have one.
    fn wal_entry(&self) -> Option<StreamSettings> {
        None
    }

    /// What a process with a store does in an orderly stop, after its clients are done and before it leaves the cluster.
    fn stop_store(self: Rc<Self>, _process: Rc<Process>) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(async {})
    }

    /// Called after the process on a machine has ended.
    fn close_store(&self, _world: &SimulatedWorld, _machine: usize, _end: End) {}
}

/// What the clients, the origin and the faults of a run share.
pub(crate) struct Scene {
    pub scenario: Scenario,
    /// Runs the clients and the origin, on the world's time.
    pub reactor: Reactor,
    pub history: RefCell<History>,
    /// In the order of their starts.
    pub running: RefCell<Vec<Rc<Process>>>,
    /// The machines that have run with a cache device.
    used_devices: RefCell<BTreeSet<usize>>,
    /// Clients and origin writes that have not finished.
    busy: Cell<usize>,
    /// Outages in progress, during which the origin is unreachable.
    pub origin_outages: Cell<usize>,
}

impl Scene {
    /// A scene with an empty history.
    pub(crate) fn new(
        world: &SimulatedWorld,
        scenario: Scenario,
        keeps_journal: bool,
    ) -> Rc<Scene> {
        world.set_network(scenario.network);
        let reactor = world.reactor_on(&world.add_host(OUTSIDE_IP, ClockSkew::default()));
        let journal = keeps_journal.then(|| vec![format!("{scenario:?}")]);
        let history = RefCell::new(History { journal, ..History::default() });
        let (running, used_devices, busy, origin_outages) = Default::default();
        Rc::new(Scene { scenario, reactor, history, running, used_devices, busy, origin_outages })
    }

    pub(crate) fn now(&self) -> Monotonic {
        self.reactor.clock().now()
    }

    /// Starts a task that the run waits for.
    pub(crate) fn spawn(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Not generic, so that it is compiled once.
    fn spawn_boxed(self: &Rc<Self>, task: Pin<Box<dyn Future<Output = ()>>>) {
        let scene = Rc::clone(self);
        scene.busy.update(|busy| busy + 1);
        self.reactor.spawn(async move {
            task.await;
            scene.busy.update(|busy| busy - 1);
        });
    }

    pub(crate) fn note(&self, what: impl FnOnce() -> String) {
        let at_us = self.now().0 / 1000;
        if let Some(journal) = &mut self.history.borrow_mut().journal {
            journal.push(format!("{at_us:>12} us  {}", what()));
        }
    }
}

/// One run.
pub(crate) struct Run {
    pub scene: Rc<Scene>,
    backend: Rc<dyn Backend>,
    machines: Vec<Machine>,
    pub rng: Rng,
    pub world: SimulatedWorld,
}

impl Run {
    fn start(scenario: Scenario, mut rng: Rng, keeps_journal: bool) -> Run {
        let world = SimulatedWorld::new(rng.next_u64());
        let scene = Scene::new(&world, scenario, keeps_journal);
        scene.history.borrow_mut().draw_keys(&scene.scenario, &mut rng);
        let origin = Rc::new(Origin::new(&scene, Rng::from_seed(rng.next_u64())));
        Run::start_with(world, scene, origin, rng)
    }

    /// Starts the nodes that are there from the beginning.
    pub(crate) fn start_with(
        world: SimulatedWorld,
        scene: Rc<Scene>,
        backend: Rc<dyn Backend>,
        rng: Rng,
    ) -> Run {
        let mut run = Run { scene, backend, machines: Vec::new(), rng, world };
        run.set_up_machines();
        (0..run.scene.scenario.first_nodes).for_each(|machine| run.start_process(machine));
        run
    }

    pub(crate) fn outcome(&self, seed: u64, result: Result<(), String>) -> Outcome {
        let mut history = self.scene.history.take();
        history.violations.extend(result.err());
        Outcome {
            seed,
            violations: history.violations,
            trace_hash: self.world.trace_hash(),
            answers: history.responses,
            device: DeviceCounts::default(),
            journal: history.journal.unwrap_or_default(),
        }
    }

    fn play(&mut self, has_undialable_node: bool) -> Result<(), String> {
        let scene = Rc::clone(&self.scene);
        self.pass(scene.scenario.warm_up)?;
        let end = scene.now().after(scene.scenario.duration);
        for _ in 0..scene.scenario.clients {
            let rng = Rng::from_seed(self.rng.next_u64());
            scene.spawn(workload::client(Rc::clone(&scene), rng, end));
        }
        Faults::inject(self, end, &|faults| faults.begin_fault())?;
        self.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
        if has_undialable_node {
            self.play_undialable_node()?;
        }
        self.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
        // Long enough for the promise after restored contact, and for that of a mutable key.
        self.pass(judge::CATCH_UP_TIME)?;
        self.check_zones()?;
        let rng = Rng::from_seed(self.rng.next_u64());
        scene.spawn(workload::read_everything(Rc::clone(&scene), rng));
        self.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
        self.wait_until(FINISH_TIME_MAX, |run| run.check_each(Process::check_idle))?;
        self.check_agreement()
    }

    /// Lets time pass, and stops at the first violation.
    pub(crate) fn pass(&self, duration: Duration) -> Result<(), String> {
        let end = self.scene.now().after(duration);
        loop {
            self.world.run_for(CHECK_INTERVAL.min(end.since(self.scene.now())));
            self.check_each(Process::check_memory)?;
            if !self.scene.history.borrow().violations.is_empty() {
                return Err(format!("the run stops at {} ms", self.scene.now().0 / 1_000_000));
            }
            if self.scene.now() >= end {
                return Ok(());
            }
        }
    }

    pub(crate) fn wait_until(
        &self,
        limit: Duration,
        check: impl Fn(&Run) -> Result<(), String>,
    ) -> Result<(), String> {
        let deadline = self.scene.now().after(limit);
        while let Err(missing) = check(self) {
            if self.scene.now() >= deadline {
                return Err(format!("after {limit:?}, {missing}"));
            }
            self.pass(5 * CHECK_INTERVAL)?;
        }
        Ok(())
    }

    pub(crate) fn check_each(
        &self,
        check: impl Fn(&Process) -> Result<(), String>,
    ) -> Result<(), String> {
        let running = self.scene.running.borrow();
        running.iter().try_for_each(|it| check(it).map_err(|wrong| format!("{it}: {wrong}")))
    }

    pub(crate) fn check_clients_done(&self) -> Result<(), String> {
        match self.scene.busy.get() {
            0 => Ok(()),
            busy => Err(format!("{busy} clients or origin writes hang")),
        }
    }

    /// Every node lists exactly the running ones as live, all active and connected, and has caught up.
    pub(crate) fn check_agreement(&self) -> Result<(), String> {
        if self.scene.scenario.is_standalone {
            return Ok(());
        }
        let running = self.scene.running.borrow();
        let mut names: Vec<&str> = running.iter().map(|process| process.name()).collect();
        names.sort_unstable();
        self.check_each(|process| {
            let status = process.cluster.status();
            let live = || status.members.iter().filter(|member| member.state != "dead");
            let agrees = status.is_caught_up
                && live().map(|member| member.name.as_str()).eq(names.iter().copied())
                && live().all(|it| it.state == "active" && it.is_connected && it.agrees);
            agrees.then_some(()).ok_or_else(|| format!("the members do not agree: {status:?}"))
        })
    }
}

impl Drop for Run {
    /// Tasks hold the scene, which holds their reactors.
    fn drop(&mut self) {
        self.scene.running.take();
    }
}
