//! The commands that write and read JSON records. Results go to standard output; progress and the
//! record's path go to standard error.

use std::io::Write;

use crate::bars::{self, BarsOptions};
use crate::baseline::{self, BaselineOptions};
use crate::cluster::{self, ClusterOptions};
use crate::compare::{CalibrateOptions, CompareOptions, Compared, calibrate, compare};
use crate::error::{Error, Result};
use crate::keep::Keep;
use crate::load_test::{self, LoadOptions};
use crate::peers::{self, PeersOptions};
use crate::report::{self, ReportOptions};
use crate::run::{Run, ratio_table, series_tables};
use crate::testbed::progress;
use crate::write_back::{self, WriteBackOptions};

/// A command's own options, and those of its record.
#[derive(Debug, clap::Args)]
pub struct Recorded<T: clap::Args> {
    #[command(flatten)]
    options: Box<T>,
    #[command(flatten)]
    keep: Keep,
}

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub enum Harness {
    /// Generates S3 load against an endpoint, or against a node that it starts.
    Load(Recorded<LoadOptions>),
    /// The two-minute suite to record before and after a change.
    Baseline(Recorded<BaselineOptions>),
    /// Compares two server binaries or two records; fails on a regression and names it.
    Compare(Recorded<CompareOptions>),
    /// Compares a binary with itself 20 times: the false-alarm rate of `compare` on this machine.
    Calibrate(Recorded<CalibrateOptions>),
    /// The same warm GETs from the node, the origin, nginx, Varnish, s3fs, hyper and glommio.
    Peers(Recorded<PeersOptions>),
    /// Measures every performance aim as a ratio.
    Bars {
        /// Print one line of JSON instead of a table.
        #[arg(long)]
        json: bool,
        /// Fail when an aim is missed.
        #[arg(long)]
        gate: bool,
        /// What is measured.
        #[command(flatten)]
        recorded: Recorded<BarsOptions>,
    },
    /// Measures three nodes in a cluster against a single node, each target as a ratio.
    Cluster {
        /// Print one line of JSON instead of a table.
        #[arg(long)]
        json: bool,
        /// Fail when a target is missed.
        #[arg(long)]
        gate: bool,
        /// What is measured.
        #[command(flatten)]
        recorded: Recorded<ClusterOptions>,
    },
    /// Measures write-back against relayed writes on the same nodes, each target as a ratio.
    WriteBack {
        /// Print one line of JSON instead of a table.
        #[arg(long)]
        json: bool,
        /// Fail when a target is missed.
        #[arg(long)]
        gate: bool,
        /// What is measured.
        #[command(flatten)]
        recorded: Recorded<WriteBackOptions>,
    },
    /// Writes an HTML report and SVG plots from JSON records.
    Report(ReportOptions),
    /// TPC-H and TPC-DS queries by real engines: direct, cold and warm.
    #[command(disable_help_flag = true)]
    Wave {
        /// Passed on to `python -m lakehouse.wave`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures a block device beside nbdkit and beside plain objects, each target as a ratio.
    #[command(disable_help_flag = true)]
    Block {
        /// Passed on to `python -m lakehouse.block_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures Postgres commits beside pg_receivewal, and a recovery beside cp, each target as a ratio.
    #[command(disable_help_flag = true)]
    Wal {
        /// Passed on to `python -m lakehouse.wal_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures nilas-query beside DuckDB and Trino on the same tables, each target as a ratio.
    #[command(disable_help_flag = true)]
    Query {
        /// Passed on to `python -m lakehouse.query_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures vector search and graph traversal beside FAISS, DuckDB and NetworkX.
    #[command(disable_help_flag = true)]
    Search {
        /// Passed on to `python -m lakehouse.search_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Builds and searches a vector index, for `search`.
    #[command(hide = true)]
    SearchWorker,
    /// Plots queries per second against recall, for `search`.
    #[command(hide = true)]
    SearchPlot {
        /// The plot's title.
        title: String,
        /// The points of each side, as JSON.
        curves: String,
    },
}

impl Harness {
    /// Runs the command.
    pub fn run(self) -> Result<()> {
        match self {
            Harness::Load(it) => finish_series(&load_test::measure(&it.options)?, &it.keep),
            Harness::Baseline(it) => finish_series(&baseline::measure(&it.options)?, &it.keep),
            Harness::Peers(it) => finish_series(&peers::measure(&it.options)?, &it.keep),
            Harness::Compare(it) => finish_comparison(compare(&it.options)?, &it.keep),
            Harness::Calibrate(it) => finish_comparison(calibrate(&it.options)?, &it.keep),
            Harness::Bars { json, gate, recorded: Recorded { options, keep } } => {
                finish_bars(&bars::measure(&options, &keep)?, &keep, json, gate)
            }
            Harness::Cluster { json, gate, recorded: Recorded { options, keep } } => {
                finish_bars(&cluster::measure(&options)?, &keep, json, gate)
            }
            Harness::WriteBack { json, gate, recorded: Recorded { options, keep } } => {
                finish_bars(&write_back::measure(&options)?, &keep, json, gate)
            }
            Harness::Report(options) => report::write(&options),
            Harness::Wave { arguments } => crate::wave::run(&arguments),
            Harness::Block { arguments } => {
                crate::wave::run_module("lakehouse.block_speed", &arguments, &[crate::wave::NODE])
            }
            Harness::Wal { arguments } => crate::wal::run(&arguments),
            Harness::Query { arguments } => crate::query::run(&arguments),
            Harness::Search { arguments } => crate::search::run(&arguments),
            Harness::SearchWorker => crate::search::worker::serve(),
            Harness::SearchPlot { title, curves } => crate::search::plot(&title, &curves),
        }
    }
}

fn finish_series(run: &Run, keep: &Keep) -> Result<()> {
    for case in run.cases() {
        let [main, rest] = series_tables(run, &case);
        say(&main.markdown());
        if run.series.len() == 1 {
            say(&rest.markdown());
        }
    }
    keep_run(run, keep)
}

fn finish_comparison(compared: Compared, keep: &Keep) -> Result<()> {
    say(&compared.text);
    compared.run.iter().try_for_each(|run| keep_run(run, keep))?;
    compared.outcome
}

fn finish_bars(run: &Run, keep: &Keep, json: bool, gate: bool) -> Result<()> {
    if json {
        let (ratios, figures) = (serde_json::json!(run.ratios), serde_json::json!(run.figures));
        say(&format!("{{\"ratios\":{ratios},\"figures\":{figures}}}\n"));
    } else {
        say(&ratio_table(run).markdown());
    }
    keep_run(run, keep)?;
    let failed = run.ratios.iter().filter(|ratio| ratio.value.is_none() || gate && !ratio.met);
    match failed.map(|ratio| ratio.name.as_str()).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => Ok(()),
        names => Err(Error::Failed(format!("missed or not measured: {names}"))),
    }
}

pub(crate) fn keep_run(run: &Run, keep: &Keep) -> Result<()> {
    if let Some(path) = keep.write(&run.suite, "json", &run.to_json())? {
        progress(&format!("record: {}", path.display()));
    }
    Ok(())
}

/// Writes to standard output. A closed pipe at the end of a run is the reader's choice.
pub fn say(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}
