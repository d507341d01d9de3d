//! Checks that a node is never worse than no cache, as `docs/SEMANTICS.md` promises: it fetches a bounded multiple of what
//! its clients take, and fails no request for a prefix that the origin serves.
//!
//! A run first fills the cache. Then readers that behave like query engines run beside writers, and beside a crowd that
//! keeps retrying the throttled prefixes. `scenario` draws all that from the seed, `workload` and `client` send the
//! requests, `origin` serves the node, and `judge` has the promise.

mod client;
mod judge;
mod origin;
mod scenario;
mod workload;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use nilas_base::{Monotonic, Rng};
use nilas_cache::mutation::ReadAheadMutation;
use nilas_origin::SchedulerMutation;
use nilas_shards::mutation::free_leases_before_release;
use nilas_shards::{Reactor, SimulatedWorld};

use crate::batch::catch_panic;
use crate::device::{Device, DeviceCounts};
use crate::node::{Placement, SimulatedNode, assemble_at, reads_over_http};
use crate::run::Outcome;
use crate::scenario::DeviceShare;
use crate::watch::When;
pub use judge::Coverage;
use judge::Judge;
use scenario::Scenario;

/// Simulated time after which the clients of a phase hang.
const PHASE_TIME_MAX: Duration = Duration::from_secs(3600);
/// How long a node may still fetch after its last client has gone.
const QUIET_AFTER: Duration = Duration::from_secs(100);
/// How long a node takes to start on a blank device.
const START_TIME: Duration = Duration::from_millis(200);

/// One seed in so many sends without a copy. The network then checks that no memory is reused before its release.
const ZERO_COPY_ONE_IN: u64 = 3;

/// A bug that can be planted in the node, one for each check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// See [`ReadAheadMutation::IgnoresClient`].
    ReadAheadIgnoresClient,
    /// See [`ReadAheadMutation::RequestForEachSector`].
    RequestForEachSector,
    /// See [`SchedulerMutation::ThrottlingByBucket`].
    ThrottlingByBucket,
    /// See [`free_leases_before_release`].
    LeaseFreedBeforeRelease,
}

impl Fault {
    /// All, with their names on a command line.
    pub const ALL: &[(Fault, &str)] = &[
        (Fault::ReadAheadIgnoresClient, "read-ahead-ignores-client"),
        (Fault::RequestForEachSector, "request-for-each-sector"),
        (Fault::ThrottlingByBucket, "throttling-by-bucket"),
        (Fault::LeaseFreedBeforeRelease, "lease-freed-before-release"),
    ];

    /// Plants one on this thread, or none.
    fn plant(fault: Option<Fault>) {
        let remedy = "planting a fault needs a debug build or the feature `mutations`";
        assert!(nilas_shards::mutation::ENABLED || fault.is_none(), "{remedy}");
        let (read_ahead, scheduler) = match fault {
            None | Some(Fault::LeaseFreedBeforeRelease) => (None, None),
            Some(Fault::ReadAheadIgnoresClient) => (Some(ReadAheadMutation::IgnoresClient), None),
            Some(Fault::RequestForEachSector) => {
                (Some(ReadAheadMutation::RequestForEachSector), None)
            }
            Some(Fault::ThrottlingByBucket) => (None, Some(SchedulerMutation::ThrottlingByBucket)),
        };
        ReadAheadMutation::plant(read_ahead);
        SchedulerMutation::plant(scheduler);
        free_leases_before_release(fault == Some(Fault::LeaseFreedBeforeRelease));
    }
}

/// What the clients and the origin of a run share.
struct Scene {
    scenario: Scenario,
    /// Runs the clients.
    reactor: Reactor,
    judge: RefCell<Judge>,
    /// When the cache was full, and the workload began.
    began: Cell<Option<Monotonic>>,
    running_clients: Cell<usize>,
}

impl Scene {
    /// The time since the workload began; `None` while the cache is being filled.
    fn elapsed(&self) -> Option<Duration> {
        self.began.get().map(|began| self.reactor.clock().now().since(began))
    }

    fn spawn_client(self: &Rc<Self>, client: impl Future<Output = ()> + 'static) {
        let scene = Rc::clone(self);
        scene.running_clients.update(|count| count + 1);
        self.reactor.spawn(async move {
            client.await;
            scene.running_clients.update(|count| count - 1);
        });
    }

    /// Lets time pass until all clients have ended.
    fn wait_for_clients(&self, world: &SimulatedWorld) {
        let deadline = world.clock().now().after(PHASE_TIME_MAX);
        while self.running_clients.get() > 0 {
            let is_stuck = !world.step() || world.clock().now() > deadline;
            let running = self.running_clients.get();
            if is_stuck && running > 0 {
                return self.judge.borrow_mut().violation(format!("{running} clients hang"));
            }
        }
    }
}

/// Runs one seed, and returns what it covered too. A panic is a violation.
pub fn run(
    seed: u64,
    devices: DeviceShare,
    fault: Option<Fault>,
    keeps_journal: bool,
) -> (Outcome, Coverage) {
    let mut coverage = Coverage::default();
    Fault::plant(fault);
    let outcome = catch_panic(seed, None, || play(seed, devices, keeps_journal, &mut coverage));
    Fault::plant(None);
    (outcome, coverage)
}

fn play(seed: u64, devices: DeviceShare, keeps_journal: bool, coverage: &mut Coverage) -> Outcome {
    let mut rng = Rng::from_seed(seed);
    let scenario = Scenario::draw(&mut rng, seed, devices);
    let shape = scenario.shape;
    let world = SimulatedWorld::new(rng.next_u64());
    world.set_network(scenario.network);
    if seed.is_multiple_of(ZERO_COPY_ONE_IN) {
        world.send_without_copy(shape.geometry.data_sector_bytes as usize / 2);
    }
    let blocks = (shape.shards, shape.geometry.block_bytes);
    let device = shape.device.map(|size| Device::lay_out(&world, blocks, size));
    let (reactor, outside) = (world.reactor(), world.reactor());
    let front = Some(&outside).filter(|_| reads_over_http(seed));
    let mut placement = Placement::alone(&shape, usize::MAX, front);
    scenario.configure(&mut placement.config);
    let (mut node, queue) = assemble_at(&world, &shape, device.as_ref(), &placement);
    let judge = RefCell::new(Judge::new(&scenario, world.clock(), keeps_journal));
    let (began, running_clients) = (Cell::new(None), Cell::new(0));
    let scene = Rc::new(Scene { scenario, reactor, judge, began, running_clients });
    outside.spawn(origin::serve(Rc::clone(&scene), outside.clone(), queue, rng.next_u64()));
    world.run_for(START_TIME);

    workload::fill_cache(&scene, &mut rng);
    scene.wait_for_clients(&world);
    check_full(&scene, &node);
    scene.began.set(Some(world.clock().now()));
    workload::start(&scene, &mut rng);
    scene.wait_for_clients(&world);
    world.run_for(QUIET_AFTER);

    check_nothing_left(&scene, &node);
    let mut counts = DeviceCounts { devices: u64::from(device.is_some()), ..Default::default() };
    counts.add_node(&node.metrics);
    node.kill(&world);
    // The tasks of these reactors own the scene, which owns a reactor.
    [&scene.reactor, &outside].into_iter().for_each(Reactor::close);
    let mut judge = scene.judge.borrow_mut();
    judge.check_fetched_bytes();
    judge.check_origin_requests();
    *coverage = judge.coverage;
    Outcome {
        seed,
        violations: std::mem::take(&mut judge.violations),
        trace_hash: world.trace_hash(),
        answers: judge.coverage.requests,
        device: counts,
        journal: judge.journal.take().unwrap_or_default(),
    }
}

/// A run on a cache with free memory would not test what it claims to.
fn check_full(scene: &Scene, node: &SimulatedNode) {
    for (shard, look) in node.watches.iter().enumerate() {
        let data = look(When::AtEnd).data;
        if data.free_bytes > data.budget_bytes / 4 {
            scene.judge.borrow_mut().violation(format!("shard {shard} is not full: {data:?}"));
        }
    }
}

fn check_nothing_left(scene: &Scene, node: &SimulatedNode) {
    for (shard, look) in node.watches.iter().enumerate() {
        if let Some(left) = look(When::AtEnd).left_over(usize::MAX) {
            scene.judge.borrow_mut().violation(format!("shard {shard} is left with {left}"));
        }
    }
}
