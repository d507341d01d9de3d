//! Makes a scheduled run wait until the workers upstream have handled the events that preceded its tick.
//!
//! A tick, backfill or retry *holds* the job of a worker that reads tables, by giving it a `run_at` that never comes.
//! This task goes through the writers in order, and then releases the job. If it gives up on a writer, it makes that
//! writer's unfinished events late, so that `late_runs` corrects or marks the reader. A wait is only in memory: after a
//! restart it begins again.

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::GenericClient;
use jiff::Timestamp;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::{ticker, upstream};
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::shared::record::{Record, Trigger};
use crate::workers::{Workers, jobs, queues, subscribers};

/// The `run_at` of a held job, as SQL. The index `jobs_held` and `jobs::runs` have the same value.
const HELD: &str = "'9999-01-01Z'";
/// Notified when a job is held.
const TOPIC: &str = "held jobs";
/// For all writers together.
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_MIN: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_secs(1);
/// A commit's time comes from another clock. A larger allowance would keep readers of a busy table waiting as long.
const CLOCK_SKEW: Duration = Duration::from_secs(1);

/// Returns the time up to which the events of the worker `$1` are awaited.
const BEGIN: &str = "
    WITH flushed AS (
        UPDATE deployments SET flush_before = now()
        WHERE name = $1 AND EXISTS (SELECT FROM queue_triggers WHERE deployment = $1 AND is_deployed AND wait_ms > 0)
        RETURNING pg_notify('nilas', $2)
    ) SELECT now()";
/// Whether the worker `$1` has yet to handle a message from before `$2`, or the job of such an event other than a tick.
pub(super) const HAS_INPUT: &str = r#"
    EXISTS (
        SELECT FROM jobs WHERE deployment = $1 AND (state = 'waiting' OR state = 'running')
            AND trigger NOT IN ('cron', 'manual') AND coalesce(expected_at, created_at) <= $2
    ) OR EXISTS (
        SELECT FROM queue_triggers AS own WHERE deployment = $1 AND is_deployed AND $2 >= least(
            (SELECT sent_at FROM queue_messages WHERE queue = own.queue AND "offset" > position ORDER BY "offset" LIMIT 1),
            (SELECT min(sent_at) FROM queue_parts WHERE deployment = $1 AND queue = own.queue)
        )
    )"#;
const GIVE_UP: &str =
    "UPDATE deployments SET late_before = greatest(late_before, clock_timestamp()) WHERE name = $1";

/// The readers whose waits this process has begun.
#[derive(Default)]
struct Waits {
    tasks: JoinSet<(String, Result<()>)>,
    readers: Vec<String>,
}

/// Holds those of the jobs that are waiting intervals of a worker which reads a table. One that is between two attempts
/// keeps its turn.
pub(crate) async fn hold(client: &impl GenericClient, ids: &[i64]) -> Result<()> {
    let update = format!(
        "UPDATE jobs SET run_at = {HELD} FROM deployments
        WHERE id = ANY ($1) AND trigger = 'cron' AND state = 'waiting' AND precedence = 0
            AND name = deployment AND record #> '{{record,grants,read}}' <> '[]'
        RETURNING pg_notify('nilas', $2)"
    );
    client.execute(&update, &[&ids, &TOPIC]).await?;
    Ok(())
}

pub(crate) async fn run(workers: Arc<Workers>) {
    let waits = Mutex::new(Waits::default());
    let step = || async { begin_waits(&workers, &mut *waits.lock().await).await };
    workers.repeat("waiting for the writers of scheduled runs", TOPIC, step).await;
}

/// A later interval that is held during its worker's wait gets the next one.
async fn begin_waits(workers: &Arc<Workers>, waits: &mut Waits) -> Result<Option<Duration>> {
    let mut outcome = Ok(());
    while let Some(joined) = waits.tasks.try_join_next() {
        let (name, result) = joined.expect("a wait neither panics nor is aborted");
        waits.readers.retain(|it| *it != name);
        outcome = outcome.and(result);
    }
    let select = format!(
        "SELECT deployment, max(interval_end) FROM jobs
        WHERE state = 'waiting' AND run_at = {HELD} AND deployment <> ALL ($1) GROUP BY deployment"
    );
    let client = workers.database.client().await?;
    let held = client.query(&select, &[&waits.readers]).await?;
    let all = if held.is_empty() { Vec::new() } else { upstream::load(&client).await? };
    for row in held {
        let (name, tick): (String, Timestamp) = (row.get(0), row.get(1));
        let (workers, writers) = (Arc::clone(workers), awaited(&name, &all));
        waits.readers.push(name.clone());
        waits.tasks.spawn(async move {
            let result = wait_and_release(&workers, &name, tick, &writers).await;
            (name, result)
        });
    }
    outcome.map(|()| (!waits.readers.is_empty()).then_some(POLL_MIN))
}

/// Scheduled workers in a cycle would wait for each other, so those are left out.
fn awaited(name: &str, all: &[Record]) -> Vec<Record> {
    let is_in_cycle = |writer: &Record| {
        writer.triggers.iter().any(|it| matches!(it, Trigger::Cron(_)))
            && upstream::of(&writer.name, all).iter().any(|it| it.name == name)
    };
    upstream::of(name, all).into_iter().filter(|it| !is_in_cycle(it)).cloned().collect()
}

/// Releases the intervals that have ended by `tick`, oldest first.
async fn wait_and_release(
    workers: &Workers,
    name: &str,
    tick: Timestamp,
    writers: &[Record],
) -> Result<()> {
    let deadline = Instant::now() + WAIT_MAX;
    for writer in writers {
        if !wait_for(workers, writer, tick, deadline).await? {
            workers.database.client().await?.execute(GIVE_UP, &[&writer.name]).await?;
        }
    }
    let release = format!(
        "UPDATE jobs SET run_at = now() - place * interval '1 microsecond' FROM (
            SELECT id, row_number() OVER (ORDER BY interval_end DESC) AS place FROM jobs
            WHERE deployment = $1 AND interval_end <= $2 AND state = 'waiting' AND run_at = {HELD}
        ) AS sorted WHERE jobs.id = sorted.id"
    );
    let client = workers.database.client().await?;
    client.execute(&release, &[&name, &tick]).await?;
    notify(&client, jobs::TOPIC).await
}

/// Returns whether the writer has handled its intervals up to `tick`, and the other events that it had when this began.
async fn wait_for(
    workers: &Workers,
    writer: &Record,
    tick: Timestamp,
    deadline: Instant,
) -> Result<bool> {
    let client = workers.database.client().await?;
    let began = client.query_one(BEGIN, &[&writer.name, &queues::TRIGGERS_TOPIC]).await?;
    drop(client);
    let until: Timestamp = began.get(0);
    let mut pause = POLL_MIN;
    loop {
        // Commits may have no jobs yet. They are checked first, because a job ends after its commit.
        let reached = subscribers::has_reached(workers, writer, until + CLOCK_SKEW);
        let limit = deadline.max(Instant::now() + POLL_MAX);
        let has_commits = !matches!(timeout_at(limit, reached).await, Ok(Ok(true)));
        let client = workers.database.client().await?;
        let progress = client.query_one(&progress(), &[&writer.name, &until, &tick]).await?;
        drop(client);
        if !has_commits && !progress.get::<_, bool>("has_events") {
            return Ok(true);
        }
        if progress.get("is_stuck") || Instant::now() >= deadline {
            return Ok(false);
        }
        sleep(pause).await;
        pause = (pause * 3 / 2).min(POLL_MAX);
    }
}

/// Selects whether the worker `$1` has events from before `$2` or ticks up to `$3`, and whether waiting for them is pointless.
fn progress() -> String {
    let can_advance = ticker::CAN_ADVANCE;
    format!(
        "WITH open AS NOT MATERIALIZED (
            SELECT * FROM jobs WHERE deployment = $1 AND (state = 'waiting' OR state = 'running')
                AND trigger <> 'manual' AND NOT is_backfill
        ) SELECT {HAS_INPUT} OR EXISTS (SELECT FROM open WHERE interval_end <= $3)
            OR EXISTS (SELECT FROM schedules WHERE deployment = $1 AND due_at <= $3 AND {can_advance}) AS has_events,
            NOT EXISTS (SELECT FROM deployments WHERE name = $1 AND NOT paused)
            OR EXISTS (SELECT FROM stopped_subscriptions WHERE deployment = $1)
            OR EXISTS (
                SELECT FROM open WHERE now() - interval '1 minute' >
                    CASE WHEN failures > 0 THEN first_started_at WHEN lease_until > now() THEN started_at END
            ) AS is_stuck"
    )
}
