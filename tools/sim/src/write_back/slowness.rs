//! Directed runs for nodes that are slow but alive, as under overload. Random runs excuse any failure during a fault,
//! so they cannot show that such a node costs only time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;

use super::history::Content;
use super::scenario::{CHUNK_BYTES, Scenario};
use super::{LAYOUT_SPREAD_TIME, Simulation, status};
use crate::cluster::{FINISH_TIME_MAX, Run};

const NODES: usize = 4;
const PARTITIONS: u64 = 4;
const WRITERS: usize = 4;
/// How long clients write before and after a pause.
const WRITING_TIME: Duration = Duration::from_millis(300);

/// Four nodes with a policy, and no faults.
pub(super) fn start(seed: u64, sync_time_max: Duration) -> Result<Simulation, String> {
    let mut rng = Rng::from_seed(seed);
    let mut scenario = Scenario::draw_for(&mut rng, NODES);
    (scenario.tolerate, scenario.geometry, scenario.partitions) = (1, None, PARTITIONS);
    (scenario.has_room, scenario.cluster.first_nodes) = (true, NODES);
    (scenario.mutable_keys, scenario.cluster.lost_one_in) = (WRITERS, None);
    scenario.disk.sync_delay_us_max = sync_time_max.as_micros() as u64;
    // Allows failed requests, so that they can be counted.
    scenario.cluster.fault_interval_max = Some(Duration::MAX);
    let mut simulation = Simulation::start(scenario, rng, false);
    simulation.enable()?;
    Ok(simulation)
}

/// Pauses one node while small and erasure-coded PUTs go on. Returns how many succeeded, and how many failed.
pub fn writes_across_pause(seed: u64, pause: Duration) -> Result<(u64, u64), String> {
    let mut simulation = start(seed, Duration::from_millis(2))?;
    simulation.run.pass(LAYOUT_SPREAD_TIME)?;
    let (scene, counts) = (Rc::clone(&simulation.model.scene), Rc::new(Cell::new((0, 0))));
    let end = scene.now().after(pause + 2 * WRITING_TIME);
    for key in 0..WRITERS {
        let (mut client, counts) = (simulation.client(), Rc::clone(&counts));
        scene.spawn(async move {
            while client.model.scene.now() < end {
                let length = if client.rng.chance(1, 2) { 100 } else { 3 * CHUNK_BYTES };
                let content = Content::new(client.draw_bytes(length), Vec::new());
                let is_done = client.put(key, content).await;
                counts.update(|(done, failed)| {
                    (done + u64::from(is_done), failed + u64::from(!is_done))
                });
                client.model.scene.reactor.sleep(Duration::from_millis(20)).await;
            }
        });
    }
    let paused = Rc::clone(&scene.running.borrow()[seed as usize % NODES]);
    simulation.run.pass(WRITING_TIME)?;
    paused.host.set_paused(true);
    simulation.run.pass(pause)?;
    paused.host.set_paused(false);
    simulation.run.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
    Ok(counts.get())
}

/// Enables a policy on slow disks. Returns the changes of the layout beyond those that takeovers need if none fails.
pub fn surplus_layout_changes(seed: u64, sync_time_max: Duration) -> Result<u64, String> {
    // The policy is announced and activated, and each partition is claimed and activated.
    let needed = 2 + 2 * PARTITIONS;
    Ok(status(&start(seed, sync_time_max)?.run)?.revision.saturating_sub(needed))
}
