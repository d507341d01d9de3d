//! `POST /v1/deployments/NAME/backfill`: runs the past intervals that the position lacks.
//! With `redo` it also runs the others again, as after the fix of a bug.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use deadpool_postgres::GenericClient;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::queue::{self, Flags, Unfinished};
use super::ranges::Ranges;
use super::scheduled::Scheduled;
use super::store::{self, SELECT, not_scheduled};
use super::{holes, tables};
use crate::shared::caller::Admin;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::request;
use crate::workers::Workers;
use crate::workers::attempt::keys;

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
    let mut worker = store::load(&workers, &name).await?.ok_or_else(missing)?;
    let intervals = worker.intervals_between(&backfill.from, &backfill.to)?;
    let times = Ranges::from_iter(intervals.iter().copied());
    let findings = tables::find_outputs(&workers, worker.clone()).await?;
    findings.apply(&mut worker);
    match flags {
        Flags { force: true, .. } => {}
        Flags { redo: true, .. } => worker.allow_redo()?,
        Flags { .. } => require_keys(&workers, &worker, &times).await?,
    }
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    // With this lock, the second of two requests finds the waiting jobs of the first.
    let mut worker = store::lock(&transaction, &name).await?.ok_or_else(missing)?;
    findings.apply(&mut worker);
    let mut wanted = times.clone();
    if !flags.redo {
        // Only the keys of these times can tell whether they have run.
        worker.position.presumed.remove(&times);
        let owed =
            if worker.record.can_repeat() { &worker.position.owed } else { &Ranges::default() };
        wanted.remove(&worker.position.covered.minus(owed));
    }
    let unfinished = Unfinished::load(&transaction, &name).await?;
    let queued = queue::enqueue(&transaction, &mut worker, &unfinished, &wanted, flags).await?;
    holes::resolve(&transaction, &mut worker).await?;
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

/// The position does not show what an unfinished or a forgotten run has written. Idempotency keys do, until they expire.
async fn require_keys(workers: &Workers, worker: &Scheduled, times: &Ranges) -> Result<()> {
    let (name, position) = (&worker.record.name, &worker.position);
    let times = times.minus(&position.covered);
    let unfinished = Unfinished::load(&workers.database.client().await?, name).await?;
    let retried = unfinished.rows(&["failed", "cancelled", "settled"]);
    let retried = retried.filter(|job| times.overlaps(store::interval(job)));
    let forgotten = worker.schedule.cut(&times.minus(&position.wanted)).next().map(|it| it.end);
    let forgotten = forgotten.filter(|end| Some(*end) <= worker.forgotten_until);
    if let Some(since) =
        retried.filter_map(|job| job.get("first_started_at")).chain(forgotten).min()
        && !keys::are_kept_since(workers, &worker.record, since).await?
    {
        let cause = keys::expired_since(since);
        return Err(ErrorKind::Conflict
            .error(format!("{cause}; check the tables of {name}, and then use --force")));
    }
    Ok(())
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
    for reader in client.query(&select, &[&name]).await?.iter().flat_map(store::parse) {
        if reader.record.can_follow() {
            followers.push(reader.record.name);
        } else {
            let affected = reader.schedule.widen(times).intersection(&reader.position.past());
            commands.extend(reader.redo_command(&affected));
        }
    }
    counts["followers"] = followers.into();
    counts["next_commands"] = commands.into();
    Ok(())
}
