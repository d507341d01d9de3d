//! Schedules in Postgres, with their next intervals and their positions, and what a new revision changes about them.
//! An undeploy keeps the row, so that the worker or its successor continues from it.

use deadpool_postgres::GenericClient;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio_postgres::Row;
use tokio_postgres::types::Json;

use super::intervals::Interval;
use super::position::Position;
use super::ranges::Ranges;
use super::scheduled::Scheduled;
use super::{TOPIC, holes};
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::postgres::notify;
use crate::shared::registry::{Deployed, Revision, State};
use crate::shared::schedule::{Catchup, Schedule};
use crate::workers::Workers;

pub(super) const SELECT: &str = "
    SELECT schedules.*, record, now(), EXISTS (SELECT FROM state_values WHERE deployment = name) AS has_state
    FROM schedules JOIN deployments ON name = deployment";
pub(super) const LOCK: &str = "FOR NO KEY UPDATE OF schedules";

/// Reads a result of `SELECT`.
pub(super) fn parse(row: &Row) -> Result<Scheduled> {
    let mut worker = Scheduled {
        record: row.try_get::<_, Json<Deployed>>("record")?.0.record,
        schedule: schedule(row)?,
        position: position(row)?,
        next: interval(row),
        awaited_job: row.get("awaited_job"),
        forgotten_until: row.get("forgotten_until"),
        has_state: row.get("has_state"),
        now: row.get("now"),
    };
    let touched = std::mem::take(&mut worker.position.touched);
    worker.make_stale(&touched);
    Ok(worker)
}

pub(super) async fn load(workers: &Workers, name: &str) -> Result<Option<Scheduled>> {
    select(&workers.database.client().await?, name, "").await
}

pub(super) async fn lock(client: &impl GenericClient, name: &str) -> Result<Option<Scheduled>> {
    select(client, name, LOCK).await
}

async fn select(client: &impl GenericClient, name: &str, lock: &str) -> Result<Option<Scheduled>> {
    let select = format!("{SELECT} WHERE deployment = $1 AND state <> 'removed' {lock}");
    client.query_opt(&select, &[&name]).await?.as_ref().map(parse).transpose()
}

pub(super) fn not_scheduled(name: &str) -> ApiError {
    ErrorKind::NotFound.error(format!(
        "{name:?} is not deployed with a cron trigger; `nilas deployments` lists the triggers"
    ))
}

/// The schedule in a row of `schedules`. This fails if a time zone is unknown on this machine.
fn schedule(row: &Row) -> Result<Schedule> {
    let catchup = serde_json::from_value(Value::String(row.get("catchup")));
    let catchup = catchup.map_err(|error| ErrorKind::Internal.error(error.to_string()))?;
    Schedule::new(row.get("cron"), row.get("timezone"), row.get("start"), catchup)
        .map_err(|message| ErrorKind::Internal.error(message))
}

/// The interval in a row of `schedules` or `jobs`.
pub(super) fn interval(row: &Row) -> Interval {
    Interval { start: row.get("interval_start"), end: row.get("interval_end") }
}

pub(super) fn position(row: &Row) -> Result<Position> {
    Ok(row.try_get::<_, Json<Position>>("position")?.0)
}

pub(super) async fn save(
    client: &impl GenericClient,
    name: &str,
    position: &Position,
) -> Result<()> {
    let update = "UPDATE schedules SET position = $2 WHERE deployment = $1 AND position <> $2";
    client.execute(update, &[&name, &Json(position)]).await?;
    Ok(())
}

/// The event of the last interval that has ended, if the deployment has a schedule.
pub(crate) async fn last_event(workers: &Workers, name: &str) -> Result<Option<CloudEvent>> {
    let worker = load(workers, name).await?;
    Ok(worker.map(|it| it.schedule.event(name, it.schedule.last_ended(it.now))))
}

/// Applies a revision.
pub(crate) async fn put(
    transaction: &impl GenericClient,
    revision: &Revision,
    is_restored: bool,
) -> Result<()> {
    let name = &revision.name;
    let Some(cron) = revision.record.cron() else { return remove(transaction, name).await };
    let new =
        &cron.schedule().map_err(|cause| ErrorKind::Internal.error(format!("{name}: {cause}")))?;
    let select = "SELECT * FROM schedules WHERE deployment = $1 FOR UPDATE";
    let old = transaction.query_opt(select, &[name]).await?;
    let now: Timestamp = transaction.query_one("SELECT clock_timestamp()", &[]).await?.get(0);
    let next = match &old {
        Some(old) if schedule(old).is_ok_and(|old| old == *new) => interval(old),
        Some(old) if old.get("has_run") => new.continued(interval(old), now),
        None if is_restored => new.skipped_to(new.first(now), now),
        _ => new.first(now),
    };
    store_next(transaction, revision, is_restored, new, old.as_ref(), next).await?;
    let mut worker = lock(transaction, name).await?.ok_or_else(|| not_scheduled(name))?;
    if let Some(old) = &old {
        let (cron, zone): (String, String) = (old.get("cron"), old.get("timezone"));
        if cron != new.expression || zone != new.timezone() {
            worker.position.earlier.push((cron, zone, new.containing(now).end));
        }
        // The schedule never goes back, so what an earlier start asks for becomes a hole.
        let asked = |it: &Schedule| it.start.filter(|_| it.catchup != Catchup::None);
        let before = schedule(old).ok().as_ref().and_then(asked);
        if let Some(start) = asked(new).filter(|it| before.is_none_or(|before| *it < before)) {
            let known =
                worker.position.known().span().map_or(next.start, |it| it.start.min(next.start));
            worker.position.wanted.add(&Ranges::between(new.first_from(start).start, known));
        }
        if old.get::<_, &str>("state") != "active" {
            let resumed = worker.catching_up().resumed(next, now);
            worker.position.wanted.add(&Ranges::between(next.start, resumed.start));
            store_next(transaction, revision, is_restored, new, Some(old), resumed).await?;
        }
    }
    // The runs that an undeploy has cancelled come before the next tick.
    holes::resolve(transaction, &mut worker).await?;
    notify(transaction, TOPIC).await
}

async fn store_next(
    transaction: &impl GenericClient,
    revision: &Revision,
    is_restored: bool,
    new: &Schedule,
    old: Option<&Row>,
    next: Interval,
) -> Result<()> {
    let name = &revision.name;
    // A start after the interval that failed is the way to give that interval up.
    let keeps_waiting = new.catchup == Catchup::Sequential
        && old.is_some_and(|old| new.start.is_none_or(|start| start < interval(old).start));
    let state = if revision.state == State::Paused { "paused" } else { "active" };
    let catchup = json!(new.catchup);
    let upsert = "INSERT INTO schedules
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $8, $9, NULL, CASE WHEN $9 THEN now() END)
        ON CONFLICT (deployment) DO UPDATE SET
            state = $2, cron = $3, timezone = $4, start = $5, catchup = $6,
            interval_start = $7, interval_end = $8, due_at = $8,
            awaited_job = CASE WHEN $10 THEN schedules.awaited_job END";
    transaction
        .execute(
            upsert,
            &[
                name,
                &state,
                &new.expression,
                &new.timezone(),
                &new.start,
                &catchup.as_str(),
                &next.start,
                &next.end,
                &is_restored,
                &keeps_waiting,
            ],
        )
        .await?;
    Ok(())
}

pub(crate) async fn remove(transaction: &impl GenericClient, name: &str) -> Result<()> {
    let update = "UPDATE schedules SET state = 'removed' WHERE deployment = $1";
    transaction.execute(update, &[&name]).await?;
    // An undeploy cancels these. Their intervals stay owed, and run when the schedule returns.
    let settle = "UPDATE jobs SET is_settled = true
        WHERE deployment = $1 AND trigger = 'cron' AND (state = 'waiting' OR state = 'running')
            AND NOT EXISTS (SELECT FROM deployments WHERE name = $1)";
    transaction.execute(settle, &[&name]).await?;
    notify(transaction, TOPIC).await
}
