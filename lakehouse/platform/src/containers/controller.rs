//! The task that measures one container's demand, applies the scaling decisions, and owns the tasks of its replicas.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::fleet::{Mode, Phase};
use super::home::Home;
use super::service::Service;
use super::{replica, scaling};
use crate::containers::Containers;
use crate::shared::services::capacity::Demand;

/// The precision of `idle` and the other deadlines. Requests and replicas wake the controller at once.
const TICK: Duration = Duration::from_millis(250);

/// Returns once the term has ended and no replica is left.
pub(super) async fn run(containers: Arc<Containers>, service: Arc<Service>) {
    let mut replicas = JoinSet::new();
    let mut tidied_for = None;
    loop {
        // Without replicas, nothing writes or restores a snapshot meanwhile.
        if replicas.is_empty() {
            let (mode, latest) = {
                let fleet = &service.state().fleet;
                (fleet.mode, Arc::clone(&fleet.latest.revision))
            };
            let target = (mode, latest.revision);
            if mode != Mode::Closing && tidied_for.replace(target) != Some(target) {
                let deployed = (mode != Mode::Undeployed).then_some(&*latest);
                Home::new(&containers, &service.name).discard_stale_snapshot(deployed).await;
            }
        }
        let has_deadlines = {
            let (state, now) = (&mut *service.state(), Instant::now());
            let (demand, waiting) = (state.take_demand_max(), state.waiting());
            state.fleet.measure(demand, now);
            let next = Demand::of(&containers, &state.fleet.latest.revision.record);
            // A replica that can never fit fails, so none waits for room.
            let shortfall = next.map(|it| containers.capacity.shortfall(&it)).unwrap_or_default();
            for number in scaling::settle(&mut state.fleet, waiting, shortfall, now) {
                let task = replica::run(Arc::clone(&containers), Arc::clone(&service), number);
                replicas.spawn(task);
            }
            service.serve_waiting(state, now);
            if state.fleet.mode == Mode::Closing && replicas.is_empty() {
                return;
            }
            let fleet = &state.fleet;
            fleet.wanted > 0 || fleet.count(Phase::Draining) + fleet.count(Phase::Starting) > 0
        };
        service.controlled.send_replace(());
        tokio::select! {
            () = service.needs_control.notified() => {}
            () = sleep(TICK), if has_deadlines => {}
            Some(ended) = replicas.join_next() => ended.expect("a replica's task does not panic"),
        }
    }
}
