//! `day`: a working day of real engines on a full cache. The measurements are Python,
//! `lakehouse.day` in tools/end_to_end.

use crate::error::Result;
use crate::wave::{NODE, run_module};

/// Runs the day with `arguments`, on a build of this checkout unless they name a binary.
pub fn run(arguments: &[String]) -> Result<()> {
    run_module("lakehouse.day", arguments, &[NODE])
}
