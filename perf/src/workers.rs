//! `workers`: runs beside runc, and the job queue beside graphile-worker. This file builds the binaries and starts the
//! measurements, which are Python: `lakehouse.workers_speed` in tools/end_to_end.

use crate::error::Result;
use crate::query::QUERY;
use crate::server::build;
use crate::wave::{Binary, NODE, run_module};

pub(crate) const PLATFORM: Binary = Binary {
    flag: "--platform-binary",
    build: || build("release", "nilas-platform", "nilas-platform"),
};

/// Runs the measurements with `arguments`, on optimised builds unless they name the binaries.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    run_module("lakehouse.workers_speed", arguments, &[NODE, QUERY, PLATFORM])
}
