//! `POST /v1/deployments/NAME/backfill`: runs the past intervals that the position lacks.
//! With `redo` it also runs the others again, as after the fix of a bug.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use deadpool_postgres::GenericClient;
use http::StatusCode;
use jiff::Timestamp;
use jiff::civil::DateTime;
use serde::Deserialize;
use serde_json::{Value, json};

use super::queue::{self, Flags, Unfinished};
use super::store::{self, SELECT, Stored, not_scheduled};
use super::tables::Findings;
use super::{INTERVALS_MAX, holes};
use crate::shared::caller::Admin;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{OutputMode, Record};
use crate::shared::request;
use crate::shared::schedule::{Interval, Ranges, Schedule};
use crate::workers::Workers;
use crate::workers::jobs::runs;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Backfill {
    from: String,
    to: String,
    #[serde(default)]
    force: bool,
    #[serde(default)]
    redo: bool,
}

pub(super) async fn post(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
    body: Body,
) -> Result<(StatusCode, Json<Value>)> {
    let backfill: Backfill = request::json(body).await?;
    let (flags, missing) =
        (Flags { redo: backfill.redo, force: backfill.force }, || not_scheduled(&name));
    let mut stored = Stored::load(&workers, &name).await?.ok_or_else(missing)?;
    let intervals = backfill.intervals(&stored)?;
    let times = Ranges::from_iter(intervals.iter().copied());
    let findings = Findings::of_outputs(&workers, stored.clone()).await?;
    findings.apply(&mut stored);
    match flags {
        Flags { force: true, .. } => {}
        Flags { redo: true, .. } => refuse_redo(&stored.record)?,
        Flags { .. } => require_keys(&workers, &stored, &times).await?,
    }
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    // With this lock, the second of two requests finds the waiting jobs of the first.
    let mut stored = Stored::lock(&transaction, &name).await?.ok_or_else(missing)?;
    findings.apply(&mut stored);
    let mut wanted = times.clone();
    if !flags.redo {
        // Only the keys of these times can tell whether they have run.
        stored.position.presumed.remove(&times);
        let owed =
            if stored.record.can_repeat() { &stored.position.owed } else { &Ranges::default() };
        wanted.remove(&stored.position.covered.minus(owed));
    }
    let unfinished = Unfinished::load(&transaction, &name).await?;
    let queued = queue::enqueue(&transaction, &mut stored, &unfinished, &wanted, flags).await?;
    holes::resolve(&transaction, &mut stored).await?;
    let skipped = intervals.iter().filter(|it| !queued.times.overlaps(**it)).count();
    let mut counts =
        json!({ "created": queued.created, "retried": queued.retried, "skipped": skipped });
    if flags.redo {
        add_readers(&transaction, &name, &times.union(&queued.times), &mut counts).await?;
    }
    transaction.commit().await?;
    // After a restore of Postgres, this tells the operator what to start again.
    let kind = if flags.redo { "redo" } else { "backfill" };
    let (start, end) = (intervals[0].start, intervals[intervals.len() - 1].end);
    tracing::info!("started a {kind} of {name} from {start} to {end}");
    Ok((StatusCode::ACCEPTED, Json(counts)))
}

impl Backfill {
    /// The intervals that start in the range and have ended. There is at least one.
    fn intervals(&self, stored: &Stored) -> Result<Vec<Interval>> {
        let (schedule, now): (_, Timestamp) = (&stored.schedule, stored.row.get("now"));
        let (from, to) = (parse_time(&self.from, schedule)?, parse_time(&self.to, schedule)?);
        let (first, last) =
            (schedule.first_from(from).start, schedule.first_from(to.min(now)).start);
        let mut times = Ranges::between(first, last.min(schedule.containing(now).start));
        // After a change of the expression, a hole can begin or end between two ticks.
        let holes = [stored.position.missing(), stored.position.outdated()];
        let starts = holes.iter().flat_map(|it| it.iter().map(|hole| hole.start));
        let start = starts.filter(|it| (from..to).contains(it)).fold(first, Timestamp::min);
        times.add(&stored.position.known().intersection(&Ranges::between(start, last)));
        let intervals = Vec::from_iter(schedule.cut(&times).take(INTERVALS_MAX + 1));
        if intervals.is_empty() {
            return Err(ErrorKind::InvalidInput.error(format!(
                "no interval that has ended starts from {from} to before {to}; the range must \
                 begin before it ends, and cover the start of a past interval"
            )));
        }
        if let Some(Interval { start, .. }) = intervals.get(INTERVALS_MAX) {
            return Err(ErrorKind::InvalidInput.error(format!(
                "the range has more than {INTERVALS_MAX} intervals; split it at {start}"
            )));
        }
        Ok(intervals)
    }
}

/// A time without an offset is in the schedule's zone.
pub(super) fn parse_time(text: &str, schedule: &Schedule) -> Result<Timestamp> {
    let time = text.parse().or_else(|_| schedule.zone.to_timestamp(text.parse::<DateTime>()?));
    time.ok().filter(|time| *time >= Timestamp::UNIX_EPOCH).ok_or_else(|| {
        ErrorKind::InvalidInput.error(format!(
            "{text:?} is not a time since 1970; write 2026-01-31 or 2026-01-31T12:00:00Z"
        ))
    })
}

fn refuse_redo(record: &Record) -> Result<()> {
    let name = &record.name;
    let appending = record.outputs.values().find(|output| output.mode == OutputMode::Append);
    match appending.map(|output| &output.table).or(record.grants.write.first()) {
        Some(table) => Err(ErrorKind::Conflict.error(format!(
            "{name} could add the intervals' rows to {table} a second time; deploy it with \
             outputs of the mode replace_interval or merge, or delete those rows and add --force"
        ))),
        None if record.may_count_twice() => Err(ErrorKind::Conflict.error(format!(
            "{name} reads its own output or uses queues, so the intervals could count twice; undo \
             what they added or sent, and add --force"
        ))),
        None => Ok(()),
    }
}

/// The position does not show what an unfinished or a forgotten run has written. Idempotency keys do, until they expire.
async fn require_keys(workers: &Workers, stored: &Stored, times: &Ranges) -> Result<()> {
    let (name, position) = (&stored.record.name, &stored.position);
    let times = times.minus(&position.covered);
    let unfinished = Unfinished::load(&workers.database.client().await?, name).await?;
    let retried = unfinished.rows(&["failed", "cancelled", "settled"]);
    let retried = retried.filter(|job| times.overlaps(store::interval(job)));
    let forgotten_until: Option<Timestamp> = stored.row.get("forgotten_until");
    let forgotten = stored.schedule.cut(&times.minus(&position.wanted)).next().map(|it| it.end);
    let forgotten = forgotten.filter(|end| Some(*end) <= forgotten_until);
    match retried.filter_map(|job| job.get("first_started_at")).chain(forgotten).min() {
        Some(since) => runs::require_keys(workers, name, since).await,
        None => Ok(()),
    }
}

/// Lists the scheduled workers that read the tables of a redo: those that follow, and the commands for the others.
async fn add_readers(
    client: &impl GenericClient,
    name: &str,
    times: &Ranges,
    counts: &mut Value,
) -> Result<()> {
    let select = format!(
        "{SELECT} WHERE state <> 'removed' AND name <> $1
            AND inputs_of(record) && (SELECT outputs_of(record) FROM deployments WHERE name = $1) ORDER BY name"
    );
    let (mut followers, mut commands) = (Vec::new(), Vec::new());
    for reader in client.query(&select, &[&name]).await?.into_iter().flat_map(Stored::of) {
        if reader.record.can_follow() {
            followers.push(reader.record.name);
        } else {
            let affected = reader.schedule.widen(times).intersection(&reader.position.past());
            commands.extend(holes::redo_command(&reader, &affected));
        }
    }
    counts["followers"] = followers.into();
    counts["next_commands"] = commands.into();
    Ok(())
}
