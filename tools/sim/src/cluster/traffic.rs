//! Counts the control messages that each node of a healthy cluster sends: gossip while idle, and invalidations for
//! writes that are spread over all nodes.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;
use nilas_cache::metrics::PeerCount;

use super::scenario::Scenario;
use super::{AGREEMENT_TIME_MAX, FINISH_TIME_MAX, Run, Size, workload};

/// How long gossip about the start takes to die down, and how long idle gossip is counted.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// How long clients write.
const WRITE_TIME: Duration = Duration::from_secs(10);

/// Messages sent, as averages over the nodes.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    /// Gossip packets per node and second.
    pub gossip_per_second: f64,
    /// Invalidations per write, all sent by the writing node.
    pub invalidations_per_write: f64,
    /// Invalidations per node and second, while the whole cluster takes one write a second.
    pub invalidations_per_second: f64,
}

/// Runs a cluster of so many nodes without faults.
///
/// # Errors
/// With what went wrong in the run.
pub fn measure(nodes: usize) -> Result<Traffic, String> {
    let mut rng = Rng::from_seed(1);
    let scenario = Scenario {
        first_nodes: nodes,
        burst_interval: Duration::from_millis(100),
        write_one_in: 1,
        purge_one_in: None,
        bypass_one_in: None,
        lost_one_in: None,
        ..Scenario::draw(&mut rng, Size::Exactly(nodes))
    };
    let mut run = Run::start(scenario, rng, false);
    run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
    run.pass(IDLE_TIME)?;
    let gossip_before = run.sent(PeerCount::GossipSent);
    run.pass(IDLE_TIME)?;
    let gossip = run.sent(PeerCount::GossipSent) - gossip_before;
    let (scene, rng) = (Rc::clone(&run.scene), Rng::from_seed(run.rng.next_u64()));
    scene.spawn(workload::client(Rc::clone(&scene), rng, scene.now().after(WRITE_TIME)));
    run.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
    let writes = scene.history.borrow().writes.iter().filter(|it| it.writer.is_some()).count();
    let invalidations_per_write = run.sent(PeerCount::InvalidationsSent) / writes as f64;
    Ok(Traffic {
        gossip_per_second: gossip / nodes as f64 / IDLE_TIME.as_secs_f64(),
        invalidations_per_write,
        invalidations_per_second: invalidations_per_write / nodes as f64,
    })
}

impl Run {
    /// The total of a count over all nodes.
    fn sent(&self, what: PeerCount) -> f64 {
        let running = self.scene.running.borrow();
        let of_nodes = running.iter().map(|process| {
            process.node.metrics.total(|shard| shard.peer.counts[what.index()].get())
        });
        of_nodes.sum::<u64>() as f64
    }
}
