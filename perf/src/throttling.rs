//! `throttling`: cold reads from an origin that throttles. The measurements are Python,
//! `lakehouse.throttling_speed` in tools/end_to_end.

use crate::error::Result;
use crate::wave::{NODE, run_module};

/// Runs the measurements with `arguments`, on a build of this checkout unless they name a binary.
pub fn run(arguments: &[String]) -> Result<()> {
    run_module("lakehouse.throttling_speed", arguments, &[NODE])
}
