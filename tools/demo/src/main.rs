//! `cargo demo`: a node before a local directory that is made to answer like a distant object
//! store, a sample Iceberg table of TPC-H rows, and one question asked of it twice. The second time
//! nothing is fetched. Then the node stays up, for other engines to be tried.
#![allow(clippy::print_stderr, reason = "a program that speaks to a terminal")]

mod http;
mod node;
mod reading;
mod report;
mod sample;
mod storage;

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use iceberg::Catalog;
use indicatif::{ProgressBar, ProgressStyle};
use nilas_base::Clock;

use node::DemoNode;
use reading::Answer;
use report::{Measured, Report, grouped};

/// Query a sample Iceberg table through a node, cold and warm.
#[derive(Parser)]
struct Arguments {
    /// Exit after the two queries instead of leaving the node running.
    #[arg(long)]
    once: bool,
    /// Print the measurements as one line of JSON at the end.
    #[arg(long)]
    json: bool,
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
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the demo failed: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let node = DemoNode::open()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let (report, metadata_location) = runtime.block_on(show(&node, arguments))?;
    arguments.say(format_args!("\n{}", report.table().trim_end()));
    if !arguments.once {
        arguments.say(format_args!(
            "\nThe node is still running. Table metadata: {metadata_location}\n"
        ));
        arguments.say(format_args!("{}", node.connect_text(&metadata_location)));
        arguments.say(format_args!("Dashboard: {}\nPress Ctrl-C to stop.", node.dashboard_url));
    }
    if arguments.json {
        let _ = writeln!(io::stdout(), "{}", serde_json::to_string(&report)?);
    }
    if !arguments.once {
        runtime.block_on(tokio::signal::ctrl_c())?;
    }
    node.close();
    Ok(())
}

/// Writes the table, reads it twice, and measures. The text is where the table's metadata is.
async fn show(node: &DemoNode, arguments: &Arguments) -> Result<(Report, String), Box<dyn Error>> {
    arguments.say(format_args!(
        "Started a node on {}. Its origin is a local directory with {} ms of added first-byte latency.",
        node.endpoint_url(),
        node::FIRST_BYTE_LATENCY_MS
    ));
    let catalog = node.catalog().await?;
    let progress = bar("writing", sample::FILES as u64, "data files");
    let expected = sample::write(&catalog, &progress).await?;
    progress.finish();
    arguments.say(format_args!(
        "Wrote TPC-H's lineitem as an Iceberg table of {} data files. Running TPC-H query 6:",
        sample::FILES
    ));
    arguments.say(format_args!("the revenue from discounts on small orders in 1994."));
    let cold = measure(node, &catalog, "cold", expected).await?;
    let warm = measure(node, &catalog, "warm", expected).await?;
    arguments.say(format_args!(
        "Both queries matched {} rows, with a revenue of {}.",
        grouped(expected.rows),
        expected.revenue / 10_000
    ));
    let table = catalog.load_table(&sample::table_name()).await?;
    let metadata_location = table.metadata_location_result()?.to_owned();
    Ok((Report { cold, warm }, metadata_location))
}

/// One reading, timed, with what the node asked of its origin meanwhile.
async fn measure(
    node: &DemoNode,
    catalog: &dyn Catalog,
    name: &'static str,
    expected: Answer,
) -> Result<Measured, Box<dyn Error>> {
    let progress = bar(name, expected.rows, "rows");
    let clock = Clock::system();
    let before = node.origin_counts();
    let start = clock.now();
    let answer = reading::read(catalog, &progress).await?;
    let seconds = clock.now().since(start).as_secs_f64();
    let after = node.origin_counts();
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
