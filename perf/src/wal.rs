//! `wal`: Postgres commits and recovery through a node, beside Postgres's own tools. This file builds the
//! binaries and starts the measurements, which are Python: `lakehouse.wal_speed` in tools/end_to_end.

use crate::error::Result;
use crate::server::build_with_cache;
use crate::wave::{Binary, NODE, run_module};

pub(crate) const CLI: Binary = Binary { flag: "--cli-binary", build: || build_with_cache("nilas") };

/// Runs the measurements with `arguments`, on optimised builds unless they name the binaries.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    run_module("lakehouse.wal_speed", arguments, &[NODE, CLI])
}
