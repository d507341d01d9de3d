//! Subscriptions to tables and queues: each commit and message takes effect once, and in order.
//!
//! Postgres only schedules. What a subscriber has handled is its *position*, which is stored in the commit of its
//! outputs, and copied to the bucket after each run (`positions`). A *stream* is one table or queue of one deployment.
//!
//! 1. **A job means "get as far as this event".** Each attempt first compares the event with the position. It leaves
//!    out what has been handled, takes a missed commit first, and gets a reset if the table's history no longer leads
//!    from the position (`plan`, `commits`, `batches`). So a job may be lost or repeated.
//! 2. **A stream's jobs run one at a time.** A failed or cancelled commit holds up the later ones (`7_order.sql`).
//! 3. **A late attempt cannot commit.** Its commit requires the position that the output had when the attempt began.
//! 4. **Missed commits get a job** after a deploy, a reconnect and the return of a table (`catch_up`).
//! 5. **Maintenance keeps the snapshots after a position** (`holds`).
//! 6. **A batch is noted before it starts**, since some of its writes can precede the position (`started`).

mod batches;
pub(super) mod catch_up;
mod commits;
pub(super) mod edits;
mod event;
mod holds;
mod plan;
mod positions;
mod routes;
mod started;
pub(super) mod store;
mod subscriber;

use std::collections::BTreeMap;

use serde::Deserialize;

pub(super) use self::batches::remembers_all_messages;
use self::positions::Advance;
pub(super) use self::routes::routes;
use crate::shared::cloud_event::COMMIT_TYPE;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::harness::{Failure, Position};
use crate::shared::logs::Kind;
use crate::shared::mutation::{Mutation, is_planted};
use crate::shared::runner::stopped;
use crate::shared::tables::TableName;
use crate::workers::attempt::Attempt;
use crate::workers::{queues, schedule, state};

/// What an attempt has to do.
enum Work {
    /// Its event has no position.
    Unordered,
    /// The position is past its event.
    Done,
    /// It fails for good with this cause.
    Stop(String),
    Deliver(Box<Delivery>),
}

/// An event that follows from the position.
struct Delivery {
    event: String,
    identity: String,
    advance: Advance,
}

#[derive(Deserialize)]
struct EventType {
    #[serde(rename = "type")]
    kind: String,
}

/// Runs an attempt of any job, with the event that is due.
pub(super) async fn run(attempt: &Attempt<'_>) -> Result<(), Failure> {
    let compare_state = |is_starting| {
        let compared =
            state::tables::compare(attempt.workers, &attempt.deployed.record, is_starting);
        attempt.stop.run_until_cancelled(Box::pin(compared))
    };
    compare_state(true).await.ok_or_else(stopped)?.map_err(Failure::before_start)?;
    let result = Box::pin(deliver(attempt)).await;
    // This notes the run's commit. If it fails, the next attempt does.
    let _ = compare_state(false).await;
    result
}

async fn deliver(attempt: &Attempt<'_>) -> Result<(), Failure> {
    let work = decide(attempt).await.map_err(Failure::before_start)?;
    let Delivery { event, identity, advance } = match work {
        Work::Unordered => return schedule::run::execute(attempt).await,
        Work::Done => return Ok(()),
        Work::Stop(cause) => return Err(Failure::fatal(cause)),
        Work::Deliver(delivery) => *delivery,
    };
    let positions = advance.for_outputs();
    let attempt =
        Attempt { event: &event, identity: &identity, positions: Some(&positions), ..*attempt };
    let Err(failure) = attempt.execute_checked().await else {
        let stored = advance.store(attempt.workers, &attempt.deployed.record);
        return Ok(attempt.stop.run_until_cancelled(stored).await.ok_or_else(stopped)??);
    };
    if is_planted(Mutation::RetryOvertaken) {
        advance.store(attempt.workers, &attempt.deployed.record).await?;
        store::update_job(&attempt, "stream = NULL, precedence = 0").await?;
    }
    // The program is not at fault if its commit has arrived after all, or if its snapshots have just expired.
    match decide(&Attempt { has_run: true, ..attempt }).await {
        Ok(Work::Done) => Ok(()),
        Ok(Work::Stop(cause)) => Err(Failure::fatal(cause)),
        Ok(Work::Deliver(next)) if next.identity != identity => Err(Failure::outage(format!(
            "the table's history changed during the run, so the next attempt gets another event ({})",
            failure.message
        ))),
        // With a concurrency above 1, a batch that was retried by hand runs beside the next one, and one of them loses.
        Ok(Work::Deliver(next)) if has_lost_race(&failure, &positions, &next.advance) => {
            Err(Failure::outage(failure.message))
        }
        _ => Err(failure),
    }
}

/// Whether the failure is about an output's position, and another run has indeed moved that.
fn has_lost_race(failure: &Failure, tried: &BTreeMap<TableName, Position>, next: &Advance) -> bool {
    let now = next.for_outputs();
    tried.iter().any(|(table, then)| {
        failure.message.contains(&then.property)
            && now.get(table).is_some_and(|it| it.expected != then.expected)
    })
}

async fn decide(attempt: &Attempt<'_>) -> Result<Work, Failure> {
    let kind = serde_json::from_str::<EventType>(attempt.event).map(|it| it.kind);
    let decision = async {
        match kind.as_deref() {
            Ok(COMMIT_TYPE) => commits::decide(attempt).await,
            Ok(queues::BATCH_TYPE) => Ok(batches::decide(attempt).await?),
            _ => Ok(Work::Unordered),
        }
    };
    let work = attempt.stop.run_until_cancelled(Box::pin(decision)).await.ok_or_else(stopped)??;
    if matches!(work, Work::Done) {
        let message = "nothing is left to do: the subscription's position is past this event";
        attempt.log.write(Kind::Commit, message).await;
    }
    Ok(work)
}

fn unreadable(cause: impl std::fmt::Display) -> ApiError {
    ErrorKind::Internal.error(format!("cannot read the event of a job: {cause}"))
}
