//! Orderly stops that erase the disk: of any number of nodes, at once or staggered, and with a backlog.

use std::rc::Rc;
use std::time::Duration;

use crate::cluster::fault::Faults;
use crate::cluster::node::Process;
use crate::scenario::pick;
use crate::write_back::FleetCount;
use crate::write_back::fault::{later, read_keys, targets, throttle_for, when, write_keys};
use crate::write_back::store::{StopPlan, Stores};

/// How long clients write before the first stop, at most.
const WRITING_TIME_MAX: Duration = Duration::from_millis(600);
/// How long the origin then goes on throttling, at most.
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(4);

/// Stops some nodes in whatever state the cluster is. Often no replacement starts until the last has stopped.
pub(crate) fn erase_some(faults: &mut Faults<'_>, stores: &Rc<Stores>) {
    let plan = StopPlan::erasing(&mut faults.run.rng);
    let stopping = begin(faults, stores, plan);
    let mut kept_down = Vec::new();
    if faults.run.rng.chance(1, 2) {
        kept_down.extend(stopping.iter().map(|process| process.machine));
    }
    kept_down.iter().for_each(|machine| faults.keep_down(*machine));
    let have_ended =
        move |faults: &mut Faults<'_>| stopping.iter().all(|it| it.has_ended(&faults.run.scene));
    let stores = Rc::clone(stores);
    when(faults, have_ended, move |faults| {
        kept_down.iter().for_each(|machine| faults.allow_start(*machine));
        read_keys(faults, &stores);
    });
}

/// Builds up a backlog, and schedules the stops. Returns the processes that will stop. At least one must be running.
pub(crate) fn begin(
    faults: &mut Faults<'_>,
    stores: &Rc<Stores>,
    plan: StopPlan,
) -> Vec<Rc<Process>> {
    let (model, mut stopping) = (&stores.model, targets(faults));
    if faults.run.rng.chance(3, 4) {
        stopping.truncate(1 + faults.run.rng.below(stopping.len() as u64) as usize);
    }
    let writing_time = faults.draw_up_to(WRITING_TIME_MAX);
    if faults.run.rng.chance(3, 4) {
        let length = writing_time + faults.draw_up_to(THROTTLE_TIME_MAX);
        throttle_for(faults, stores, length);
        write_keys(faults, stores, &stopping[0], model.scene.now());
    }
    let spread = Duration::from_millis(pick(&mut faults.run.rng, &[1, 1, 300, 2000, 6000]));
    let has_drains = faults.run.rng.chance(1, 3) && !model.scene.scenario.is_standalone;
    for process in stopping.iter().cloned() {
        stores.plan_stop(process.machine, plan);
        if has_drains && faults.run.rng.chance(3, 4) {
            model.scene.note(|| format!("{process} is drained"));
            model.count_fleet(FleetCount::DrainingStops);
            process.cluster.drain();
        }
        let delay = writing_time + faults.draw_up_to(spread);
        later(faults, delay, move |faults| faults.shut_down(process));
    }
    stopping
}
