//! Runs that repeat one of the usual faults. Some rules matter only in a race that one random seed in hundreds has, and any
//! change to the node moves those seeds. With a focus, a test finds the violation of such a rule within a few seeds.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;

use super::{
    LONG_FAULT_TIME, RESTART_TIME, aim, later, link, loss, operator, targets, throttle_for,
    write_keys,
};
use crate::cluster::fault::{Faults, Step};
use crate::cluster::node::{End, Process};
use crate::write_back::Event;
use crate::write_back::scenario::Scenario;
use crate::write_back::store::Stores;

const NODES: usize = 3;

/// The only fault of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Focus {
    /// An owner crashes while the origin holds up its upload.
    CrashDuringUpload,
    /// All nodes crash while the origin holds up a relayed write.
    CrashDuringRelay,
    /// An owner is paused until it has been replaced.
    PausedOwner,
    /// A node is paused just before its takeover is complete.
    PausedTakeover,
    /// The end of a log is damaged just after it was synced.
    DamagedLogEnd,
    /// A link delivers long after it has healed.
    LateLink,
    /// An operator runs `accept-loss` on a node that is only cut off.
    NeedlessAcceptLoss,
}

impl Focus {
    pub(in crate::write_back) fn draw_scenario(self, rng: &mut Rng) -> Scenario {
        let mut scenario = Scenario::draw_for(rng, NODES);
        scenario.focus = Some(self);
        scenario.tolerate = 1;
        scenario.geometry = None;
        scenario.partitions = 1;
        scenario.delete_one_in = Some(3);
        scenario.conditional_one_in = (self == Focus::CrashDuringRelay).then_some(2);
        let cluster = &mut scenario.cluster;
        cluster.first_nodes = NODES;
        cluster.lost_one_in = None;
        cluster.hold = Duration::from_secs(24);
        cluster.duration = Duration::from_secs(4);
        cluster.burst_interval = cluster.duration / 6;
        cluster.fault_interval_max = Some(cluster.duration / 2);
        scenario
    }

    pub(super) fn begin(self, faults: &mut Faults<'_>, stores: &Rc<Stores>) {
        if !faults.is_idle() {
            return;
        }
        match self {
            Focus::CrashDuringUpload => {
                let owner = await_upload(faults, stores);
                crash(faults, &owner);
            }
            Focus::CrashDuringRelay => {
                aim(faults, stores, Event::Relay).iter().for_each(|it| crash(faults, it));
            }
            Focus::PausedOwner => {
                let owner = await_upload(faults, stores);
                faults.pause(owner, LONG_FAULT_TIME + LONG_FAULT_TIME / 2);
            }
            Focus::PausedTakeover => {
                let (owner, stores) = (await_upload(faults, stores), Rc::clone(stores));
                crash(faults, &owner);
                throttle_for(faults, &stores, 3 * LONG_FAULT_TIME);
                later(faults, RESTART_TIME, move |faults| {
                    let claimant = aim(faults, &stores, Event::Activation).remove(0);
                    faults.pause(claimant, LONG_FAULT_TIME + LONG_FAULT_TIME / 2);
                });
            }
            Focus::DamagedLogEnd => _ = loss::damage_latest_writes(faults, stores),
            Focus::LateLink => _ = link::deliver_late(faults, stores),
            Focus::NeedlessAcceptLoss => _ = operator::accept_loss_on_cut_off_node(faults, stores),
        }
    }
}

/// Has the keys written. Mostly returns the owner, at the moment when its first upload arrives.
fn await_upload(faults: &mut Faults<'_>, stores: &Stores) -> Rc<Process> {
    let writer = targets(faults).remove(0);
    write_keys(faults, stores, &writer, stores.model.scene.now());
    aim(faults, stores, Event::Upload).remove(0)
}

fn crash(faults: &mut Faults<'_>, process: &Process) {
    faults.run.end_process(process, End::Killed);
    faults.schedule(RESTART_TIME, Step::Start(process.machine));
}
