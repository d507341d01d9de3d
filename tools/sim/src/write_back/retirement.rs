//! Directed runs for a drained node. Random runs rarely drain all nodes at once, or stop one just after an outage.

use std::time::Duration;

use nilas_write_back::Afterwards;

use super::store::STOP_TIMEOUT;
use super::{call, slowness};
use crate::cluster::{FINISH_TIME_MAX, Run};

/// How long a takeover is given after it has become due.
const TAKEOVER_TIME: Duration = Duration::from_secs(10);
/// Long enough for a takeover to fail.
const OUTAGE_TIME: Duration = Duration::from_secs(6);

/// Drains one node until nothing depends on its store, and then the others. Returns how many logs it takes over
/// after that.
pub fn takeovers_after_retirement(seed: u64) -> Result<u64, String> {
    let simulation = slowness::start(seed, Duration::from_millis(2))?;
    let mut others = simulation.model.scene.running.borrow().clone();
    let retired = others.remove(seed as usize % others.len());
    let node = retired.write_back.clone().ok_or("the node has no write-back")?;
    let is_needed = |run: &Run| {
        let node = node.clone();
        call(run, async move |_| Ok(node.is_needed().await))
    };
    retired.cluster.drain();
    simulation.run.wait_until(FINISH_TIME_MAX, |run| match is_needed(run)? {
        true => Err("the drained node is still needed".to_owned()),
        false => Ok(()),
    })?;
    let takeovers_before = node.metrics().takeovers;
    others.iter().for_each(|process| process.cluster.drain());
    simulation.run.pass(simulation.model.scenario.repair_delay + TAKEOVER_TIME)?;
    Ok(node.metrics().takeovers - takeovers_before)
}

/// Drains one node during an outage of the origin, so that its logs fail to move, and stops it when the origin is back.
/// Returns what depends on its store in the end.
pub fn dependents_after_failed_move(seed: u64) -> Result<Vec<String>, String> {
    let simulation = slowness::start(seed, Duration::from_millis(2))?;
    let process = simulation.run.process_on(0).ok_or("the node does not run")?;
    let node = process.write_back.clone().ok_or("the node has no write-back")?;
    simulation.model.scene.origin_outages.set(1);
    process.cluster.drain();
    simulation.run.pass(OUTAGE_TIME)?;
    simulation.model.scene.origin_outages.set(0);
    process.cluster.begin_leaving();
    call(&simulation.run, async move |_| Ok(node.leave(STOP_TIMEOUT, Afterwards::WaitsAgain).await))
}
