//! The part of an orderly stop that concerns the store, in the order of `nilas_engine::node::Node::stop`. A machine may
//! erase its disk when it stops, as one with instance storage does. That does not count as a loss, and any number of
//! machines may do it.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;
use nilas_write_back::Afterwards;

use super::Stores;
use crate::cluster::node::Process;
use crate::scenario::pick;
use crate::write_back::FleetCount;
use crate::write_back::scenario::Scenario;

/// The default of `write_back.stop_timeout`.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(50);
const DRAIN_TIME_MAX: Duration = Duration::from_secs(600);
/// How long devices and WAL streams are each given for their last uploads.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(3);
/// How much longer than its limit a stop may take. It includes a pause of the process.
const OVERRUN_MAX: Duration = Duration::from_secs(45);

/// How a machine's next orderly stop goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StopPlan {
    /// `write_back.stop_timeout`.
    limit: Duration,
    erasure: Erasure,
    /// Whether it is a violation if something still depends on the disk.
    must_release: bool,
}

/// Whether a machine's disk is erased after its stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Erasure {
    Never,
    IfReleased,
    Always,
}

impl StopPlan {
    /// For a healthy cluster.
    pub(crate) const MUST_ERASE: StopPlan =
        StopPlan { limit: STOP_TIMEOUT, erasure: Erasure::IfReleased, must_release: true };

    /// For a drained node. It has no limit, so this one only tells a drain that never ends.
    pub(crate) const AFTER_DRAIN: StopPlan =
        StopPlan { limit: DRAIN_TIME_MAX, ..StopPlan::MUST_ERASE };

    /// For a machine that has so long to stop. If that `is_final`, it is erased whatever its node says.
    pub(crate) fn after(notice: Duration, is_final: bool) -> StopPlan {
        let erasure = if is_final { Erasure::Always } else { Erasure::IfReleased };
        StopPlan { limit: notice, erasure, must_release: false }
    }

    /// For a cluster with other faults.
    pub(crate) fn erasing(rng: &mut Rng) -> StopPlan {
        let limit = Duration::from_secs(pick(rng, &[1, 5, 20, STOP_TIMEOUT.as_secs()]));
        StopPlan { limit, erasure: Erasure::IfReleased, must_release: false }
    }

    /// For a stop that no fault has planned. Short limits leave the takeover to the remaining nodes.
    fn draw(scenario: &Scenario, rng: &mut Rng) -> StopPlan {
        if scenario.is_fleet && rng.chance(1, 2) {
            return StopPlan::erasing(rng);
        }
        let limit = Duration::from_millis(pick(rng, &[0, 0, 500, 3000]));
        StopPlan { limit, erasure: Erasure::Never, must_release: false }
    }
}

impl Stores {
    /// Decides how the process on a machine stops, if it stops in order.
    pub(crate) fn plan_stop(&self, machine: usize, plan: StopPlan) {
        self.stores.borrow_mut()[machine].stop_plan = Some(plan);
    }

    pub(super) async fn stop(self: Rc<Self>, process: Rc<Process>) {
        let model = &self.model;
        let planned = self.stores.borrow_mut()[process.machine].stop_plan.take();
        let plan =
            planned.unwrap_or_else(|| StopPlan::draw(&model.scenario, &mut self.rng.borrow_mut()));
        let stopping = self.run_stop_sequence(&process, plan);
        if model.scene.reactor.timeout(plan.limit + OVERRUN_MAX, stopping).await.is_err() {
            model.violation(&format!("{process} does not stop: {plan:?}"));
        }
    }

    async fn run_stop_sequence(&self, process: &Process, plan: StopPlan) {
        let (model, scene) = (&self.model, &self.model.scene);
        let node = process.write_back.as_ref().expect("a machine with a store has write-back");
        node.durable().finish_serving();
        if let Some(blocks) = &process.blocks {
            // What is not uploaded by then stays in the log, and `leave` must account for it.
            let _ = scene.reactor.timeout(UPLOAD_TIME_MAX, blocks.shut_down()).await;
        }
        let dependents = node.leave(plan.limit, Afterwards::Exits).await;
        scene.note(|| format!("{process} leaves with {plan:?}; dependents: {dependents:?}"));
        if dependents.is_empty() || plan.erasure == Erasure::Always {
            let is_erased = plan.erasure != Erasure::Never;
            self.stores.borrow_mut()[process.machine].is_erased_at_exit = is_erased;
        } else if plan.must_release {
            model.violation(&format!("{process} is still needed without a fault: {dependents:?}"));
        } else {
            model.count_fleet(FleetCount::StopsWithDependents);
        }
        if let Some(wal) = &process.wal {
            wal.stop(UPLOAD_TIME_MAX).await;
        }
        node.stop().await;
    }
}
