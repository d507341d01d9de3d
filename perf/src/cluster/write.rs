//! Writes: the latency of a small PUT, and the CPU time that its invalidation costs the node that
//! sends it and a node that receives it. A round counts only if every peer was told of every write
//! and acknowledged it.

use std::time::Duration;

use super::read::DISTANT;
use super::sides::{PEERS, Setup};
use super::{CLUSTER, SINGLE, Suite};
use crate::error::{Error, Result};
use crate::link::Link;
use crate::load::{Phases, Stream, run_load};
use crate::option::from_flags;
use crate::run::Metric;
use crate::server::{Server, start_upload_origin};
use crate::statistic::median;
use crate::workload::Workload;

/// Enough keys that no two writes in flight have the same one.
const PUTS: &str = "--mix put --size 4KiB --objects 1024 --distribution scan";
const INVALIDATIONS_SENT: &str = "nilas_cluster_messages_sent_total{kind=\"invalidation\"}";
const UNACKNOWLEDGED: &str = "nilas_cluster_unacknowledged_invalidations_total";

impl Suite {
    pub(super) fn puts(&mut self) -> Result<()> {
        let case = "put/put-4k-c1";
        self.measure_puts(case, DISTANT, 1)?;
        self.compare(case, Metric::P50Us, f64::le, 1.05);
        Ok(())
    }

    /// With one connection every message travels alone. With more, they share records and wake-ups.
    pub(super) fn invalidations(&mut self) -> Result<()> {
        for (case, connections) in [("invalidation/put-4k-c1", 1), ("invalidation/put-4k-c32", 32)]
        {
            let receiver_us = self.measure_puts(case, Link::NONE, connections)?;
            let [member_us, single_us] =
                [CLUSTER, SINGLE].map(|side| self.run.values(case, side, Metric::CpuUs));
            let added = member_us.iter().zip(&single_us).map(|(member, single)| member - single);
            let sender_us: Vec<f64> = added.map(|added_us| added_us / PEERS as f64).collect();
            for (name, values) in [
                ("sender-cpu-us-per-peer", sender_us),
                ("receiver-cpu-us", receiver_us),
                ("single-cpu-us", single_us),
            ] {
                self.run.add_figure(&format!("{case}/{name}"), median(&values));
            }
        }
        Ok(())
    }

    /// Adds the rounds of both sides. Returns, for each round, a peer's CPU time per write in µs.
    fn measure_puts(&mut self, case: &str, link: Link, connections: usize) -> Result<Vec<f64>> {
        let workload = Workload::new(from_flags(PUTS))?;
        let origin = start_upload_origin(link, false, &self.phases.cores)?;
        // The warm-up is a load of its own, so that the peers' CPU time covers only measured writes.
        let measured = Phases { warm_up: Duration::ZERO, ..self.phases.clone() };
        let warm_up = Phases { measured: self.phases.warm_up, ..measured.clone() };
        let mut receiver_us = Vec::new();
        for _ in 0..self.options.rounds.rounds {
            let sides = self.start(&origin, Setup::default())?;
            for node in sides.in_turn() {
                let stream = workload.stream(&node.destination(), &node.requester());
                let streams = [Stream { connections, ..stream }];
                if !warm_up.measured.is_zero() {
                    run_load(&streams, &warm_up, &mut || Ok(()))?;
                }
                let times = || sides.peers.iter().map(Server::processor_time).collect();
                let before: Result<Vec<_>> = times();
                let round = node.observer().round(&streams, &measured)?;
                let (before, after, writes) = (before?, times()?, round.1.completed());
                if node.name == CLUSTER {
                    check_broadcast(node, writes)?;
                    let used = after.iter().zip(&before).map(|(now, then)| now.since_ns(then));
                    let used_us = used.sum::<u64>() as f64 / 1e3;
                    receiver_us.push(used_us / PEERS as f64 / writes as f64);
                }
                self.run.add(case, (node.name, &node.version), round);
            }
        }
        Ok(receiver_us)
    }
}

fn check_broadcast(member: &Server, writes: u64) -> Result<()> {
    let (sent, unacknowledged) = (member.gauge(INVALIDATIONS_SENT)?, member.gauge(UNACKNOWLEDGED)?);
    if sent >= writes as f64 * PEERS as f64 && unacknowledged == 0.0 {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "the peers did not take part in every write: for {writes} writes and {PEERS} peers, \
         {sent} invalidations were sent and {unacknowledged} not acknowledged; is the machine idle?"
    )))
}
