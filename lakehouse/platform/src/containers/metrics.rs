//! The metrics of containers. Only the leader has samples.

use nilas_service::exposition::Exposition;

use super::fleet::Phase;
use crate::containers::Containers;

/// Of one container, in this term.
#[derive(Clone, Copy, Default)]
pub(super) struct Counters {
    pub starts: u64,
    pub failed_starts: u64,
    pub refusals: u64,
}

pub(crate) fn write(containers: &Containers, page: &mut Exposition) {
    let services = containers.deployed();
    let states = || services.iter().map(|it| (("container", it.name.as_str()), it.state()));

    let help = "Replicas of a container, including frozen ones and those that start or stop.";
    let mut replicas = page.gauge("nilas_platform_container_replicas", help);
    for (name, state) in states() {
        replicas.sample(&[name], state.fleet.replicas.len() - state.fleet.count(Phase::Queued));
    }
    let help = "Requests and WebSockets of a container, by state: in_flight or waiting.";
    let mut requests = page.gauge("nilas_platform_container_requests", help);
    for (name, state) in states() {
        requests.sample(&[name, ("state", "in_flight")], state.fleet.in_flight());
        requests.sample(&[name, ("state", "waiting")], state.waiting());
    }
    let help = "Replicas that were started or woken, by outcome: succeeded or failed.";
    let mut starts = page.counter("nilas_platform_container_starts_total", help);
    for (name, state) in states() {
        starts.sample(&[name, ("outcome", "succeeded")], state.counters.starts);
        starts.sample(&[name, ("outcome", "failed")], state.counters.failed_starts);
    }
    let help =
        "Requests that got no replica, because the container failed, was paused or was overloaded.";
    let mut refusals = page.counter("nilas_platform_container_refusals_total", help);
    for (name, state) in states() {
        refusals.sample(&[name], state.counters.refusals);
    }
}
