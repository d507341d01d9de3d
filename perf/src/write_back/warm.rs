//! Warm GETs of immutable objects under a policy, against the same under a prefix without one.
//! The objects are small, so that a fixed cost per request shows most. A round counts only if its
//! bytes came from the node's memory.

use std::time::Duration;

use nilas_base::KIB;

use super::batch::Batch;
use super::{Bench, Side};
use crate::error::{Error, Result};
use crate::load::{Phases, Stream};
use crate::run::Metric;
use crate::testbed::shuffled;

const CASE: &str = "warm/get-4k-c16";
const SIDES: [(&str, Side); 2] = [("policy", Side::WriteBack), ("no-policy", Side::Relayed)];
const OBJECTS: u64 = 64;
const CONNECTIONS: usize = 16;
/// The target is close to the noise, so the sides alternate in many short turns.
const TURNS_PER_ROUND: usize = 5;
const PHASES: Phases = Phases {
    warm_up: Duration::from_millis(50),
    measured: Duration::from_millis(200),
    cores: Vec::new(),
    busy_poll: false,
};
const MEMORY_SHARE_MIN: f64 = 0.99;
const SENT: [&str; 2] = ["nilas_sent_bytes_total", r#"nilas_sent_bytes_total{tier="data"}"#];

impl Bench<'_> {
    pub(super) fn warm_gets(&mut self) -> Result<()> {
        let mut sides = Vec::new();
        for (name, side) in SIDES {
            let batch = Batch::new(side, "warm", OBJECTS, 4 * KIB);
            self.put(None, &batch, CONNECTIONS)?;
            let stream = Stream { connections: CONNECTIONS, ..batch.gets(self.members.first())? };
            stream.clone().run_each(2 * OBJECTS)?;
            sides.push((name, [stream]));
        }
        let node = self.members.first();
        for _ in 0..self.options.rounds * TURNS_PER_ROUND {
            for (name, streams) in shuffled(&sides) {
                let sent = || Ok::<_, Error>([node.gauge(SENT[0])?, node.gauge(SENT[1])?]);
                let before = sent()?;
                let round = node.observer().round(streams, &PHASES)?;
                let after = sent()?;
                let (all, from_memory) = (after[0] - before[0], after[1] - before[1]);
                if all == 0.0 || from_memory < all * MEMORY_SHARE_MIN {
                    return Err(Error::Failed(format!(
                        "the {name} side was not warm: {from_memory} of {all} bytes came from memory"
                    )));
                }
                self.run.add(CASE, (name, &node.version), round);
            }
        }
        let names = SIDES.map(|(name, _)| name);
        let latency = self.compare(CASE, names, Metric::P50Us);
        self.run.add_ratio(&format!("{CASE}/p50-vs-no-policy"), latency, f64::le, 1.05);
        let cpu = self.compare(CASE, names, Metric::CpuUs);
        self.run.add_figure(&format!("{CASE}/cpu-vs-no-policy"), cpu);
        Ok(())
    }
}
