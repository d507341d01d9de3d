//! `query`: the speed of `nilas-query` beside DuckDB and Trino. This file builds the binaries and
//! starts the measurements, which are Python: `lakehouse.query_speed` in tools/end_to_end.

use crate::error::Result;
use crate::server::build;
use crate::wave::{Binary, NODE, run_module};

pub(crate) const QUERY: Binary = Binary {
    flag: "--query-binary",
    build: || build("release-query", "nilas-query", "nilas-query"),
};

/// Runs the measurements with `arguments`, on optimised builds unless they name the binaries.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    run_module("lakehouse.query_speed", arguments, &[NODE, QUERY])
}
