//! The suite to run before and after a change: the node beside nginx, which `compare` uses to
//! cancel what the machine did differently in two runs.

use crate::error::Result;
use crate::run::Run;
use crate::server::{start_nginx, start_node};
use crate::testbed::{NodeOptions, Rounds, Testbed};

/// Also the default cases of `compare`.
pub(crate) const CASES: &str =
    "get-4k-c16,get-4k-c64,get-64k-c16,get-1m-c16,head-c16,range-64k-5000rps";

/// Options of `baseline`.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
#[command(mut_arg("rounds", |it| it.default_value("15")))]
#[command(mut_arg("duration_ms", |it| it.default_value("500")))]
pub struct BaselineOptions {
    /// The cases to measure.
    #[arg(long, value_delimiter = ',', default_value = CASES)]
    cases: Vec<String>,
    #[command(flatten)]
    rounds: Rounds,
    #[command(flatten)]
    node: NodeOptions,
}

/// Runs the suite.
pub(crate) fn measure(options: &BaselineOptions) -> Result<Run> {
    let testbed = Testbed::new(&options.cases, options.rounds)?;
    let plan = options.node.plan(testbed.root(), 1)?;
    let mut run = Run::begin("baseline", options);
    let nginx = || start_nginx(testbed.root(), &plan.cores);
    testbed.interleave(&mut run, &[&|| start_node(&plan), &nginx])?;
    Ok(run)
}
