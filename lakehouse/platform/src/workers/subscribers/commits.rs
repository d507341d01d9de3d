//! Decides what an attempt of a commit job delivers. The job's row gets that event, so that retries repeat it.
//! If it is an earlier commit than the job's own, a new job takes over the original event.

use jiff::Timestamp;

use super::event::{self, Announced};
use super::plan::{Branch, Mark, Step, StepKind};
use super::positions::Place;
use super::subscriber::{Subscriber, metadata};
use super::{Delivery, Work, catch_up, store, unreadable};
use crate::shared::error::Result;
use crate::shared::harness::Failure;
use crate::shared::logs::Kind;
use crate::shared::mutation::{Mutation, is_planted};
use crate::shared::tables::TableName;
use crate::workers::attempt::{Attempt, forgotten, keys};
use crate::workers::jobs::Trigger;

/// An event that is due, and the position after it.
struct Next {
    event: String,
    identity: String,
    mark: Mark,
    is_last: bool,
}

pub(super) async fn decide(attempt: &Attempt<'_>) -> Result<Work, Failure> {
    let (workers, record) = (attempt.workers, &attempt.deployed.record);
    let job = store::job(attempt).await?;
    let Some(stream) = job.stream else { return Ok(Work::Unordered) };
    let name: TableName = stream.parse().map_err(unreadable)?;
    let Some(mut subscriber) = Subscriber::load(workers, record, &name).await? else {
        return withdraw(attempt, &name, "is no longer the subject of a trigger").await;
    };
    // A table that was loaded before the position could lack its snapshot, as after a rollback.
    let Some(table) = workers.tables.load(&name).await? else {
        return withdraw(attempt, &name, "was dropped or renamed").await;
    };
    let table = metadata(&name, &table)?;
    let main = Branch::of(&table);
    let mut mark = subscriber.locate(&main).await?;
    if !job.is_skipped
        && let Some(cause) = delta_refusal(attempt, &subscriber, &name, &main, &mark).await?
    {
        attempt.log.write(Kind::Warning, format!("the worker gets a reset: {cause}")).await;
        mark = subscriber.move_to(Mark::unknown(main.table_uuid, mark.epoch)).await?;
    }
    let Some(next) = choose(attempt, &mut subscriber, &name, &main, mark).await? else {
        return Ok(Work::Done);
    };
    let committed_at = Timestamp::from_millisecond(next.mark.timestamp_ms).unwrap_or_default();
    store::replace_event(attempt, &next.event, &next.identity, !next.is_last).await?;
    forgotten::mark(attempt, Some(committed_at)).await?;
    if job.is_skipped {
        subscriber.move_to(next.mark).await?;
        store::update_job(attempt, "stream = NULL, is_cancelling = true").await?;
        return Err(Failure::fatal("the commit was given up with `nilas skip`"));
    }
    let advance = subscriber.positions.advance(&stream, Place::Table(next.mark));
    Ok(Work::Deliver(Box::new(Delivery { event: next.event, identity: next.identity, advance })))
}

async fn withdraw(attempt: &Attempt<'_>, name: &TableName, cause: &str) -> Result<Work, Failure> {
    store::update_job(attempt, "is_withdrawn = true, is_cancelling = true").await?;
    // The table may have returned already.
    catch_up::request(&attempt.workers.database.client().await?, name).await?;
    Err(Failure::outage(format!("{name} {cause}; the worker keeps its position")))
}

/// Why `/delta` cannot return the changes of the step after `mark`. To save a request for each commit, it is asked about
/// two snapshots of one schema only once the program has failed. That failure does not count if a reset follows.
async fn delta_refusal(
    attempt: &Attempt<'_>,
    subscriber: &Subscriber<'_>,
    name: &TableName,
    main: &Branch<'_>,
    mark: &Mark,
) -> Result<Option<String>> {
    let goal = main.index_of(&Announced::read(attempt.event)?.mark);
    let Some(Step { snapshot, kind, .. }) = main.step(mark, goal, subscriber.wants_existing) else {
        return Ok(None);
    };
    let has_same_schema = main.has_schema_of(mark, snapshot);
    let since = match kind {
        StepKind::First if attempt.has_run => None,
        StepKind::Change if attempt.has_run || has_same_schema != Some(true) => {
            main.index_of(mark).map_or(snapshot.parent_id, |_| mark.snapshot_id)
        }
        _ => return Ok(None),
    };
    match attempt.workers.tables.delta_refusal(name, since.unwrap_or(-1), snapshot.id).await {
        // The program meets the same error if it reads the changes.
        Err(_) if has_same_schema != Some(false) => Ok(None),
        refusal => refusal,
    }
}

async fn choose(
    attempt: &Attempt<'_>,
    subscriber: &mut Subscriber<'_>,
    name: &TableName,
    main: &Branch<'_>,
    mut mark: Mark,
) -> Result<Option<Next>> {
    let own = Announced::read(attempt.event)?;
    let own_identity =
        Trigger::Event.identity(&serde_json::from_str(attempt.event).map_err(unreadable)?);
    let (goal, wants_existing) = (main.index_of(&own.mark), subscriber.wants_existing);
    let after = |mark: &Mark| {
        let mut step = main.step(mark, goal, wants_existing)?;
        if is_planted(Mutation::CommitSkipped) {
            step = Step { snapshot: main.snapshots[goal?], is_last: true, ..step };
        }
        let epoch = match step.kind {
            StepKind::Reset if own.is_reset => own.mark.epoch.max(mark.epoch + 1),
            StepKind::Reset => mark.epoch + 1,
            StepKind::Change | StepKind::First => mark.epoch,
        };
        let mark = main.mark(Some(step.snapshot), epoch);
        let event = event::of_step(name, step, &mark, own.seq);
        let identity = Trigger::Event.identity(&event);
        Some(Next { event: event.to_json(), identity, mark, is_last: step.is_last })
    };
    let mut next = after(&mark);
    while let Some(step) = &next
        && step.identity != own_identity
        && store::has_succeeded_unordered(attempt, &step.identity).await?
    {
        mark = subscriber.move_to(step.mark.clone()).await?;
        next = after(&mark);
    }
    // An earlier attempt may have applied part of a commit that has since been rolled back.
    let is_abandoned = attempt.has_run
        && (goal.is_none() || own.is_reset)
        && (own.mark.epoch, own.mark.timestamp_ms) > (mark.epoch, mark.timestamp_ms)
        && next.as_ref().is_none_or(|it| it.identity != own_identity);
    if is_abandoned && keys::has_written(&Attempt { identity: &own_identity, ..*attempt }).await? {
        next = after(&subscriber.move_to(Mark::unknown(main.table_uuid, own.mark.epoch)).await?);
    }
    Ok(next)
}
