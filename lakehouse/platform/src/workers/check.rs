//! `POST /v1/check`: finds out whether retries of a worker are harmless, without deploying it.
//!
//! The worker runs one sample event against empty scratch tables: twice undisturbed, and then killed before and after
//! each commit and retried. Every step must leave the rows of the first. The worker's requests pass through a `proxy`,
//! which `redirect`s them to the `scratch` tables and triggers the kills. Its credentials cover no real table for
//! writing, so a name that is not redirected fails instead of changing data.

mod patterns;
mod proxy;
mod redirect;
mod sample;
mod scratch;
mod stand_in;

use std::collections::VecDeque;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use http::Uri;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::patterns::Patterns;
use self::proxy::{Columns, Kill, Proxy};
pub(crate) use self::scratch::drop_abandoned;
use self::scratch::{Contents, Scratch};
use crate::shared::caller::Admin;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::harness::Failure;
use crate::shared::logs::Log;
use crate::shared::record::{Kind, Placement, Record};
use crate::shared::registry::{self, Deployed, Prepared};
use crate::shared::request;
use crate::workers::Workers;
use crate::workers::attempt::Attempt;

/// Checks that one process runs at a time, besides its jobs.
const CHECKS_MAX: usize = 2;
/// A run with more commits is killed at its first and last ones.
const KILLED_COMMITS_MAX: usize = 10;
/// How much of a failed run's log the report has.
const LOG_LINES_MAX: usize = 100;

static SLOTS: Semaphore = Semaphore::const_new(CHECKS_MAX);

#[derive(Default, Serialize)]
struct Report {
    passed: bool,
    runs: usize,
    steps: Vec<Step>,
    log: VecDeque<String>,
}

#[derive(Serialize)]
struct Step {
    name: String,
    problems: Vec<String>,
}

/// What a step has done.
struct Effects {
    commits: usize,
    sends_twice: bool,
    columns: Columns,
    patterns: Patterns,
    contents: Contents,
}

struct Check {
    workers: Arc<Workers>,
    /// With scratch tables in place of the written ones.
    deployed: Deployed,
    event: String,
    scratch: Arc<Scratch>,
    /// Cancelled when the client disconnects or the process stops.
    stop: CancellationToken,
    report: Report,
    /// Whether the worker gets the inserts of its source as deletes.
    inverts_changes: bool,
}

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new().route("/v1/check", post(check))
}

/// A check's proxy listens on loopback, so its runs are never Pods. Code that expects one is not run unconfined.
async fn place_locally(workers: &Workers, record: &mut Record) -> Result<()> {
    let launcher = workers.runner.launcher(workers, Placement::Local).await;
    if record.placement != Placement::Local && !launcher.is_ok_and(|it| it.is_isolated()) {
        return Err(ErrorKind::InvalidInput.error(
            "a check does not run in Pods, and this platform has no sandbox; check the worker \
             with the placement local, such as under `nilas up`",
        ));
    }
    record.placement = Placement::Local;
    Ok(())
}

async fn check(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    uri: Uri,
    body: Body,
) -> Result<Json<Report>> {
    let archive = registry::read_archive(body).await?;
    let options = request::query(&uri)?;
    let slot = SLOTS.try_acquire().map_err(|_| {
        ErrorKind::QueueFull.error(format!("{CHECKS_MAX} checks are running; try again later"))
    })?;
    let mut upload = registry::Upload::read(&workers, archive).await?;
    require_checkable(&upload.record)?;
    place_locally(&workers, &mut upload.record).await?;
    let event = sample::event(&workers, &upload.record, options).await?;
    let Prepared { record, code, .. } = upload.store(&workers).await?;
    let scratch = Arc::new(Scratch::new(&workers.tables, &record));
    let deployed = Deployed { record: scratch.redirected(&record), code };
    let stop = workers.shutdown.child_token();
    let _stop_with_request = stop.clone().drop_guard();
    let mut check = Check {
        workers,
        deployed,
        event,
        scratch,
        stop,
        report: Report::default(),
        inverts_changes: false,
    };
    // The task outlives a request that is abandoned, and drops the tables.
    let task = tokio::spawn(async move {
        let mut result = check.scratch.create(&check.workers, &record).await;
        if result.is_ok() {
            result = check.all_steps().await;
        }
        check.scratch.drop_tables(&check.workers).await;
        drop(slot);
        result.map(|()| Json(check.report))
    });
    task.await.map_err(|error| ErrorKind::Internal.error(error.to_string()))?
}

fn require_checkable(record: &Record) -> Result<()> {
    let cause = if record.kind != Kind::Worker {
        "is a container, and a check tests the retries of a worker; use `nilas deploy`"
    } else if !record.grants.databases.is_empty() {
        "is granted a database, whose real data a check would change; check it without \
         grants.databases"
    } else if !record.grants.write_files.is_empty() {
        "may write files, and a check would change the real ones; check it without grants.write_files"
    } else {
        return Ok(());
    };
    Err(ErrorKind::InvalidInput.error(format!("{} {cause}", record.name)))
}

impl Check {
    /// Ends at the first step with a problem, since later ones would repeat it.
    async fn all_steps(&mut self) -> Result<()> {
        let Some(first) = self.step(None, None).await? else { return Ok(()) };
        let half = KILLED_COMMITS_MAX / 2;
        let commits = (1..=first.commits).filter(|it| *it <= half || it + half > first.commits);
        let mut kills = vec![None];
        kills.extend(commits.flat_map(|it| [Some(Kill::Before(it)), Some(Kill::After(it))]));
        kills.extend(first.sends_twice.then_some(Some(Kill::BetweenSends)));
        for kill in kills {
            self.scratch.empty().await?;
            if self.step(kill, Some(&first)).await?.is_none() {
                return Ok(());
            }
        }
        if first.patterns.may_append_deletes(&self.workers.tables).await? {
            self.step_with_deletes(&first).await?;
        }
        self.report.passed = self.report.steps.iter().all(|step| step.problems.is_empty());
        Ok(())
    }

    /// A worker that appends the same rows for a delete as for an insert ignores `_change_type`. One that fails on a
    /// delete stops visibly, which is safe.
    async fn step_with_deletes(&mut self, first: &Effects) -> Result<()> {
        self.inverts_changes = true;
        self.scratch.empty().await?;
        let (proxy, _server) = Proxy::start(self, None).await?;
        let has_succeeded = self.attempt(&proxy, 1, &proxy.killed).await.is_ok();
        self.report.log.clear();
        let mut problems = Vec::new();
        if has_succeeded && proxy.effects().await?.contents == first.contents {
            problems.extend(first.patterns.appended.iter().map(|table| {
                format!(
                    "the source has had rows deleted or updated, and the worker appends the same to \
                     {table} for a deleted row as for an inserted one; use _change_type, or pass it \
                     on to an output with the mode merge"
                )
            }));
        }
        self.report.steps.push(Step { name: "with deleted rows".to_owned(), problems });
        Ok(())
    }

    /// Runs one job and adds it to the report. Returns its effects if it has no problem.
    async fn step(
        &mut self,
        kill: Option<Kill>,
        first: Option<&Effects>,
    ) -> Result<Option<Effects>> {
        let name = match (kill, first) {
            (Some(Kill::Before(commit)), _) => format!("killed before commit {commit}"),
            (Some(Kill::After(commit)), _) => format!("killed after commit {commit}"),
            (Some(Kill::BetweenSends), _) => "killed between two sends".to_owned(),
            (None, None) => "first run".to_owned(),
            (None, Some(_)) => "second run".to_owned(),
        };
        let (proxy, _server) = Proxy::start(self, kill).await?;
        let mut result = self.attempt(&proxy, 1, &proxy.killed).await;
        if proxy.killed.is_cancelled() {
            result = self.attempt(&proxy, 2, &self.stop.clone()).await;
        }
        if self.stop.is_cancelled() {
            return Err(ErrorKind::Unavailable.error("the platform is stopping; check again"));
        }
        if let Err(failure) = result {
            let problems = vec![self.scratch.with_real_names(&failure.message)];
            self.report.steps.push(Step { name, problems });
            return Ok(None);
        }
        self.report.log.clear();
        let effects = proxy.effects().await?;
        let problems = match first {
            Some(first) => effects.differences(first),
            None => effects.patterns.problems(),
        };
        let effects = problems.is_empty().then_some(effects);
        self.report.steps.push(Step { name, problems });
        Ok(effects)
    }

    async fn attempt(
        &mut self,
        proxy: &Proxy,
        number: i64,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        let Check { workers, deployed, event, scratch, report, .. } = self;
        let (log, mut entries) = Log::new();
        // The subject is new in each step, so as an identity it gives keys that no earlier step has used.
        let (subject, proxy) = (&*proxy.subject, Some(&*proxy.url));
        let execute = async move {
            let (identity, log) = (subject, &log);
            Attempt {
                workers,
                deployed,
                run_id: 0,
                number,
                identity,
                subject,
                event,
                has_run: number > 1,
                positions: None,
                intervals: None,
                proxy,
                log,
                stop,
            }
            .execute()
            .await
        };
        report.runs += 1;
        let collect = async {
            while let Some(entry) = entries.recv().await {
                if report.log.len() == LOG_LINES_MAX {
                    report.log.pop_front();
                }
                report.log.push_back(scratch.with_real_names(&entry.message));
            }
        };
        tokio::join!(execute, collect).0
    }
}

impl Effects {
    fn differences(&self, first: &Effects) -> Vec<String> {
        let mut problems = Vec::new();
        for (table, columns) in &self.columns {
            if let Some(expected) = first.columns.get(table).filter(|it| *it != columns) {
                problems.push(format!(
                    "the output for {table} has the columns {columns:?}, but had {expected:?} in the \
                     first run; always write the same columns"
                ));
            }
        }
        for (table, rows) in &self.contents {
            let expected = &first.contents[table];
            let index = rows.iter().zip(expected).take_while(|(row, other)| row == other).count();
            // Both are sorted, so the smaller of the first rows that differ is the one without a match.
            let example = match (rows.get(index), expected.get(index)) {
                (None, None) => continue,
                (Some(row), None) => format!("{row:.200} is new"),
                (Some(row), Some(other)) if row < other => format!("{row:.200} is new"),
                (_, Some(other)) => format!("{other:.200} is missing"),
            };
            problems.push(format!(
                "the rows of {table} differ from those of the first run ({} then, {} now; {example}); \
                 derive them from the event, not from the clock, random values, or state that the run \
                 changes before its rows are committed, and give each direct write the same key in \
                 every attempt",
                expected.len(),
                rows.len()
            ));
        }
        problems
    }
}
