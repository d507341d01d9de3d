//! A link whose old connections deliver long after it has healed. TCP doubles the pause between its retransmissions, and
//! a kernel goes on sending what a closed connection or a killed process has left. New connections work meanwhile, so
//! clients can write the same keys again before the requests that failed for them arrive.

use std::rc::Rc;
use std::time::Duration;

use nilas_shards::LinkCondition;

use super::{later, restart, target_on, targets, write_keys};
use crate::cluster::fault::Faults;
use crate::cluster::node::End;
use crate::key::BUCKET;
use crate::scenario::pick;
use crate::write_back::coverage::FaultCount;
use crate::write_back::store::Stores;

/// The longest cut.
const CUT_TIME_MAX: Duration = Duration::from_secs(6);
/// Longer than a node waits for a silent peer before it closes the connection.
const CLOSE_TIME: Duration = Duration::from_secs(4);

/// Cuts the link from one node to the owner of a key, one way or both. Returns false if there is no link.
pub(crate) fn deliver_late(faults: &mut Faults<'_>, stores: &Rc<Stores>) -> bool {
    let (model, mut targets) = (&stores.model, targets(faults));
    let layout = model.layout.borrow().clone();
    let partition = layout.partition(BUCKET, &model.history.borrow().keys[0].name);
    let owner = layout.active(partition).map(|term| term.owner.store);
    targets.sort_by_key(|process| Some(stores.id(process.machine)) != owner);
    let [far, near, ..] = &targets[..] else { return false };
    let mut routes = vec![faults.run.route(near.machine, far.machine)];
    if faults.run.rng.chance(1, 2) {
        routes.push(faults.run.route(far.machine, near.machine));
    }
    let length = faults.draw_up_to(CUT_TIME_MAX);
    let lateness_max = Duration::from_secs(pick(&mut faults.run.rng, &[2, 2, 8, 26]));
    let latency = length + CLOSE_TIME + faults.draw_up_to(lateness_max);
    model.count_fault(FaultCount::LateLinks);
    faults.cut(routes.clone(), length, false);
    model.scene.note(|| format!("what is sent during this cut takes {latency:?}"));
    // The latency applies to what is sent from now on, and healing restores the usual one.
    for (from, to, _) in routes {
        faults.run.world.set_link(from, to, LinkCondition { latency, is_cut: true });
    }
    let arrived = latency + Duration::from_secs(1);
    write_keys(faults, stores, near, model.scene.now().after(arrived));
    if faults.run.rng.chance(1, 4) {
        let (machine, delay) = (near.machine, faults.draw_up_to(Duration::from_secs(1)));
        later(faults, delay, move |faults| {
            if let Some(process) = target_on(faults, machine) {
                restart(faults, &process, End::Killed);
            }
        });
    }
    // The fault lasts until then.
    later(faults, arrived, |_| {});
    true
}
