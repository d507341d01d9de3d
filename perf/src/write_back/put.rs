//! PUTs of new keys: the time to acknowledgement, and from there until the origin has the data.
//! Background uploads run during a batch, as they do in production, and end before the next one.
//! A batch counts only if the metrics show the intended path and the origin has the right bytes.

use nilas_base::{KIB, MIB};

use super::batch::Batch;
use super::members::Paths;
use super::{Bench, Side};
use crate::error::{Error, Result};
use crate::run::Metric;
use crate::statistic::median;
use crate::testbed::shuffled;

const SMALL_BYTES: u64 = 4 * KIB;
const LARGE_BYTES: u64 = 64 * MIB;
/// PUTs in a batch. A relayed one takes at least 30 ms, and each key must be uploaded and verified.
const RELAYED_PUTS: u64 = 24;
const SERIAL_PUTS: u64 = 256;
const CONCURRENT_PUTS: u64 = 2048;
const CONNECTIONS: usize = 64;

impl Bench<'_> {
    pub(super) fn small_puts(&mut self) -> Result<()> {
        let (case, sides) = ("small/put-4k", [Side::WriteBack.name(), Side::Relayed.name()]);
        let concurrent = "write-back-c64";
        let batches = [
            (sides[0], Side::WriteBack, SERIAL_PUTS, 1),
            (sides[1], Side::Relayed, RELAYED_PUTS, 1),
            (concurrent, Side::WriteBack, CONCURRENT_PUTS, CONNECTIONS),
        ];
        // Opens the connections between the nodes and to the origin.
        self.put(None, &Batch::new(Side::WriteBack, "warm-up", 64, SMALL_BYTES), 8)?;
        let (mut lone_ms, mut backlog_ms) = (Vec::new(), Vec::new());
        for round in 0..self.options.rounds {
            for (name, side, count, connections) in shuffled(batches) {
                let count = self.options.scaled(count);
                let batch = Batch::new(side, &format!("{name}-{round}"), count, SMALL_BYTES);
                let to_origin_ms = self.put(Some((case, name)), &batch, connections)?;
                backlog_ms.extend(to_origin_ms.filter(|_| name == concurrent));
            }
            let lone = Batch::new(Side::WriteBack, &format!("lone-{round}"), 1, SMALL_BYTES);
            lone_ms.extend(self.put(None, &lone, 1)?);
        }
        let latency = self.compare(case, sides, Metric::P50Us);
        self.run.add_ratio(&format!("{case}/p50-vs-relayed"), latency, f64::le, 0.1);
        self.compare(case, [concurrent, sides[0]], Metric::CpuUs);
        let rate = self.compare(case, [concurrent, sides[0]], Metric::RequestsPerSecond);
        self.run.add_ratio(&format!("{case}/rate-c64-vs-c1"), rate, f64::ge, 4.0);
        self.run.add_figure(&format!("{case}/to-origin-ms"), median(&lone_ms));
        self.run.add_figure(&format!("{case}/c64-backlog-to-origin-ms"), median(&backlog_ms));
        Ok(())
    }

    pub(super) fn large_puts(&mut self) -> Result<()> {
        let (case, mut to_origin_ms) = ("large/put-64m", Vec::new());
        for round in 0..self.options.rounds {
            for side in Side::in_turn() {
                let batch = Batch::new(side, &format!("large-{round}"), 1, LARGE_BYTES);
                to_origin_ms.extend(self.put(Some((case, side.name())), &batch, 1)?);
            }
        }
        let sides = [Side::WriteBack, Side::Relayed].map(Side::name);
        self.compare(case, sides, Metric::CpuUs);
        let ratio = self.compare(case, sides, Metric::P50Us);
        self.run.add_ratio(&format!("{case}/time-vs-relayed"), ratio, f64::le, 0.5);
        self.run.add_figure(&format!("{case}/to-origin-ms"), median(&to_origin_ms));
        Ok(())
    }

    /// Writes and verifies a batch, and adds it to a series (case and side) if one is named.
    /// For a written-back batch, returns the milliseconds from its last acknowledgement to its last upload.
    pub(super) fn put(
        &mut self,
        series: Option<(&str, &str)>,
        batch: &Batch,
        connections: usize,
    ) -> Result<Option<f64>> {
        let (node, before) = (self.members.first(), self.members.paths()?);
        let mut acknowledged_at = self.origin.proxy.now();
        let round = self.members.round(|node| {
            batch.put(node, connections).inspect(|_| acknowledged_at = self.origin.proxy.now())
        })?;
        let is_written_back = batch.side == Side::WriteBack;
        if is_written_back {
            self.members.wait_until_clean()?;
        }
        batch.verify_at(self.origin)?;
        check_path(batch, self.members.paths_since(before)?)?;
        if let Some((case, side)) = series {
            self.run.add(case, (side, &node.version), round);
        }
        let to_origin = self.origin.proxy.last_upload_at().since(acknowledged_at);
        Ok(is_written_back.then_some(to_origin.as_secs_f64() * 1e3))
    }
}

/// Fails unless all PUTs of a written-back batch were written back, and none of a relayed one.
pub(super) fn check_path(batch: &Batch, paths: Paths) -> Result<()> {
    let Batch { side, prefix, count, .. } = batch;
    let wanted = if *side == Side::WriteBack { *count } else { 0 };
    match paths.inline + paths.staged {
        written_back if written_back == wanted => Ok(()),
        written_back => Err(Error::Failed(format!(
            "{written_back} of the {count} PUTs under {prefix} were written back, not {wanted}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_put_on_the_other_path_fails_the_batch() {
        let check = |side, inline| {
            check_path(&Batch::new(side, "a", 3, 8), Paths { inline, ..Paths::default() }).is_ok()
        };
        assert_eq!([check(Side::WriteBack, 3), check(Side::WriteBack, 2)], [true, false]);
        assert_eq!([check(Side::Relayed, 0), check(Side::Relayed, 1)], [true, false]);
    }
}
