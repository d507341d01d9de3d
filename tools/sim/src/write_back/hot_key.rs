//! A directed run for a key that exists at the origin and is overwritten many times in each round trip to it.
//! Uploads must still finish, or flushes and commits would wait for as long as the overwrites last.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;

use super::history::Content;
use super::scenario::Scenario;
use super::{Simulation, call};

/// Flushes during the overwrites. Returns how many of those were acknowledged until the flush had finished.
pub fn flush_during_overwrites(seed: u64) -> Result<u64, String> {
    let mut rng = Rng::from_seed(seed);
    let mut scenario = Scenario::draw_for(&mut rng, 1);
    (scenario.has_room, scenario.disk.sync_delay_us_max) = (true, 200);
    scenario.cluster.origin_delay_us_max = 400_000;
    scenario.cluster.network.delay_us_max = 300;
    let mut simulation = Simulation::start(scenario, rng, false);
    simulation.add_old_object()?;
    simulation.enable()?;
    let (mut client, writes) = (simulation.client(), Rc::new(Cell::new(0)));
    let (scene, counted) = (Rc::clone(&simulation.model.scene), Rc::clone(&writes));
    simulation.model.scene.reactor.spawn(async move {
        loop {
            let content = Content::new(client.draw_bytes(100), Vec::new());
            let is_acknowledged = client.put(0, content).await;
            counted.update(|count| count + u64::from(is_acknowledged));
            scene.reactor.sleep(Duration::from_millis(5)).await;
        }
    });
    simulation.run.pass(Duration::from_millis(100))?;
    call(&simulation.run, async |node| node.flush(None).await)?;
    Ok(writes.get())
}
