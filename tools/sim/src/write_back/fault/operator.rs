//! What an operator does while the faults go on: drains nodes, switches the policy off and on, and runs `accept-loss`
//! on a node that is only cut off. None of it may lose a write. In a planned run there is nothing but maintenance by
//! the manual, which must not leave an unresolved attempt either.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::{Monotonic, Rng};
use nilas_write_back::WriteBack;

use super::{
    POLL_INTERVAL, is_redundant, isolate, later, loss, restart, targets, throttle_for, when,
    write_keys,
};
use crate::cluster::fault::Faults;
use crate::cluster::node::{End, Process};
use crate::key::BUCKET;
use crate::write_back::coverage::FaultCount;
use crate::write_back::scenario::Scenario;
use crate::write_back::store::Stores;
use crate::write_back::{CALL_TIME_MAX, Count, Model, POLICY_PREFIX, call, has_active_policy};

/// How long a drained node is waited for. The other nodes may be too few to take its place.
const RETIRE_TIME_MAX: Duration = Duration::from_secs(12);
/// The least time for which a node is cut off before `accept-loss`, and the most that is added to it.
const UNREACHABLE_TIME: Duration = Duration::from_secs(4);
const UNREACHABLE_TIME_MORE_MAX: Duration = Duration::from_secs(7);
/// The longest that it stays cut off afterwards.
const CUT_OFF_TIME_MAX: Duration = Duration::from_secs(18);
/// The longest pause before a switch of the policy.
const SWITCH_PAUSE_US_MAX: u64 = 4_000_000;

/// Restarts or drains one node, if the last such step is over.
pub(crate) fn maintain(faults: &mut Faults<'_>, stores: &Rc<Stores>) {
    if !faults.is_idle() || !is_redundant(faults, stores) {
        return;
    }
    let process = targets(faults).remove(0);
    write_keys(faults, stores, &process, stores.model.scene.now());
    if faults.run.rng.chance(1, 3) && !stores.model.scene.scenario.is_standalone {
        drain_node(faults, stores, process);
    } else {
        let delay = faults.draw_up_to(POLL_INTERVAL);
        later(faults, delay, move |faults| faults.shut_down(process));
    }
}

/// Reports any unresolved attempt.
pub(crate) async fn watch_attempts(model: Rc<Model>) {
    let has_unresolved = |process: &&Rc<Process>| {
        process.write_back.as_ref().is_some_and(|node| node.metrics().backlog.unresolved > 0)
    };
    loop {
        model.scene.reactor.sleep(POLL_INTERVAL).await;
        if let Some(process) = model.scene.running.borrow().iter().find(has_unresolved) {
            return model
                .violation(&format!("planned work leaves an unresolved attempt on {process}"));
        }
    }
}

/// Drains one node, or all at once.
pub(crate) fn drain_nodes(faults: &mut Faults<'_>, stores: &Rc<Stores>) {
    if stores.model.scene.scenario.is_standalone {
        return;
    }
    let count = if faults.run.rng.chance(1, 4) { usize::MAX } else { 1 };
    for process in targets(faults).into_iter().take(count) {
        drain_node(faults, stores, process);
    }
}

/// Once a drained node says that nothing depends on its store, wiping that is no loss.
fn drain_node(faults: &mut Faults<'_>, stores: &Rc<Stores>, process: Rc<Process>) {
    stores.model.scene.note(|| format!("{process} is drained"));
    process.cluster.drain();
    let (stores, deadline) = (Rc::clone(stores), stores.model.scene.now().after(RETIRE_TIME_MAX));
    later(faults, POLL_INTERVAL, move |faults| await_retirement(faults, stores, process, deadline));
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
        retire(faults, stores, process);
    } else if !is_paused && stores.model.scene.now() >= deadline {
        faults.shut_down(process);
    } else {
        let next =
            move |faults: &mut Faults<'_>| await_retirement(faults, stores, process, deadline);
        later(faults, 2 * POLL_INTERVAL, next);
    }
}

fn retire(faults: &mut Faults<'_>, stores: Rc<Stores>, process: Rc<Process>) {
    let machine = process.machine;
    faults.keep_down(machine);
    if stores.model.scenario.is_planned || faults.run.rng.chance(1, 2) {
        faults.shut_down(process);
    } else {
        restart(faults, &process, End::Killed);
    }
    let has_stopped = move |faults: &mut Faults<'_>| faults.run.process_on(machine).is_none();
    when(faults, has_stopped, move |faults| {
        stores.wipe(&faults.run.world, machine);
        stores.model.count(Count::RetiredStores, 1);
        faults.allow_start(machine);
    });
}

/// Cuts one node off, and accepts there the loss of every log that its status calls unavailable. Returns false unless
/// all stores are intact and no other fault is under way.
pub(crate) fn accept_loss_on_cut_off_node(faults: &mut Faults<'_>, stores: &Rc<Stores>) -> bool {
    let model = &stores.model;
    let is_intact = loss::budget(faults, stores) == model.scenario.losses_max();
    let targets = targets(faults);
    if !faults.is_idle() || !is_intact || targets.len() < 2 {
        return false;
    }
    model.is_accepting_loss.set(true);
    let delay = UNREACHABLE_TIME + faults.draw_up_to(UNREACHABLE_TIME_MORE_MAX);
    // A request that the origin still holds up would keep its node from following the layout.
    let delay = delay.max(model.last_delay_end.get().since(model.scene.now()));
    let length = delay + faults.draw_up_to(CUT_OFF_TIME_MAX);
    isolate(faults, &targets, 1, length);
    throttle_for(faults, stores, length);
    write_keys(faults, stores, &targets[1], model.scene.now().after(length));
    let stores = Rc::clone(stores);
    later(faults, delay, move |faults| {
        let model = Rc::clone(&stores.model);
        write_keys(faults, &stores, &targets[1], model.scene.now());
        model.scene.spawn(accept_loss(Rc::clone(&model), Rc::clone(&targets[0])));
        when(faults, move |_| !model.is_accepting_loss.get(), |_| {});
    });
    true
}

async fn accept_loss(model: Rc<Model>, process: Rc<Process>) {
    if let Some(node) = &process.write_back
        && let Ok(status) = node.passive_status().await
    {
        let logs = status.logs.iter().filter(|log| log.state == "unavailable").map(|it| it.number);
        for number in status.unavailable_partitions.iter().copied().chain(logs) {
            model.count_fault(FaultCount::AcceptLossCalls);
            let result = model.scene.reactor.timeout(CALL_TIME_MAX, node.accept_loss(number)).await;
            model.scene.note(|| format!("accept-loss {number} on {process}: {result:?}"));
            if result.is_err() {
                model.violation(&format!("accept-loss takes more than {CALL_TIME_MAX:?}"));
            }
        }
    }
    model.is_accepting_loss.set(false);
}

/// Drains the policy and enables it again, through any node, until `end`.
pub(crate) async fn switch_policy(model: Rc<Model>, mut rng: Rng, end: Monotonic) {
    let (scene, Scenario { tolerate, geometry, .. }) = (&model.scene, &model.scenario);
    // At first it is drained soon. Later it stays active for longer, so that faults meet the new logs.
    let mut active_us_max = SWITCH_PAUSE_US_MAX;
    loop {
        let is_active = has_active_policy(&model.layout.borrow());
        let pause_us = rng.below(if is_active { active_us_max } else { SWITCH_PAUSE_US_MAX / 4 });
        scene
            .reactor
            .sleep_until(scene.now().after(Duration::from_micros(pause_us)).min(end))
            .await;
        if scene.now() >= end {
            return;
        }
        let has_policy = !model.layout.borrow().policies.is_empty();
        let Some(node) = draw_node(&model, &mut rng).filter(|_| is_active || !has_policy) else {
            continue;
        };
        let switching = async {
            if is_active {
                return node.drain(None).await;
            }
            let (bucket, prefix) = (BUCKET.to_owned(), POLICY_PREFIX.to_owned());
            node.enable(bucket, prefix, *tolerate, *geometry).await.map(drop)
        };
        let result = scene.reactor.timeout(CALL_TIME_MAX, switching).await;
        scene.note(|| format!("{}: {result:?}", if is_active { "drain" } else { "enable" }));
        if matches!(result, Ok(Ok(()))) {
            model.count_fault(FaultCount::PolicySwitches);
            active_us_max = 8 * SWITCH_PAUSE_US_MAX;
        }
    }
}

fn draw_node(model: &Model, rng: &mut Rng) -> Option<WriteBack> {
    let mut running = model.scene.running.borrow().clone();
    running.retain(|process| !process.is_closed.get() && !process.host.is_paused());
    rng.shuffle(&mut running);
    running.first()?.write_back.clone()
}
