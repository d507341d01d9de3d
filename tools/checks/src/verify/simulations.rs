//! The simulator's runs, with their seeds in CI and in the long suite.

use std::path::Path;

use super::background::{self, Job};
use super::step;

/// The step, its arguments in CI, and those in the long suite, which alone has clusters of more than five nodes.
const RUNS: [(&str, &str, &str); 8] = [
    ("simulation", "--seeds 100", "--seeds 6000"),
    ("never-worse-sim", "--never-worse --seeds 20", "--never-worse --seeds 1000"),
    ("cluster-sim", "--cluster --seeds 100", "--cluster --large --seeds 20000"),
    ("defaults-sim", "--defaults --seeds 60", "--defaults --seeds 10000"),
    ("write-back-sim", "--write-back --seeds 50", "--write-back --seeds 20000"),
    ("block-sim", "--block --seeds 30", "--block --seeds 10000"),
    ("wal-sim", "--wal --seeds 20", "--wal --seeds 1000"),
    ("promises-sim", "--promises --seeds 15", "--promises --seeds 2000"),
];

pub(super) fn steps<'a>(root: &Path, is_long: bool) -> [(&'static str, Job<'a>); 8] {
    RUNS.map(|(name, default, long)| {
        let mut cargo = step::cargo_command(root);
        cargo.args(["--quiet", "sim"]).args(if is_long { long } else { default }.split(' '));
        (name, background::command(cargo))
    })
}
