//! `repeated`: a warm, repeated query on each kind of table, with default settings. The measurements are Python,
//! `lakehouse.repeated_speed` in tools/end_to_end.

use crate::error::Result;
use crate::wave::{NODE, run_module};

/// Runs the measurements with `arguments`, on a build of this checkout unless they name a binary.
pub fn run(arguments: &[String]) -> Result<()> {
    run_module("lakehouse.repeated_speed", arguments, &[NODE])
}
