//! `cargo demo`: a node before a local directory that is made to answer like a distant object
//! store, a sample Iceberg table of TPC-H rows, and one question asked of it twice. The second time
//! nothing is fetched. Then the node stays up, for other engines to be tried.
//! With `--nodes`, a cluster takes the node's place: see `cluster` and `cluster::write_back`.
#![allow(clippy::print_stderr, reason = "a program that speaks to a terminal")]

mod access;
mod cluster;
mod http;
mod node;
mod reading;
mod report;
mod sample;
mod storage;

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use iceberg::Catalog;
use indicatif::{ProgressBar, ProgressStyle};
use nilas_base::Clock;
use tokio::runtime::Runtime;

use access::Access;
use node::{DemoNode, OriginCounts};
use reading::Answer;
use report::{Measured, Report, grouped};

/// Query a sample Iceberg table through a node, cold and warm.
#[derive(Parser)]
struct Arguments {
    /// Exit after the results instead of leaving the node running.
    #[arg(long)]
    once: bool,
    /// Print the measurements as one line of JSON at the end.
    #[arg(long)]
    json: bool,
    /// Use a cluster of 2 to 8 nodes, then kill one of them and query a third time.
    #[arg(long, value_name = "COUNT", value_parser = cluster::parse_node_count, allow_negative_numbers = true)]
    nodes: Option<usize>,
    /// With --nodes 3 or more: time the table's writes with and without write-back, then kill a node
    /// while data is dirty, drain, and read the table directly from the bucket.
    #[arg(long)]
    write_back: bool,
    /// Run as one node of that cluster, with this configuration file.
    #[arg(long, hide = true, exclusive = true)]
    member: Option<PathBuf>,
}

impl Arguments {
    /// Prints for people: with `--json`, to standard error. A closed pipe does not stop the demo.
    fn say(&self, text: std::fmt::Arguments<'_>) {
        let _ = if self.json {
            writeln!(io::stderr(), "{text}")
        } else {
            writeln!(io::stdout(), "{text}")
        };
    }
}

fn main() -> ExitCode {
    // The alias takes arguments with and without a leading `--`.
    let arguments = Arguments::parse_from(std::env::args().filter(|argument| argument != "--"));
    let nodes_min = cluster::write_back::NODES_MIN;
    if arguments.write_back && arguments.nodes.is_none_or(|count| count < nodes_min) {
        let message = format!(
            "--write-back kills a node while data is dirty, so it needs at least {nodes_min} nodes; \
             use --nodes 4 --write-back"
        );
        Arguments::command().error(ErrorKind::ArgumentConflict, message).exit();
    }
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the demo failed: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    if let Some(config) = &arguments.member {
        return cluster::serve_member(config);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    if let Some(count) = arguments.nodes {
        let run = if arguments.write_back { cluster::write_back::run } else { cluster::run };
        return run(count, &runtime, arguments);
    }
    let node = DemoNode::open()?;
    arguments.say(format_args!(
        "Started a node on {}. Its origin is a local directory with {} ms of added first-byte latency.",
        node.access.url,
        node::FIRST_BYTE_LATENCY_MS
    ));
    let shown = runtime.block_on(async {
        show(&node.access.catalog().await?, &|| node.origin_counts(), arguments).await
    })?;
    finish(&shown.results()?, &node.access, &node.dashboard_url, &runtime, arguments)?;
    node.close();
    Ok(())
}

/// The table and the queries of it so far.
struct Shown {
    report: Report,
    expected: Answer,
    metadata_location: String,
}

impl Shown {
    fn results(self) -> serde_json::Result<Results> {
        Ok(Results {
            table: self.report.table(),
            json: serde_json::to_string(&self.report)?,
            running: if self.report.cluster.is_some() { "rest of the cluster" } else { "node" },
            metadata_location: self.metadata_location,
        })
    }
}

/// What a demo prints at its end.
struct Results {
    table: String,
    json: String,
    /// What stays up for other engines.
    running: &'static str,
    metadata_location: String,
}

/// Prints the results, then waits for Ctrl-C unless `--once` is given.
fn finish(
    results: &Results,
    access: &Access,
    dashboard_url: &str,
    runtime: &Runtime,
    arguments: &Arguments,
) -> Result<(), Box<dyn Error>> {
    let Results { table, json, running, metadata_location } = results;
    arguments.say(format_args!("\n{}", table.trim_end()));
    if !arguments.once {
        arguments.say(format_args!(
            "\nThe {running} is still running. Table metadata: {metadata_location}\n"
        ));
        arguments.say(format_args!("{}", access.connect_text(metadata_location)));
        arguments.say(format_args!(
            "Run that query twice, and watch its misses become hits on the dashboard: {dashboard_url}\n\
             Sign in there with the key above.\n\
             The demo runs until you press Ctrl-C, and then deletes its table. With --once, it ends after its own queries."
        ));
    }
    if arguments.json {
        let _ = writeln!(io::stdout(), "{json}");
    }
    if !arguments.once {
        runtime.block_on(tokio::signal::ctrl_c())?;
    }
    Ok(())
}

/// Writes the table, reads it twice, and measures.
async fn show(
    catalog: &dyn Catalog,
    origin_counts: &dyn Fn() -> OriginCounts,
    arguments: &Arguments,
) -> Result<Shown, Box<dyn Error>> {
    let progress = bar("writing", sample::FILES as u64, "data files");
    let expected = sample::write(catalog, &progress).await?;
    progress.finish();
    arguments.say(format_args!(
        "Wrote TPC-H's lineitem as an Iceberg table of {} data files.\n\
         Querying it twice for the discounts on the orders from {} to {}.",
        sample::FILES,
        reading::ORDERS.start,
        reading::ORDERS.end - 1
    ));
    let cold = measure(origin_counts, catalog, "cold", expected).await?;
    let warm = measure(origin_counts, catalog, "warm", expected).await?;
    arguments.say(format_args!(
        "Both queries matched {} rows, with discounts of {} in all.",
        grouped(expected.rows),
        expected.revenue / 10_000
    ));
    let table = catalog.load_table(&sample::table_name()).await?;
    let metadata_location = table.metadata_location_result()?.to_owned();
    Ok(Shown { report: Report { cold, warm, cluster: None }, expected, metadata_location })
}

/// One reading, timed, with what the node asked of its origin meanwhile.
async fn measure(
    origin_counts: &dyn Fn() -> OriginCounts,
    catalog: &dyn Catalog,
    name: &'static str,
    expected: Answer,
) -> Result<Measured, Box<dyn Error>> {
    let progress = bar(name, expected.rows, "rows");
    let clock = Clock::system();
    let before = origin_counts();
    let start = clock.now();
    let answer = reading::read(catalog, &progress).await?;
    let seconds = clock.now().since(start).as_secs_f64();
    let after = origin_counts();
    progress.finish();
    if answer != expected {
        return Err(
            format!("the {name} query returned {answer:?}, but {expected:?} was expected").into()
        );
    }
    Ok(Measured {
        seconds,
        rows: answer.rows,
        origin_requests: after.requests - before.requests,
        origin_bytes: after.bytes - before.bytes,
    })
}

/// A progress bar; it is not drawn where there is no terminal.
fn bar(name: &'static str, length: u64, unit: &'static str) -> ProgressBar {
    let style = format!("{{prefix:>8}} {{bar:40}} {{pos}} of {{len}} {unit}");
    let bar = ProgressBar::new(length).with_prefix(name);
    bar.enable_steady_tick(Duration::from_millis(100));
    bar.with_style(ProgressStyle::with_template(&style).expect("the template is plain"))
}
