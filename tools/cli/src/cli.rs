//! The `nilas` command line: its commands and help texts, and how their results are printed.
//! Completions and man pages are generated from the same definitions. See docs/CLI.md.

pub(crate) mod groups;

use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use serde_json::json;

use crate::block::BlockCommand;
use crate::cache::command::{CacheArguments, InspectArguments};
use crate::catalog::CatalogCommand;
use crate::cluster::ClusterCommand;
use crate::config::ConfigCommand;
use crate::connect::ConnectArguments;
use crate::credential::command::CredentialArguments;
use crate::doctor::DoctorArguments;
use crate::exit::{EXIT_CODES, Exit, Failure, Report};
use crate::lake::LakeCommand;
use crate::launch::{DemoArguments, LabArguments};
use crate::manual::{CompletionsArguments, ManArguments};
use crate::object::{GetArguments, HeadArguments, ListArguments, PutArguments};
use crate::output::{self, ColorChoice};
use crate::purge::PurgeArguments;
use crate::session::SessionArguments;
use crate::share::ShareArguments;
use crate::sql::{IngestArguments, SqlArguments};
use crate::status::StatusArguments;
use crate::tables::{HeatArguments, TablesArguments, WarmArguments};
use crate::token::GeneratedTokenArguments;
use crate::top::TopArguments;
use crate::trace::RecordArguments;
use crate::up::UpArguments;
use crate::up::variables::EnvArguments;
use crate::wal::{self, WalCommand};
use crate::workers::WorkerCommand;
use crate::write_back::WriteBackCommand;

/// Operate Nilas, an Iceberg-aware S3 cache
#[derive(Parser)]
#[command(name = "nilas", version = nilas_engine::VERSION, after_help = format!("{}\n\n{EXIT_CODES}", examples(&[
    "up", "doctor --config nilas.toml", "status", "connect duckdb", "help get",
])))]
struct Arguments {
    /// Print JSON
    #[arg(long, global = true, help_heading = "Global options")]
    json: bool,
    /// When to use colours
    #[arg(
        long,
        global = true,
        help_heading = "Global options",
        value_name = "WHEN",
        default_value = "auto"
    )]
    color: ColorChoice,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a lakehouse in a directory: S3, an Iceberg catalog, SQL, workers and services
    #[command(after_help = examples(&["up", "up lake --port 0", "up lake --bucket s3://my-bucket/lake"]))]
    Up(UpArguments),
    /// Wait for `nilas up`, and print the variables that point a shell at it
    #[command(after_help = examples(&["env lake --json"]) + "\n  eval \"$(nilas env lake)\"")]
    Env(EnvArguments),
    /// Back up, restore or move a lake
    #[command(subcommand)]
    Lake(LakeCommand),
    /// Export or restore the built-in catalog
    #[command(subcommand)]
    Catalog(CatalogCommand),
    /// Show health, cache usage, hit ratio and origin savings
    #[command(after_help = examples(&["status", "status --admin https://node-0:9001,https://node-1:9001"]))]
    Status(StatusArguments),
    /// Watch request rates, latencies and the hottest tables and keys
    #[command(after_help = examples(&["top", "top --interval 5s --count 1 --json"]))]
    Top(TopArguments),
    /// Check the machine, origins, catalogs and cluster, and suggest fixes
    ///
    /// Changes nothing and is safe beside a running node. Run it where the node runs,
    /// with the same limits. Exits with 1 if there is a warning or an error.
    #[command(verbatim_doc_comment, after_help = examples(&["doctor lake", "doctor --config nilas.toml", "doctor -- --disk.path /var/cache/nilas"]))]
    Doctor(DoctorArguments),
    /// Validate a configuration, or explain a setting
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print the settings that point a query engine or client at a node
    ///
    /// In a shell with the variables of `nilas env`, they have that lakehouse's addresses,
    /// catalog and key, unless --endpoint or --platform is given.
    #[command(verbatim_doc_comment, after_help = examples(&["connect duckdb", "connect spark --endpoint https://nilas.example:9000"]))]
    Connect(ConnectArguments),
    /// Run SQL on Iceberg tables, or open a prompt
    #[command(after_help = examples(&["sql", "sql --schema sales --format csv < report.sql > report.csv"]))]
    Sql(SqlArguments),
    /// Append CSV, JSON, Parquet or Excel files to an Iceberg table
    #[command(after_help = examples(&["ingest --create sales.orders orders.csv", "ingest sales.orders 's3://lake/exports/*.parquet'", "ingest sales.orders - --format jsonl --idempotency-key day-42 < orders.jsonl"]))]
    Ingest(IngestArguments),
    #[command(flatten)]
    Workers(WorkerCommand),
    /// List buckets or objects
    #[command(after_help = examples(&["ls", "ls --recursive s3://lake/events/"]))]
    Ls(ListArguments),
    /// Show an object's metadata
    #[command(after_help = examples(&["head s3://lake/events/a.parquet"]))]
    Head(HeadArguments),
    /// Download an object or a byte range
    #[command(after_help = examples(&["get s3://lake/events/a.parquet .", "get s3://lake/events/a.parquet --range -4"]))]
    Get(GetArguments),
    /// Upload a file or standard input
    #[command(after_help = examples(&["put a.parquet s3://lake/events/", "put - s3://lake/backup.tar < backup.tar"]))]
    Put(PutArguments),
    /// List the watched Iceberg tables and their state
    #[command(after_help = examples(&["tables", "tables lake.sales.orders"]))]
    Tables(TablesArguments),
    /// Show the most read tables, partitions and columns
    #[command(after_help = examples(&["heat", "heat lake.sales.orders --limit 20"]))]
    Heat(HeatArguments),
    /// Load a table's data into the cache
    #[command(after_help = examples(&["warm lake.sales.orders --columns id,total --partitions 'day=2026-*'"]))]
    Warm(WarmArguments),
    /// Remove objects from the cache; the origin is not changed
    #[command(after_help = examples(&["purge s3://lake/events/", "purge --table lake.sales.orders"]))]
    Purge(PurgeArguments),
    /// Show a cluster's members, find a key's owner, or drain a node
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Create, snapshot and export block devices
    #[command(subcommand)]
    Block(BlockCommand),
    /// Switch write-back on or off, and show or flush its backlog
    #[command(subcommand)]
    WriteBack(WriteBackCommand),
    /// Back up and recover Postgres, and manage its WAL archive
    #[command(subcommand)]
    Wal(WalCommand),
    /// Create, list, rotate and revoke client credentials
    Credential(CredentialArguments),
    /// Exchange this machine's AWS key for a node's session credentials
    ///
    /// Made for credential_process in an AWS profile. The node uses the key for the session's
    /// requests, so the origin still decides what they may do. It needs auth.exchange.
    #[command(verbatim_doc_comment, after_help = examples(&["session s3://lake/sales/ --endpoint https://nilas.example:9000"]))]
    Session(SessionArguments),
    /// Give a colleague a key for some namespaces, with settings for another machine
    #[command(after_help = examples(&["share alice sales --host lake.example.com"]))]
    Share(ShareArguments),
    /// Record which byte ranges clients read
    #[command(subcommand)]
    Trace(Trace),
    /// Print the admin token that a node without server.admin_token has generated
    ///
    /// It changes at each start. Only the node's user and root get it, and other commands
    /// find it by themselves.
    #[command(verbatim_doc_comment, after_help = examples(&["token", "token --admin http://127.0.0.1:9011"]))]
    Token(GeneratedTokenArguments),
    /// Show the contents of a cache device, write-back store or vector index, even while it is in use
    #[command(after_help = examples(&["inspect /var/cache/nilas", "inspect /var/cache/nilas --area 0 --segment 3", "inspect /var/lib/nilas/nilas.store"]))]
    Inspect(InspectArguments),
    /// Verify the cache device of a stopped node
    Cache(CacheArguments),
    /// Query a sample Iceberg table through a node, cold and warm
    #[command(after_help = examples(&["demo --once"]))]
    Demo(DemoArguments),
    /// Start a local lakehouse: S3 origin, catalog, TPC-H tables, a node and nilas-query
    #[command(after_help = examples(&["lab --scale 1 --latency-ms 30"]))]
    Lab(LabArguments),
    /// Print a shell completion script
    #[command(after_help = examples(&["completions bash > /etc/bash_completion.d/nilas"]))]
    Completions(CompletionsArguments),
    /// Write the man pages to a directory
    #[command(after_help = examples(&["man /usr/local/share/man/man1"]))]
    Man(ManArguments),
}

#[derive(Subcommand)]
enum Trace {
    /// Write an anonymised trace of reads, for `cargo perf replay`
    #[command(after_help = examples(&["trace record reads.csv --seconds 600"]))]
    Record(RecordArguments),
}

/// The last section of a command's help.
pub(crate) fn examples(lines: &[&str]) -> String {
    format!("Examples:\n  nilas {}", lines.join("\n  nilas "))
}

/// Runs the command that the process's arguments name.
pub fn main() -> ExitCode {
    if let Err(error) = crate::up::child::become_program() {
        output::warn(&format!("nilas: cannot start the server: {error}"));
        return ExitCode::FAILURE;
    }
    let is_wal = wal::is_invoked(std::env::args_os().skip(1), &Arguments::command());
    if is_wal {
        wal::abort_on_panic();
    }
    nilas_origin::use_environment();
    let Arguments { json, color, command } = match parse_arguments() {
        Ok(arguments) => arguments,
        Err(error) if is_wal && error.use_stderr() => {
            let _ = error.print();
            return ExitCode::from(Exit::Aborted as u8);
        }
        Err(error) => error.exit(),
    };
    color.apply();
    let exit = execute(command, json).and_then(print).unwrap_or_else(|failure| {
        match (failure.exit, json) {
            (Exit::Success, _) => {}
            (_, true) => drop(writeln!(std::io::stderr(), "{}", json!({"error": failure}))),
            (_, false) => output::warn(&format!("nilas: {}", failure.message)),
        }
        if is_wal && failure.exit != Exit::Success { Exit::Aborted } else { failure.exit }
    });
    ExitCode::from(exit as u8)
}

fn parse_arguments() -> Result<Arguments, clap::Error> {
    let mut command = groups::with_grouped_help(Arguments::command());
    let mut matches = command.try_get_matches_from_mut(std::env::args_os())?;
    Arguments::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
}

/// A closed pipe does not change the report's exit code.
fn print(report: Report) -> Result<Exit, Failure> {
    if !report.text.is_empty()
        && let Err(failure) = output::write_line(&report.text)
        && failure.exit != Exit::Success
    {
        return Err(failure);
    }
    Ok(report.exit)
}

/// Runs a command that uses the network. Connections have their own threads, so it may block.
pub(crate) fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = runtime()?;
    let result = runtime.block_on(command);
    // A read of standard input may never return.
    nilas_service::runtime::abandon(runtime);
    result
}

pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.map_err(|error| format!("cannot start threads: {error}").into())
}

fn execute(command: Command, json: bool) -> Result<Report, Failure> {
    match command {
        Command::Up(it) => block_on(it.run(json)),
        Command::Lake(it) => block_on(it.run(json)),
        Command::Env(it) => block_on(it.run(json)),
        Command::Catalog(CatalogCommand::Export(it)) => block_on(it.export(json)),
        Command::Catalog(CatalogCommand::Dropped(it)) => block_on(it.list_dropped(json)),
        Command::Catalog(CatalogCommand::Purge(it)) => block_on(it.run(json)),
        Command::Catalog(CatalogCommand::Adopt(it)) => block_on(it.run(json)),
        Command::Catalog(CatalogCommand::Undrop(it)) => block_on(it.run(json)),
        Command::Catalog(CatalogCommand::Journal(it)) => block_on(it.run(json)),
        Command::Catalog(CatalogCommand::Restore(it)) => block_on(it.run(json)),
        Command::Status(it) => block_on(it.run(json)),
        Command::Top(it) => block_on(it.run(json)),
        Command::Doctor(it) => it.run(json),
        Command::Config(it) => it.run(json),
        Command::Connect(it) => it.run(json),
        Command::Sql(it) => it.run(json),
        Command::Ingest(it) => block_on(it.run(json)),
        Command::Workers(it) => block_on(it.run(json)),
        Command::Ls(it) => block_on(it.run(json)),
        Command::Head(it) => block_on(it.run(json)),
        Command::Get(it) => block_on(it.run(json)),
        Command::Put(it) => block_on(it.run(json)),
        Command::Tables(it) => block_on(it.run(json)),
        Command::Heat(it) => block_on(it.run(json)),
        Command::Warm(it) => block_on(it.run(json)),
        Command::Purge(it) => block_on(it.run(json)),
        Command::Cluster(it) => block_on(it.run(json)),
        Command::Block(it) => block_on(it.run(json)),
        Command::WriteBack(it) => block_on(it.run(json)),
        Command::Wal(it) => block_on(it.run(json)),
        Command::Session(it) => block_on(it.run()),
        Command::Share(it) => block_on(it.run(json)),
        Command::Credential(it) => it.run(json),
        Command::Trace(Trace::Record(it)) => block_on(it.run(json)),
        Command::Token(it) => block_on(it.run(json)),
        Command::Inspect(it) => it.run(json),
        Command::Cache(it) => it.run(json),
        Command::Demo(it) => Err(it.exec(json)),
        Command::Lab(it) => Err(it.exec(json)),
        Command::Completions(it) => Ok(it.run(Arguments::command(), json)),
        Command::Man(it) => it.run(Arguments::command(), json),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let root = Arguments::command();
        let mut defined: Vec<&str> = root.get_subcommands().map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> =
            groups::GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        Arguments::command().debug_assert();
        let mut commands = vec![Arguments::command()];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(command.has_subcommands() || help.contains("  nilas "), "{command}");
            for line in help.lines().filter(|line| line.starts_with("  nilas ")) {
                let words = line.split_whitespace().take_while(|word| !"<>".contains(word));
                if let Err(error) = Arguments::try_parse_from(words) {
                    assert!(!error.use_stderr(), "{line}: {error}");
                }
            }
        }
    }
}
