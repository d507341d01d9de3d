//! `large-node`: a node with the shards and memory of a large machine. The measurements are Python,
//! `lakehouse.large_node` in tools/end_to_end, and start this program again to generate hits.

use crate::error::Result;
use crate::search::PERF;
use crate::wave::{NODE, run_module};

/// Runs the measurements with `arguments`, on a build of this checkout unless they name a binary.
pub fn run(arguments: &[String]) -> Result<()> {
    run_module("lakehouse.large_node", arguments, &[NODE, PERF])
}
