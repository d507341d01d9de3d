//! A directed run for data files that go to the origin while their PUT is staged. Each is deleted soon afterwards, so a
//! late request that its owner has not accounted for brings the file back.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;

use super::history::Content;
use super::scenario::{LARGE_PUT_BYTES, Scenario};
use super::{LAYOUT_SPREAD_TIME, MUTABLE_NAMES, Simulation};
use crate::cluster::{FINISH_TIME_MAX, Run};

const NODES: usize = 3;
const ROUNDS: usize = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// Writes and deletes such files while the origin fails or delays requests. Returns the violations.
pub fn put_and_delete(seed: u64) -> Vec<String> {
    let mut rng = Rng::from_seed(seed);
    let mut scenario = Scenario::draw_for(&mut rng, NODES);
    (scenario.has_room, scenario.has_large_puts) = (true, true);
    (scenario.mutable_keys, scenario.works_during_drain) = (MUTABLE_NAMES.len(), false);
    (scenario.cluster.first_nodes, scenario.cluster.lost_one_in) = (NODES, Some(3));
    let mut simulation = Simulation::start(scenario, rng, false);
    let result = play(&mut simulation);
    simulation.outcome(seed, result).violations
}

fn play(simulation: &mut Simulation) -> Result<(), String> {
    let model = Rc::clone(&simulation.model);
    simulation.enable()?;
    simulation.run.pass(LAYOUT_SPREAD_TIME)?;
    model.has_origin_faults.set(true);
    for key in 0..model.scenario.mutable_keys {
        let (mut client, reactor) = (simulation.client(), model.scene.reactor.clone());
        model.scene.spawn(async move {
            for _ in 0..ROUNDS {
                let content = Content::new(client.draw_bytes(LARGE_PUT_BYTES), Vec::new());
                client.put(key, content).await;
                reactor.sleep(PAUSE).await;
                client.delete(key).await;
                reactor.sleep(PAUSE).await;
            }
        });
    }
    simulation.run.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
    model.has_origin_faults.set(false);
    simulation.drain()?;
    simulation.run.pass(model.last_delay_end.get().since(model.scene.now()))?;
    simulation.read_bucket()
}
