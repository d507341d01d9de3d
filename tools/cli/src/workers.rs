//! The commands for workers, which are HTTP clients of `nilas-platform`. See docs/WORKERS.md.

pub(crate) mod api;
mod bulk;
mod db;
mod deployments;
mod init;
mod logs;
mod pack;
mod queue;
mod runs;
mod upload;

use clap::Subcommand;

use crate::cli::examples;
use crate::exit::{Failure, Report};
use db::DbCommand;
use deployments::{DeploymentsArguments, NameArguments, RollbackArguments};
use init::InitArguments;
use logs::LogsArguments;
use queue::QueueCommand;
use runs::{BackfillArguments, CancelArguments, RetryArguments, RunArguments, RunsArguments};
use upload::{CheckArguments, DeployArguments};

#[derive(Subcommand)]
pub(crate) enum WorkerCommand {
    /// Write an example worker or container into a directory
    #[command(after_help = examples(&["init orders", "init hook --trigger webhook --language javascript", "init api --container"]))]
    Init(InitArguments),
    /// Test on scratch tables that a worker is safe to repeat
    #[command(after_help = examples(&["check orders"]))]
    Check(CheckArguments),
    /// Upload a worker or container, and create its output tables
    #[command(after_help = examples(&["deploy orders"]))]
    Deploy(DeployArguments),
    /// List the deployments
    #[command(after_help = examples(&["deployments"]))]
    Deployments(DeploymentsArguments),
    /// List a deployment's revisions
    #[command(after_help = examples(&["history orders"]))]
    History(NameArguments),
    /// Stop a container, or start no more runs of a worker; its events wait
    #[command(after_help = examples(&["pause orders"]))]
    Pause(NameArguments),
    /// End a pause
    #[command(after_help = examples(&["resume orders"]))]
    Resume(NameArguments),
    /// Deploy the code or image of an earlier revision again
    #[command(after_help = examples(&["rollback orders --to 3"]))]
    Rollback(RollbackArguments),
    /// Remove a deployment and cancel its runs; its tables stay
    #[command(after_help = examples(&["undeploy orders"]))]
    Undeploy(NameArguments),
    /// Run a worker once
    #[command(after_help = examples(&["run orders --wait"]))]
    Run(RunArguments),
    /// List runs, newest first
    #[command(after_help = examples(&["runs orders --state failed"]))]
    Runs(RunsArguments),
    /// Print the log of a deployment, a database or a run
    #[command(after_help = examples(&["logs orders --follow", "logs 42"]))]
    Logs(LogsArguments),
    /// Repeat failed or cancelled runs with the current code
    #[command(after_help = examples(&["retry 42 --wait", "retry orders"]))]
    Retry(RetryArguments),
    /// Cancel waiting or running runs
    #[command(after_help = examples(&["cancel 42", "cancel orders --backfill"]))]
    Cancel(CancelArguments),
    /// Accept a worker's tables as they are: give up the commits that stop it, and end its marks
    #[command(after_help = examples(&["skip totals"]))]
    Skip(NameArguments),
    /// Run the past intervals of a schedule that have not succeeded
    #[command(after_help = examples(&["backfill orders --from 2026-01-01 --to 2026-02-01"]))]
    Backfill(BackfillArguments),
    /// List or delete queues, and send or receive messages
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Manage Postgres databases that sleep when idle
    #[command(subcommand)]
    Db(DbCommand),
}

impl WorkerCommand {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        match self {
            Self::Init(it) => it.run(json),
            Self::Check(it) => it.run(json).await,
            Self::Deploy(it) => it.run(json).await,
            Self::Deployments(it) => it.run(json).await,
            Self::History(it) => it.history(json).await,
            Self::Pause(it) => it.change("pause", json).await,
            Self::Resume(it) => it.change("resume", json).await,
            Self::Rollback(it) => it.run(json).await,
            Self::Undeploy(it) => it.undeploy(json).await,
            Self::Run(it) => it.run(json).await,
            Self::Runs(it) => it.run(json).await,
            Self::Logs(it) => it.run(json).await,
            Self::Retry(it) => it.run(json).await,
            Self::Cancel(it) => it.run(json).await,
            Self::Skip(it) => it.skip(json).await,
            Self::Backfill(it) => it.run(json).await,
            Self::Queue(it) => it.run(json).await,
            Self::Db(it) => it.run(json).await,
        }
    }
}
