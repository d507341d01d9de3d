//! The faults of a write-back run, beside those of `cluster`. They follow from the promise in `docs/WRITE_BACK.md`: any
//! number of nodes may stop, crash, pause or be cut off, and up to the tolerance of stores may be lost or damaged at any
//! time (`loss`). Closed connections still deliver (`link`), and an `operator` drains nodes, switches the policy and
//! runs `accept-loss` where nothing is lost. Some faults wait for the moment at which they do most harm. Some seeds
//! also have the faults of a `fleet`.

pub(crate) mod fleet;
pub(crate) mod focus;
mod link;
mod loss;
pub(crate) mod operator;
pub(crate) mod postgres;

use std::rc::Rc;
use std::time::Duration;

use nilas_base::{Monotonic, Rng};

use super::client::Client;
use super::store::Stores;
use super::{Event, status};
use crate::cluster::fault::{Faults, Step};
use crate::cluster::node::{End, Process};
use crate::scenario::pick;

/// How long a fault waits for its event.
const AIM_TIME_MAX: Duration = Duration::from_secs(3);
/// Long enough for a node to be declared dead and replaced.
const LONG_FAULT_TIME: Duration = Duration::from_secs(9);
/// The longest that most restarts take.
const RESTART_TIME: Duration = Duration::from_millis(100);
/// How often a fault checks whether its next stage is due.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Draws a fault and begins it.
pub(crate) fn begin(faults: &mut Faults<'_>, stores: &Rc<Stores>) {
    if let Some(focus) = stores.model.scenario.focus {
        return focus.begin(faults, stores);
    }
    if stores.model.scenario.is_planned {
        return operator::maintain(faults, stores);
    }
    if stores.model.is_accepting_loss.get() {
        let machine = faults.run.rng.below(stores.model.scene.scenario.nodes as u64);
        return faults.partition(machine as usize);
    }
    if stores.model.scenario.is_fleet && faults.run.rng.chance(3, 5) {
        return fleet::begin(faults, stores);
    }
    match faults.run.rng.below(32) {
        0..4 if loss::lose_any(faults, stores) => {}
        4..6 if loss::damage_latest_writes(faults, stores) => {}
        6..8 if loss::lose_last_nodes(faults, stores) => {}
        8..10 if link::deliver_late(faults, stores) => {}
        10..12 if operator::accept_loss_on_cut_off_node(faults, stores) => {}
        12..16 => faults.begin_fault(),
        16..18 => throttle(faults, stores),
        18..20 => operator::drain_nodes(faults, stores),
        20 => targets(faults).into_iter().take(1).for_each(|it| faults.shut_down(it)),
        _ => strike(faults, stores, &[Event::Response, Event::Upload, Event::Relay]),
    }
}

fn later(faults: &mut Faults<'_>, delay: Duration, step: impl FnOnce(&mut Faults<'_>) + 'static) {
    faults.schedule(delay, Step::Other(Box::new(step)));
}

/// The processes that no other fault is about to end or continue, in a random order.
fn targets(faults: &mut Faults<'_>) -> Vec<Rc<Process>> {
    let mut processes = faults.run.scene.running.borrow().clone();
    processes.retain(|it| !it.is_closed.get() && !it.host.is_paused());
    faults.run.rng.shuffle(&mut processes);
    processes
}

/// The process on a machine, if it is among the [`targets`].
fn target_on(faults: &Faults<'_>, machine: usize) -> Option<Rc<Process>> {
    faults.run.process_on(machine).filter(|it| !it.is_closed.get() && !it.host.is_paused())
}

/// Takes a step as soon as a condition holds.
fn when(
    faults: &mut Faults<'_>,
    mut is_due: impl FnMut(&mut Faults<'_>) -> bool + 'static,
    step: impl FnOnce(&mut Faults<'_>) + 'static,
) {
    if is_due(faults) {
        step(faults);
    } else {
        later(faults, POLL_INTERVAL, move |faults| when(faults, is_due, step));
    }
}

/// Whether all nodes are up and connected, and the status shows complete redundancy.
fn is_redundant(faults: &mut Faults<'_>, stores: &Stores) -> bool {
    targets(faults).len() == stores.model.scene.scenario.nodes
        && faults.is_connected()
        && faults.run.check_agreement().is_ok()
        && status(faults.run).is_ok_and(|status| stores.is_healthy(&status))
}

/// Has each mutable key written, first through `node` and then through any until that succeeds, and read at `read_at`.
fn write_keys(faults: &mut Faults<'_>, stores: &Stores, node: &Process, read_at: Monotonic) {
    let model = &stores.model;
    for key in (0..model.scenario.mutable_keys).filter(|_| model.has_policy.get()) {
        let client = Client::new(model, Rng::from_seed(faults.run.rng.next_u64()));
        model.scene.spawn(client.write_with_retries(key, node.id, read_at));
    }
}

/// Has each key read as soon as that succeeds, before later writes can hide a loss.
fn read_keys(faults: &mut Faults<'_>, stores: &Stores) {
    let model = &stores.model;
    if model.has_policy.get() {
        let client = Client::new(model, Rng::from_seed(faults.run.rng.next_u64()));
        model.scene.spawn(client.read_everything());
    }
}

/// Waits for an event. Returns the targets, most often with the process that has caused it first.
fn aim(faults: &mut Faults<'_>, stores: &Stores, event: Event) -> Vec<Rc<Process>> {
    let model = &stores.model;
    let deadline = model.scene.now().after(AIM_TIME_MAX);
    model.awaited.set(Some((event, None)));
    // Gives the world an event at the deadline, even if no node runs.
    let reactor = model.scene.reactor.clone();
    model.scene.reactor.spawn(async move { reactor.sleep_until(deadline).await });
    while model.awaited.get() == Some((event, None)) && model.scene.now() < deadline {
        faults.run.world.step();
    }
    let cause = model.awaited.take().and_then(|(_, cause)| cause);
    let mut targets = targets(faults);
    if faults.run.rng.chance(3, 4) {
        targets.sort_by_key(|process| Some(process.id) != cause);
    }
    targets
}

/// Strikes at an event. The takeover that follows is sometimes struck too.
fn strike(faults: &mut Faults<'_>, stores: &Rc<Stores>, events: &[Event]) {
    let event = events[faults.run.rng.below(events.len() as u64) as usize];
    let targets = aim(faults, stores, event);
    let Some(first) = targets.first().cloned() else { return };
    let length = LONG_FAULT_TIME + faults.draw_up_to(LONG_FAULT_TIME);
    let is_takeover = matches!(event, Event::Claim | Event::Activation);
    match faults.run.rng.below(8) {
        _ if is_takeover && faults.run.rng.chance(1, 2) => faults.pause(first, length),
        6 if is_takeover && loss::lose(faults, stores, first.machine) => {}
        0 => faults.pause(first, length),
        1 | 2 => {
            let count = pick(&mut faults.run.rng, &[1, 1, 2]) as usize;
            isolate(faults, &targets, count, length);
        }
        3 => faults.partition(first.machine),
        4 => targets.iter().for_each(|process| restart(faults, process, End::PowerCut)),
        5 => restart(faults, &first, End::PowerCut),
        _ => restart(faults, &first, End::Killed),
    }
    if !is_takeover && faults.run.rng.chance(1, 3) {
        let stores = Rc::clone(stores);
        later(faults, RESTART_TIME, move |faults| {
            strike(faults, &stores, &[Event::Claim, Event::Activation, Event::Activation]);
        });
    }
}

fn restart(faults: &mut Faults<'_>, process: &Process, end: End) {
    faults.run.end_process(process, end);
    let most = RESTART_TIME * pick(&mut faults.run.rng, &[1, 1, 1, 10, 120]) as u32;
    let delay = faults.draw_up_to(most);
    faults.schedule(delay, Step::Start(process.machine));
}

/// Splits the first `count` processes from the others. Both sides still reach the origin.
fn isolate(faults: &mut Faults<'_>, targets: &[Rc<Process>], count: usize, length: Duration) {
    let (near, far) = targets.split_at(count.min(targets.len()));
    let pairs = near.iter().flat_map(|near| far.iter().map(|far| (near.machine, far.machine)));
    let routes = pairs.flat_map(|(near, far)| [(near, far), (far, near)]);
    let routes = routes.map(|(from, to)| faults.run.route(from, to)).collect();
    let resets = faults.run.rng.chance(1, 2);
    faults.cut(routes, length, resets);
}

fn throttle(faults: &mut Faults<'_>, stores: &Stores) {
    let (length, _) = faults.draw_period();
    throttle_for(faults, stores, length);
}

/// Keeps what is written dirty.
fn throttle_for(faults: &mut Faults<'_>, stores: &Stores, length: Duration) {
    let model = Rc::clone(&stores.model);
    model.scene.note(|| format!("uploads are throttled for {length:?}"));
    model.throttles.update(|count| count + 1);
    later(faults, length, move |_| model.throttles.update(|count| count - 1));
}
