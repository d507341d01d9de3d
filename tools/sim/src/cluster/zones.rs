//! Checks that cached bytes stay in their zone.
//! A node that is alone in its zone must never exchange any, and reads in one zone must make no other zone send any.

use std::rc::Rc;

use nilas_cache::metrics::PeerCount;

use super::node::Process;
use super::{FINISH_TIME_MAX, Run, workload};

impl Run {
    /// For an idle cluster whose members agree.
    pub(super) fn check_zones(&self) -> Result<(), String> {
        let scenario = &self.scene.scenario;
        if scenario.zones == 0 {
            return Ok(());
        }
        let running = self.scene.running.borrow().clone();
        self.check_each(|process| {
            let zones = process.cluster.member_zones();
            let is_unknown =
                |it: &&Rc<Process>| zones.get(it.name()).map(String::as_str) != it.cluster.zone();
            if let Some(other) = running.iter().find(is_unknown) {
                return Err(format!("it does not know the zone of {other}"));
            }
            let own = scenario.zone_of(process.machine);
            let is_alone =
                (0..scenario.nodes).filter(|it| scenario.zone_of(*it) == own).count() == 1;
            if is_alone && peer_bytes(process) > 0 {
                return Err("it has exchanged bytes with another zone".to_owned());
            }
            Ok(())
        })?;
        let reader = running.last().expect("the last node always returns");
        let far = || running.iter().filter(|it| it.cluster.zone() != reader.cluster.zone());
        let far_bytes = || far().map(|process| peer_bytes(process)).sum::<u64>();
        let before = far_bytes();
        workload::read_at_once(&self.scene, reader);
        self.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
        match far_bytes() - before {
            0 => Ok(()),
            bytes => Err(format!("reads through {reader} moved {bytes} bytes in other zones")),
        }
    }
}

/// The object bytes that a node has sent to peers and received from them.
fn peer_bytes(process: &Process) -> u64 {
    let total =
        |what: PeerCount| process.node.metrics.total(|shard| shard.peer.counts[what.index()].get());
    total(PeerCount::SentBytes) + total(PeerCount::ReceivedBytes)
}
