//! The routes that list the schedules, and the state of one schedule's intervals. Both use only Postgres.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use http::Uri;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_postgres::Row;

use super::ranges::Ranges;
use super::scheduled::{INTERVALS_MAX, Scheduled};
use super::store::{self, interval, not_scheduled};
use crate::shared::caller::Admin;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::request;
use crate::workers::Workers;

const LISTED_DEFAULT: usize = 500;
/// The newest job of each of the intervals `$2` to `$3`. The job of an earlier expression may only overlap it.
const NEWEST_JOBS: &str = "
    SELECT id, state FROM unnest($2::timestamptz[], $3::timestamptz[]) WITH ORDINALITY AS listed (since, until, place)
    LEFT JOIN LATERAL (
        SELECT id, state FROM jobs WHERE deployment = $1 AND interval_end > since AND interval_end <= until
        ORDER BY id DESC LIMIT 1
    ) AS newest ON true ORDER BY place";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Filter {
    deployment: Option<String>,
}

pub(super) async fn schedules(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    uri: Uri,
) -> Result<Json<Value>> {
    let Filter { deployment } = request::query(&uri)?;
    let select = "SELECT *,
            (SELECT id FROM jobs WHERE id = awaited_job AND state IN ('failed', 'cancelled')) AS blocked_by
        FROM schedules WHERE state <> 'removed' AND (deployment = $1 OR $1 IS NULL) ORDER BY deployment";
    let rows = workers.database.client().await?.query(select, &[&deployment]).await?;
    let describe = |row: &Row| {
        let text = |column: &str| row.get::<_, String>(column);
        json!({
            "deployment": text("deployment"),
            "cron": text("cron"),
            "timezone": text("timezone"),
            "catchup": text("catchup"),
            "paused": text("state") == "paused",
            "interval_start": interval(row).start,
            "next_tick": interval(row).end,
            "blocked_by": row.get::<_, Option<i64>>("blocked_by"),
        })
    };
    Ok(Json(json!({ "schedules": rows.iter().map(describe).collect::<Vec<_>>() })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Window {
    from: Option<String>,
    to: Option<String>,
    limit: Option<usize>,
}

/// The newest intervals that start in the window, between the first and the last that the position has.
pub(super) async fn intervals(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<Json<Value>> {
    let Window { from, to, limit } = request::query(&uri)?;
    let limit = limit.unwrap_or(LISTED_DEFAULT);
    if !(1..=INTERVALS_MAX).contains(&limit) {
        return Err(
            ErrorKind::InvalidInput.error(format!("give a limit from 1 to {INTERVALS_MAX}"))
        );
    }
    let worker = store::load(&workers, &name).await?.ok_or_else(|| not_scheduled(&name))?;
    let Scheduled { schedule, position, now, .. } = &worker;
    let tick = |text: &str| schedule.parse_time(text).map(|it| schedule.first_from(it).start);
    let from = from.as_deref().map(tick).transpose()?.unwrap_or_default();
    let to = to.as_deref().map(tick).transpose()?.unwrap_or(*now);
    let mut left = Ranges::from_iter(position.known().span()).intersection(&Ranges::before(to));
    let mut listed = Vec::new();
    while let Some(last) =
        schedule.last_of(&left).filter(|it| it.start >= from && listed.len() < limit)
    {
        left.remove(&last.into());
        listed.push(last);
    }
    listed.reverse();
    let (starts, ends): (Vec<_>, Vec<_>) = listed.iter().map(|it| (it.start, it.end)).unzip();
    let jobs =
        workers.database.client().await?.query(NEWEST_JOBS, &[&name, &starts, &ends]).await?;
    let (past, outdated) = (position.past(), position.outdated());
    let described = listed.iter().zip(&jobs).map(|(&it, job)| {
        let state = match job.get::<_, Option<&str>>("state") {
            Some("waiting" | "running") => "running",
            Some("failed") => "failed",
            _ if !past.contains(it) => "missing",
            _ if outdated.overlaps(it) => "stale",
            _ => "done",
        };
        let run: Option<i64> = job.get("id");
        json!({ "start": it.start, "end": it.end, "state": state, "run": run })
    });
    Ok(Json(json!({ "intervals": Vec::from_iter(described), "earlier": !left.is_empty() })))
}
