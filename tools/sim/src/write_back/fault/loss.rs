//! Loses and damages stores, at any time and whatever state the other nodes are in. The count follows the promise: up to
//! the tolerance, and as many again once the status has shown complete redundancy. As the manual says, an operator
//! replaces a store that reports a failure, and a node that is gone, with an empty store under the same name.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_ec::StoreId;

use super::{
    LONG_FAULT_TIME, POLL_INTERVAL, aim, is_redundant, isolate, later, read_keys, restart,
    target_on, targets, throttle, throttle_for, when, write_keys,
};
use crate::cluster::fault::Faults;
use crate::cluster::node::End;
use crate::write_back::coverage::FaultCount;
use crate::write_back::store::{Damage, Stores};
use crate::write_back::{Count, Event};

/// How long the remaining nodes are given to take over from one that has stopped.
const TAKEOVER_TIME_MAX: Duration = Duration::from_secs(10);
/// How long after such a takeover stores are lost and the stopped nodes come back, at most.
const AFTERMATH_TIME_MAX: Duration = Duration::from_secs(2);

/// How many more stores may be lost.
pub(crate) fn budget(faults: &mut Faults<'_>, stores: &Stores) -> usize {
    if stores.losses() > 0 && !stores.has_hidden_loss() && is_redundant(faults, stores) {
        stores.forget_losses();
    }
    stores.model.scenario.losses_max().saturating_sub(stores.losses())
}

/// Loses stores of any machines, often while other nodes are down. Returns false if the promise covers no more.
pub(crate) fn lose_any(faults: &mut Faults<'_>, stores: &Rc<Stores>) -> bool {
    let budget = budget(faults, stores);
    if budget == 0 {
        return false;
    }
    // Writes that are acknowledged from now on must be safe too.
    if faults.run.rng.chance(3, 4) {
        throttle(faults, stores);
    }
    if faults.run.rng.chance(1, 3) {
        faults.begin_fault();
    }
    let first = aim(faults, stores, Event::Response).first().map(|process| process.machine);
    let mut machines: Vec<usize> = (0..stores.model.scene.scenario.nodes).collect();
    faults.run.rng.shuffle(&mut machines);
    if faults.run.rng.chance(1, 2) {
        machines.sort_by_key(|machine| Some(*machine) != first);
    }
    let count = if faults.run.rng.chance(3, 4) { budget } else { 1 };
    for machine in machines.into_iter().take(count) {
        lose(faults, stores, machine);
    }
    true
}

/// Crashes a node just after it has synced some writes, damages the end of its logs, and restarts it at once. The damage
/// then looks like a torn write, and the store takes part in the next takeover. Returns false if that is not possible now.
pub(crate) fn damage_latest_writes(faults: &mut Faults<'_>, stores: &Rc<Stores>) -> bool {
    let (budget, others) = (budget(faults, stores), targets(faults));
    let Some(writer) = others.first().filter(|_| budget > 0) else { return false };
    throttle_for(faults, stores, LONG_FAULT_TIME / 2);
    if let [_, _, .., lagging] = &others[..]
        && faults.run.rng.chance(1, 2)
    {
        // One replica then lacks the writes, or the takeover cannot ask it.
        let length = faults.draw_up_to(LONG_FAULT_TIME / 2);
        let mut order = others.clone();
        order.sort_by_key(|process| process.id != lagging.id);
        isolate(faults, &order, 1, length);
    }
    write_keys(faults, stores, writer, stores.model.scene.now());
    for process in aim(faults, stores, Event::Response).into_iter().take(budget) {
        if stores.count_loss(process.machine) {
            let end = if faults.run.rng.chance(1, 2) { End::Killed } else { End::PowerCut };
            restart(faults, &process, end);
            stores.model.count(Count::CorruptedStores, 1);
            stores.damage(&faults.run.world, process.machine, Damage::LogEnd);
            Repair::schedule(faults, stores, process.machine);
        }
    }
    read_keys(faults, stores);
    true
}

/// Nodes stop one by one until too few are left for the tolerance.
struct Shrinking {
    stores: Rc<Stores>,
    running: Vec<usize>,
    stopped: Vec<usize>,
    /// How many keep running.
    survivors: usize,
    /// Whether uploads are throttled throughout, and not only while nodes stop.
    stays_throttled: bool,
}

/// Lets too few nodes take over, and then loses their stores. Returns false if that is not possible now.
pub(crate) fn lose_last_nodes(faults: &mut Faults<'_>, stores: &Rc<Stores>) -> bool {
    let (budget, targets) = (budget(faults, stores), targets(faults));
    if budget == 0 || targets.len() < 2 {
        return false;
    }
    let model = &stores.model;
    model.throttles.update(|count| count + 1);
    write_keys(faults, stores, &targets[0], model.scene.now());
    let shrinking = Shrinking {
        stores: Rc::clone(stores),
        running: targets.iter().map(|process| process.machine).collect(),
        stopped: Vec::new(),
        survivors: 1 + faults.run.rng.below(budget.min(targets.len() - 1) as u64) as usize,
        stays_throttled: faults.run.rng.chance(2, 3),
    };
    let delay = faults.draw_up_to(2 * POLL_INTERVAL);
    later(faults, delay, move |faults| shrinking.stop_next(faults));
    true
}

impl Shrinking {
    fn stop_next(mut self, faults: &mut Faults<'_>) {
        if self.running.len() == self.survivors {
            return self.lose_survivors(faults);
        }
        let machine = self.running.remove(0);
        self.stopped.push(machine);
        faults.keep_down(machine);
        match target_on(faults, machine) {
            Some(process) if faults.run.rng.chance(1, 3) => restart(faults, &process, End::Killed),
            Some(process) => faults.shut_down(process),
            None => {}
        }
        let (model, store) = (Rc::clone(&self.stores.model), self.stores.id(machine));
        let deadline = model.scene.now().after(TAKEOVER_TIME_MAX);
        let is_replaced = move |_: &mut Faults<'_>| {
            let layout = model.layout.borrow();
            let terms = layout.logs.values().filter_map(|log| log.active.as_ref());
            let is_replica = terms.flat_map(|term| &term.replicas).any(|it| it.store == store);
            !is_replica || model.scene.now() >= deadline
        };
        when(faults, is_replaced, move |faults| self.stop_next(faults));
    }

    fn lose_survivors(self, faults: &mut Faults<'_>) {
        let Shrinking { stores, running, stopped, stays_throttled, .. } = self;
        stores.model.throttles.update(|count| count - 1);
        if stays_throttled {
            throttle_for(faults, &stores, 2 * AFTERMATH_TIME_MAX);
        }
        // Mostly the keys are left alone, because a new version would hide the loss of an old one.
        if let Some(process) = target_on(faults, running[0]).filter(|_| faults.run.rng.chance(1, 4))
        {
            write_keys(faults, &stores, &process, stores.model.scene.now());
        }
        for machine in running {
            let (stores, delay) = (Rc::clone(&stores), faults.draw_up_to(AFTERMATH_TIME_MAX));
            later(faults, delay, move |faults| {
                lose(faults, &stores, machine);
                read_keys(faults, &stores);
            });
        }
        for machine in stopped {
            let delay = faults.draw_up_to(2 * AFTERMATH_TIME_MAX);
            later(faults, delay, move |faults| faults.allow_start(machine));
        }
    }
}

/// Loses or damages the store of a machine in any state. Returns false if the promise does not cover that.
pub(crate) fn lose(faults: &mut Faults<'_>, stores: &Rc<Stores>, machine: usize) -> bool {
    if !stores.count_loss(machine) {
        return false;
    }
    let model = &stores.model;
    if model.history.borrow().short_terms.has_store(stores.id(machine)) {
        model.count_fault(FaultCount::ShortTermLosses);
    }
    let process = faults.run.process_on(machine);
    // A shutdown ends its process itself.
    let is_shutting_down = process.as_ref().is_some_and(|it| it.is_closed.get());
    let end_process = |faults: &mut Faults<'_>, end| {
        if let Some(process) = process.as_ref().filter(|_| !is_shutting_down) {
            restart(faults, process, end);
        }
    };
    match faults.run.rng.below(12) {
        0..4 if !is_shutting_down => {
            destroy(faults, stores, machine);
            return true;
        }
        kind @ (4 | 5) => {
            model.count(Count::LostStores, 1);
            stores.fail(&faults.run.world, machine, kind == 4);
        }
        _ => {
            model.count(Count::CorruptedStores, 1);
            match faults.run.rng.below(3) {
                0 => end_process(faults, End::Killed),
                1 => end_process(faults, End::PowerCut),
                _ => {}
            }
            let damage = Damage::draw(&mut faults.run.rng);
            stores.damage(&faults.run.world, machine, damage);
        }
    }
    Repair::schedule(faults, stores, machine);
    true
}

/// Cuts the power of a machine that is not shutting down, and erases its store. The caller accounts for the loss.
pub(crate) fn destroy(faults: &mut Faults<'_>, stores: &Stores, machine: usize) {
    stores.model.count(Count::LostStores, 1);
    if let Some(process) = faults.run.process_on(machine) {
        restart(faults, &process, End::PowerCut);
    }
    stores.wipe(&faults.run.world, machine);
    if faults.run.rng.chance(1, 4) {
        stores.model.scene.note(|| format!("node-{machine} is gone until it is replaced"));
        faults.keep_down(machine);
        let absence = LONG_FAULT_TIME + faults.draw_up_to(LONG_FAULT_TIME);
        later(faults, absence, move |faults| faults.allow_start(machine));
    }
}

/// What becomes of a store that was made to fail or was damaged. Its node is restarted, so that it finds what damage it
/// can, and the store is replaced if it then reports a failure.
struct Repair {
    stores: Rc<Stores>,
    machine: usize,
    store: StoreId,
    since: Monotonic,
}

impl Repair {
    fn schedule(faults: &mut Faults<'_>, stores: &Rc<Stores>, machine: usize) {
        let (store, since) = (stores.id(machine), stores.model.scene.now());
        let repair = Repair { stores: Rc::clone(stores), machine, store, since };
        let (delay, _) = faults.draw_period();
        later(faults, delay, move |faults| repair.go_on(faults));
    }

    fn go_on(self, faults: &mut Faults<'_>) {
        let (stores, machine) = (&self.stores, self.machine);
        if stores.id(machine) != self.store {
            return;
        }
        if let Some(process) = target_on(faults, machine)
            && let Some(node) = &process.write_back
            && !stores.is_hung(machine)
        {
            let started = stores.model.scene.history.borrow().timeline.lives[process.id.0].start;
            let has_failed = node.durable().report().is_failed;
            if started <= self.since || stores.is_failing(machine) {
                restart(faults, &process, End::PowerCut);
                stores.repair(&faults.run.world, machine);
                if has_failed && faults.run.rng.chance(1, 2) {
                    stores.wipe(&faults.run.world, machine);
                }
            } else if has_failed {
                restart(faults, &process, End::Killed);
                stores.wipe(&faults.run.world, machine);
            } else if node.durable().is_recovered() {
                return;
            }
        }
        let (delay, _) = faults.draw_period();
        later(faults, POLL_INTERVAL + delay / 4, move |faults| self.go_on(faults));
    }
}
