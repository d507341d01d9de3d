//! The faults of a write-back run, beside those of `cluster`. Some wait for the moment at which they do most harm.
//! Stores are lost only within the tolerance: at most that many at once, and only while the cluster reports that
//! nothing is left to repair. Every other fault may strike any number of nodes.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;

use super::store::Stores;
use super::{Count, Event, call, status};
use crate::cluster::fault::{Faults, Step};
use crate::cluster::node::{End, Process};
use crate::scenario::pick;

/// How long a fault waits for its event.
const AIM_TIME_MAX: Duration = Duration::from_secs(3);
/// Long enough for a node to be declared dead and replaced.
const LONG_FAULT_TIME: Duration = Duration::from_secs(9);
/// The longest that most restarts take.
const RESTART_TIME: Duration = Duration::from_millis(100);
const RETIRE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a drained node is waited for. The other nodes may be too few to take its place.
const RETIRE_TIME_MAX: Duration = Duration::from_secs(12);

/// Draws a fault and begins it.
pub fn begin(faults: &mut Faults<'_>, stores: &Rc<Stores>) {
    match faults.run.rng.below(16) {
        0..4 if lose_stores(faults, stores) => {}
        0..5 => faults.begin_fault(),
        5..7 => throttle(faults, stores),
        7 => retire(faults, stores),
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
        0 => faults.pause(first, length),
        1 | 2 => isolate(faults, &targets, length),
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

/// Splits the first process, or the first two, from the others. Both sides still reach the origin.
fn isolate(faults: &mut Faults<'_>, targets: &[Rc<Process>], length: Duration) {
    let count = pick(&mut faults.run.rng, &[1, 1, 2]) as usize;
    let (near, far) = targets.split_at(count.min(targets.len()));
    let pairs = near.iter().flat_map(|near| far.iter().map(|far| (near.machine, far.machine)));
    let routes = pairs.flat_map(|(near, far)| [(near, far), (far, near)]);
    let routes = routes.map(|(from, to)| faults.run.route(from, to)).collect();
    let resets = faults.run.rng.chance(1, 2);
    faults.cut(routes, length, resets);
}

fn throttle(faults: &mut Faults<'_>, stores: &Stores) {
    let (model, (length, _)) = (Rc::clone(&stores.model), faults.draw_period());
    model.scene.note(|| format!("uploads are throttled for {length:?}"));
    model.throttles.update(|count| count + 1);
    later(faults, length, move |_| model.throttles.update(|count| count - 1));
}

/// Returns false if the cluster does not promise to survive a loss now.
fn lose_stores(faults: &mut Faults<'_>, stores: &Rc<Stores>) -> bool {
    let model = &stores.model;
    let (tolerate, nodes) = (usize::from(model.scenario.tolerate), model.scene.scenario.nodes);
    let is_calm = |faults: &mut Faults<'_>| {
        targets(faults).len() == nodes && faults.is_connected() && !stores.has_hidden_loss()
    };
    if tolerate == 0 || !is_calm(faults) || faults.run.check_agreement().is_err() {
        return false;
    }
    if !status(faults.run).is_ok_and(|status| stores.is_healthy(&status)) {
        return false;
    }
    // Writes that are acknowledged from now on must be safe too.
    if faults.run.rng.chance(3, 4) {
        throttle(faults, stores);
    }
    let targets = aim(faults, stores, Event::Response);
    let count = if faults.run.rng.chance(3, 4) { tolerate } else { 1 };
    targets.iter().take(count).for_each(|process| lose_store(faults, stores, process));
    true
}

fn lose_store(faults: &mut Faults<'_>, stores: &Rc<Stores>, process: &Process) {
    let (model, machine, kind) = (&stores.model, process.machine, faults.run.rng.below(8));
    model.count(if kind < 2 { Count::CorruptedStores } else { Count::LostStores }, 1);
    match kind {
        0 | 1 => _ = stores.corrupt_fragments(&faults.run.world, machine),
        2 => {
            model.scene.note(|| format!("{process} is gone for good"));
            faults.run.end_process(process, End::PowerCut);
        }
        3 | 4 => {
            stores.fail(&faults.run.world, machine, kind == 3);
            let (stores, (length, _)) = (Rc::clone(stores), faults.draw_period());
            later(faults, length, move |faults| replace_disk(faults, stores, machine));
        }
        _ => {
            restart(faults, process, End::PowerCut);
            stores.wipe(&faults.run.world, machine);
        }
    }
}

/// Restarts a machine whose disk has failed, with the same disk in working order or with a new one.
fn replace_disk(faults: &mut Faults<'_>, stores: Rc<Stores>, machine: usize) {
    let Some(process) = targets(faults).into_iter().find(|it| it.machine == machine) else {
        let retry = move |faults: &mut Faults<'_>| replace_disk(faults, stores, machine);
        return later(faults, RETIRE_POLL_INTERVAL, retry);
    };
    restart(faults, &process, End::PowerCut);
    stores.repair(&faults.run.world, machine);
    if faults.run.rng.chance(1, 2) {
        stores.wipe(&faults.run.world, machine);
    }
}

/// Drains a node. Once it says that nothing depends on its store, wiping that is no loss.
fn retire(faults: &mut Faults<'_>, stores: &Rc<Stores>) {
    let Some(process) = targets(faults).pop().filter(|_| stores.model.scene.scenario.nodes > 1)
    else {
        return;
    };
    stores.model.scene.note(|| format!("{process} is drained"));
    process.cluster.drain();
    let (stores, deadline) = (Rc::clone(stores), stores.model.scene.now().after(RETIRE_TIME_MAX));
    await_retirement(faults, stores, process, deadline);
}

fn await_retirement(
    faults: &mut Faults<'_>,
    stores: Rc<Stores>,
    process: Rc<Process>,
    deadline: Monotonic,
) {
    let Some(node) = process.write_back.clone().filter(|_| !process.is_closed.get()) else {
        return;
    };
    let is_paused = process.host.is_paused();
    if !is_paused && call(faults.run, async move |_| Ok(node.is_needed().await)) == Ok(false) {
        restart(faults, &process, End::Killed);
        stores.wipe(&faults.run.world, process.machine);
        stores.model.count(Count::RetiredStores, 1);
    } else if !is_paused && stores.model.scene.now() >= deadline {
        restart(faults, &process, End::Killed);
    } else {
        let next =
            move |faults: &mut Faults<'_>| await_retirement(faults, stores, process, deadline);
        later(faults, RETIRE_POLL_INTERVAL, next);
    }
}
