//! `operations`: every S3 operation beside direct requests and nginx. The measurements are Python,
//! `lakehouse.operations` in tools/end_to_end.

use crate::error::Result;
use crate::wave::{NODE, run_module};

/// Runs the operations with `arguments`, on a build of this checkout unless they name a binary.
pub fn run(arguments: &[String]) -> Result<()> {
    run_module("lakehouse.operations", arguments, &[NODE])
}
