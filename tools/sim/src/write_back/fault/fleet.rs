//! The faults of a fleet of cloud machines, which every third seed has beside the others. Nodes `stop` in order and
//! lose their disks, and members fail in a `partial` way. `redundancy` takes the status at its word, and loses as many
//! stores as it allows, or a whole zone.
//!
//! Faults overlap at random, and then only safety can be checked. A `drill` is one fault in an otherwise healthy cluster,
//! which must also make progress.

mod drill;
mod partial;
pub(crate) mod redundancy;
mod stop;

use std::rc::Rc;

use super::targets;
use crate::cluster::fault::Faults;
use crate::write_back::store::Stores;

/// Draws one of these faults and begins it.
pub(crate) fn begin(faults: &mut Faults<'_>, stores: &Rc<Stores>) {
    let Some(process) = targets(faults).pop() else { return };
    let has_zones = stores.model.scene.scenario.zones > 0;
    match faults.run.rng.below(16) {
        0..4 if !stores.model.scenario.switches_policy => drill::run(faults, stores),
        4..6 => partial::hang_disk_for_a_while(faults, stores, process.machine),
        6 => partial::lose_origin_for_a_while(faults, stores, process),
        7 => partial::refuse_dials_for_a_while(faults, stores, process),
        8..10 => redundancy::lose_when_complete(faults, stores, &process),
        10..13 if has_zones => redundancy::lose_zone(faults, stores, &process),
        _ => stop::erase_some(faults, stores),
    }
}
