//! Write-back from one seed: the nodes and faults of `cluster`, with stores that fail too (`fault`), in front of an S3
//! origin whose requests may take effect late (`origin`). `history` checks what clients saw and what reached the origin.
//! The faults then end, the policy is drained, and the bucket must be complete and every store empty.

pub mod block;
mod bucket;
mod client;
pub mod corruption;
mod coverage;
pub mod early_put;
mod fault;
mod history;
pub mod hot_key;
mod linearizability;
pub mod old_member;
mod origin;
pub mod promises;
pub mod retirement;
mod scenario;
mod short_term;
pub mod slowness;
mod store;
mod table;
pub mod wal;
mod xml;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use nilas_base::{Monotonic, Rng};
use nilas_ec::layout::{Layout, PolicyState};
use nilas_shards::SimulatedWorld;
use nilas_write_back::{Status, WriteBack};

use crate::batch::catch_panic;
use crate::cluster::fault::Faults;
use crate::cluster::history::WRITE_HEADER;
use crate::cluster::timeline::{NEVER, Period, ProcessId};
use crate::cluster::{AGREEMENT_TIME_MAX, FINISH_TIME_MAX, Run, Scene};
use crate::key::BUCKET;
use crate::mistake::Mistake;
use crate::run::Outcome;
use bucket::{Bucket, Object};
use client::Client;
use coverage::FaultCount;
pub(crate) use coverage::FleetCount;
pub use coverage::{Count, Coverage, FleetCoverage};
pub use fault::focus::Focus;
use history::{Arrival, Content, History, Role};
use linearizability::Test;
use scenario::Scenario;
pub use scenario::is_fleet_seed;
use store::Stores;

const LAYOUT_KEY: &str = "nilas/layout";
/// Of the objects that hold the origin's IDs for uploads that a node has started.
const ALIAS_PREFIX: &str = "nilas/layout.uploads/";
const POLICY_PREFIX: &str = "w/";
/// In the names of the objects with which `enable` tests the origin.
const PROBE_MARK: &str = "nilas-probe";
/// Some need care in URLs and XML. Two share a folder, which their deletion empties.
const MUTABLE_NAMES: [&str; 4] = ["w/d/a", "w/b", "w/d/c+ &é", "w/d-e"];
/// One seed in so many has large PUTs.
const LARGE_PUT_SEED_INTERVAL: u64 = 8;
const DATA_KEYS: usize = 4;
const COMMIT_KEYS: usize = 2;
/// The takeovers of a run that clients follow with a session.
const CHASES_MAX: usize = 6;
/// How long a call of the administration interface may take.
const CALL_TIME_MAX: Duration = Duration::from_secs(60);
/// How long other nodes take to learn that the policy is active. They relay writes until then.
const LAYOUT_SPREAD_TIME: Duration = Duration::from_secs(1);
/// How long clients go on after the drain has begun, in the seeds where they do.
const DRAIN_WORK_TIME: Duration = Duration::from_secs(3);

/// Runs one seed, with a planted fault or none. A panic is reported as a violation.
pub fn run(seed: u64, mistake: Option<Mistake>, keeps_journal: bool) -> (Outcome, Coverage) {
    let mut coverage = Coverage::default();
    let outcome = catch_panic(seed, mistake, || {
        let mut rng = Rng::from_seed(seed);
        let has_large_puts = seed % LARGE_PUT_SEED_INTERVAL == 2;
        let scenario = Scenario { has_large_puts, ..Scenario::draw(seed, &mut rng) };
        let mut simulation = Simulation::start(scenario, rng, keeps_journal);
        let result = simulation.play();
        coverage = simulation.coverage();
        simulation.outcome(seed, result)
    });
    (outcome, coverage)
}

/// Runs one seed with a single kind of fault.
pub fn run_focused(seed: u64, focus: Focus, mistake: Option<Mistake>) -> Outcome {
    catch_panic(seed, mistake, || {
        let mut rng = Rng::from_seed(seed);
        let mut simulation = Simulation::start(focus.draw_scenario(&mut rng), rng, false);
        let result = simulation.play();
        simulation.outcome(seed, result)
    })
}

/// A moment at which a fault does most harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    /// A client has the response to a write.
    Response,
    /// The origin has received a written-back version, a relayed write, or a takeover's first or second layout.
    Upload,
    Relay,
    Claim,
    Activation,
}

/// What the clients, the origin and the faults share.
struct Model {
    scene: Rc<Scene>,
    scenario: Scenario,
    history: RefCell<History>,
    bucket: RefCell<Bucket>,
    /// What the origin has.
    layout: RefCell<Layout>,
    layout_changed_at: Cell<Monotonic>,
    /// Whether the run has enabled a policy, so that clients may write its keys.
    has_policy: Cell<bool>,
    has_origin_faults: Cell<bool>,
    /// Whether an operator runs `accept-loss`. All nodes keep running and the origin works meanwhile.
    is_accepting_loss: Cell<bool>,
    /// The numbers of the processes that cannot reach the origin, each with how long its requests take to fail.
    cut_off_from_origin: RefCell<BTreeMap<usize, Duration>>,
    /// The process whose writes the origin refuses.
    read_only_member: Cell<Option<ProcessId>>,
    /// When the last request that is held up at the origin goes on.
    last_delay_end: Cell<Monotonic>,
    /// Periods in progress during which the origin throttles written-back versions, which keeps them dirty.
    throttles: Cell<usize>,
    /// The event that a fault waits for, and the process that has caused it since.
    awaited: Cell<Option<(Event, Option<ProcessId>)>>,
    /// The key of the last request that a fault has waited for.
    struck_key: Cell<usize>,
    /// How many more takeovers clients may follow with a session.
    chases_left: Cell<usize>,
    coverage: RefCell<Coverage>,
}

impl Model {
    fn violation(&self, what: &str) {
        self.scene.note(|| format!("VIOLATION: {what}"));
        self.scene.history.borrow_mut().violation(what);
    }

    fn count(&self, what: Count, number: u64) {
        self.coverage.borrow_mut().count(what, number);
    }

    fn count_fault(&self, what: FaultCount) {
        self.coverage.borrow_mut().count_fault(what);
    }

    fn count_fleet(&self, what: FleetCount) {
        self.coverage.borrow_mut().fleet.count(what);
    }

    fn origin_may_fail(&self) -> bool {
        self.has_origin_faults.get() && !self.is_accepting_loss.get()
    }

    /// Called when the origin has stored a layout.
    fn note_layout(&self, layout: Layout) {
        let (history, now) = (&mut *self.history.borrow_mut(), self.scene.now());
        if has_active_policy(&layout) && !has_active_policy(&self.layout.borrow()) {
            history.activations.push(now);
        }
        history.short_terms.note_layout(&layout, &history.keys, now);
        self.layout.replace(layout);
        self.layout_changed_at.set(now);
    }

    /// Returns whether a fault has waited for this event.
    fn happen(&self, event: Event, process: ProcessId, key: Option<usize>) -> bool {
        let is_awaited = self.awaited.get() == Some((event, None));
        if is_awaited {
            self.awaited.set(Some((event, Some(process))));
            self.struck_key.update(|last| key.unwrap_or(last));
        }
        is_awaited
    }
}

fn has_active_policy(layout: &Layout) -> bool {
    layout.policies.iter().any(|policy| policy.state == PolicyState::Active)
}

/// Calls a node that is not paused, and lets time pass until it responds.
fn call<T: 'static>(
    run: &Run,
    call: impl AsyncFnOnce(WriteBack) -> Result<T, nilas_write_back::Error> + 'static,
) -> Result<T, String> {
    let node = run.scene.running.borrow().iter().find(|it| !it.host.is_paused()).cloned();
    let write_back = node.and_then(|node| node.write_back.clone()).ok_or("no node runs")?;
    let result = Rc::new(RefCell::new(None));
    let (place, reactor) = (Rc::clone(&result), run.scene.reactor.clone());
    run.scene.reactor.spawn(async move {
        let result = reactor.timeout(CALL_TIME_MAX, call(write_back)).await;
        place.replace(Some(result));
        // Without an event right after it, the step would go on to a much later one.
        reactor.sleep(Duration::from_micros(1)).await;
    });
    loop {
        match result.take() {
            Some(Ok(result)) => return result.map_err(|error| error.to_string()),
            Some(Err(_)) => return Err(format!("a call takes more than {CALL_TIME_MAX:?}")),
            None => _ = run.world.step(),
        }
    }
}

fn status(run: &Run) -> Result<Status, String> {
    call(run, async |node| node.passive_status().await)
}

/// One run.
struct Simulation {
    model: Rc<Model>,
    stores: Rc<Stores>,
    run: Run,
}

impl Simulation {
    fn start(scenario: Scenario, mut rng: Rng, keeps_journal: bool) -> Simulation {
        let world = SimulatedWorld::new(rng.next_u64());
        let scene = Scene::new(&world, scenario.cluster.clone(), keeps_journal);
        scene.note(|| format!("{scenario:?}"));
        let mut history = History::default();
        let suffix = if scenario.has_large_puts { ".orc" } else { "" };
        for name in &MUTABLE_NAMES[..scenario.mutable_keys] {
            history.add_key(format!("{name}{suffix}"), Role::Mutable);
        }
        (0..DATA_KEYS).for_each(|it| history.add_key(format!("w/t/data/{it}.parquet"), Role::Data));
        for number in 0..COMMIT_KEYS {
            history.add_key(format!("w/t/metadata/snap-{number}.avro"), Role::Commit);
        }
        let model = Rc::new(Model {
            scene: Rc::clone(&scene),
            scenario,
            history: RefCell::new(history),
            bucket: RefCell::default(),
            layout: RefCell::default(),
            layout_changed_at: Cell::new(Monotonic(0)),
            has_policy: Cell::new(false),
            has_origin_faults: Cell::new(false),
            is_accepting_loss: Cell::new(false),
            cut_off_from_origin: RefCell::default(),
            read_only_member: Cell::new(None),
            last_delay_end: Cell::new(Monotonic(0)),
            throttles: Cell::new(0),
            awaited: Cell::new(None),
            struck_key: Cell::new(0),
            chases_left: Cell::new(0),
            coverage: RefCell::default(),
        });
        let stores = Rc::new(Stores::new(&world, &model, &mut rng));
        if model.scenario.is_fleet {
            let rng = Rng::from_seed(rng.next_u64());
            scene.reactor.spawn(fault::fleet::redundancy::watch(Rc::clone(&stores), rng));
        }
        let run = Run::start_with(world, scene, Rc::clone(&stores) as _, rng);
        Simulation { model, stores, run }
    }

    fn client(&mut self) -> Client {
        Client::new(&self.model, Rng::from_seed(self.run.rng.next_u64()))
    }

    fn play(&mut self) -> Result<(), String> {
        let (model, stores) = (Rc::clone(&self.model), Rc::clone(&self.stores));
        if self.run.rng.chance(1, 2) {
            self.add_old_object()?;
        }
        let appends =
            model.scenario.has_table.then(|| table::add_appends(&mut model.history.borrow_mut()));
        self.enable()?;
        if !model.scenario.has_faults() {
            self.run.pass(LAYOUT_SPREAD_TIME)?;
        }
        model.has_origin_faults.set(true);
        model.chases_left.set(CHASES_MAX);
        let end = self.start_clients(model.scene.scenario.duration);
        for append in appends.into_iter().flatten() {
            model.scene.spawn(self.client().append(append));
        }
        if model.scenario.switches_policy {
            let rng = Rng::from_seed(self.run.rng.next_u64());
            model.scene.spawn(fault::operator::switch_policy(Rc::clone(&model), rng, end));
        }
        if model.scenario.is_planned {
            model.scene.reactor.spawn(fault::operator::watch_attempts(Rc::clone(&model)));
        }
        Faults::inject(&mut self.run, end, &|faults| fault::begin(faults, &stores))?;
        model.has_origin_faults.set(false);
        model.chases_left.set(0);
        model.scene.note(|| "the faults have ended".to_owned());
        self.run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
        self.await_readers()?;
        self.read_everything()?;
        if model.scenario.switches_policy {
            // An `enable` that has failed may still take effect.
            self.run.pass(model.last_delay_end.get().since(model.scene.now()))?;
        }
        self.drain()?;
        self.read_everything()?;
        self.run.pass(model.last_delay_end.get().since(model.scene.now()))?;
        self.read_bucket()?;
        self.run.wait_until(FINISH_TIME_MAX, |run| run.check_each(store::check_empty))?;
        self.check_paths()
    }

    /// Gives the first key an object from before the policy.
    fn add_old_object(&mut self) -> Result<(), String> {
        let content = Content::new(self.client().draw_bytes(3000), Vec::new());
        let (history, at) = (&mut self.model.history.borrow_mut(), Monotonic(0));
        let id = history.add_write(0, Some(content.clone()));
        history.writes[id].period = Period { start: at, end: at };
        history.writes[id].outcome = history::Outcome::Acknowledged;
        let mut headers = HeaderMap::new();
        headers.insert(WRITE_HEADER, HeaderValue::from(id));
        let object = Object { bytes: content.bytes, etag: content.etag, headers };
        let arrival = Arrival { at, is_relayed: true, writes: vec![id] };
        let name = history.keys[0].name.clone();
        history.note_effect(&name, Some(&object), &arrival, at)?;
        self.model.bucket.borrow_mut().objects.insert(name, object);
        Ok(())
    }

    fn enable(&mut self) -> Result<(), String> {
        let Scenario { tolerate, geometry, .. } = self.model.scenario;
        self.model.has_policy.set(true);
        self.run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
        self.run.wait_until(AGREEMENT_TIME_MAX, |run| run.check_each(store::check_ready))?;
        call(&self.run, async move |node| {
            node.enable(BUCKET.to_owned(), POLICY_PREFIX.to_owned(), tolerate, geometry).await
        })?;
        self.run.wait_until(FINISH_TIME_MAX, |run| {
            let status = status(run)?;
            let is_active = status.policies.iter().any(|it| it.state == "active" && it.multipart);
            let is_ready = is_active && self.stores.is_healthy(&status);
            is_ready.then_some(()).ok_or_else(|| format!("not active: {status:?}"))
        })
    }

    /// Returns when they start their last sessions.
    fn start_clients(&mut self, duration: Duration) -> Monotonic {
        let (Client { model, rng, .. }, scene) = (self.client(), &self.model.scene);
        let end = scene.now().after(duration);
        scene.spawn(client::work(model, rng, end));
        end
    }

    fn read_everything(&mut self) -> Result<(), String> {
        let client = self.client();
        self.model.scene.spawn(client.read_everything());
        self.await_readers()
    }

    /// Waits for all clients. Only those that read every key go on trying for ever.
    fn await_readers(&self) -> Result<(), String> {
        let read = self.run.wait_until(FINISH_TIME_MAX, Run::check_clients_done);
        read.map_err(|error| format!("not all keys can be read: {error}: {:?}", status(&self.run)))
    }

    fn drain(&mut self) -> Result<(), String> {
        if self.model.scenario.works_during_drain {
            self.start_clients(DRAIN_WORK_TIME);
        }
        self.model.scene.note(|| "the policy is drained".to_owned());
        self.model.history.borrow_mut().drain_start = Some(self.model.scene.now());
        self.run
            .wait_until(FINISH_TIME_MAX, |run| call(run, async |node| node.drain(None).await))?;
        self.run.wait_until(FINISH_TIME_MAX, |run| {
            let status = status(run)?;
            let is_done = status.policies.is_empty() && status.problem.is_none();
            is_done.then_some(()).ok_or_else(|| format!("not drained: {status:?}"))
        })?;
        self.run.wait_until(FINISH_TIME_MAX, Run::check_clients_done)
    }

    /// What the bucket holds at the end is a last read of each key. Returns its other objects.
    fn read_keys_in_bucket(&self) -> BTreeMap<String, Object> {
        let (mut history, now) = (self.model.history.borrow_mut(), self.model.scene.now());
        let mut objects = self.model.bucket.borrow().objects.clone();
        for key in 0..history.keys.len() {
            let object = objects.remove(&history.keys[key].name);
            let write = object.and_then(|object| history::write_ids(&object.headers).pop());
            let period = Period { start: now, end: now };
            history.add_read(key, period, write.map_or(Test::Absent, Test::Write));
        }
        objects
    }

    /// Reads the keys in the bucket, and checks that nothing else is left there.
    fn read_bucket(&self) -> Result<(), String> {
        let mut objects = self.read_keys_in_bucket();
        if self.model.scenario.switches_policy {
            // A node that fails during `enable` cannot delete them.
            objects.retain(|name, _| !name.contains(PROBE_MARK));
        }
        // An alias lasts as long as its upload, or longer if its deletion fails.
        let may_remain = |alias: &Object| {
            let id = String::from_utf8_lossy(&alias.bytes);
            self.model.scenario.has_faults()
                || self.model.bucket.borrow().uploads.contains_key(&*id)
        };
        objects.retain(|name, object| !(name.starts_with(ALIAS_PREFIX) && may_remain(object)));
        let stray = objects.into_keys().find(|name| name != LAYOUT_KEY);
        stray.map_or(Ok(()), |name| Err(format!("{name} is left in the bucket")))
    }

    /// Without faults, nothing keeps a data file from being written back.
    fn check_paths(&self) -> Result<(), String> {
        let (history, scenario) = (self.model.history.borrow(), &self.model.scenario);
        let relayed = history.writes.iter().position(|write| {
            history.keys[write.key].role == Role::Data
                && write.relayed != NEVER
                && Some(write.period.end) < history.drain_start
        });
        let has_room = scenario.has_room && !scenario.has_large_puts;
        let relayed = relayed.filter(|_| !scenario.has_faults() && has_room);
        relayed.map_or(Ok(()), |id| Err(format!("write {id} is relayed without a fault")))
    }

    fn coverage(&self) -> Coverage {
        let mut coverage = self.model.coverage.borrow().clone();
        let running = self.run.scene.running.borrow();
        running.iter().filter_map(|it| it.write_back.as_ref()).for_each(|it| coverage.add_node(it));
        coverage
    }

    /// Checks the history, however the run has ended.
    fn outcome(&self, seed: u64, result: Result<(), String>) -> Outcome {
        let history = self.model.history.borrow();
        for check in [history.check_late_relays(), history.check_linearizable()] {
            check.unwrap_or_else(|wrong| self.model.violation(&wrong));
        }
        self.run.outcome(seed, result)
    }
}
