//! An SDK names an emitted event by its position in the run, so that a retry does not deliver it twice.
//! A retry that emits another event at that position is refused. Taking it for a repeat would drop it in silence.

use deadpool_postgres::GenericClient;
use serde_json::value::RawValue;

use crate::shared::caller::Caller;
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::request;
use crate::workers::jobs::Enqueued;

/// Whether an idempotency key or an event's ID has the form `DEPLOYMENT/IDENTITY/write/TARGET/POSITION`.
pub(crate) fn is_positional(key: &str) -> bool {
    matches!(key.split('/').collect::<Vec<_>>()[..], [_, _, "write", _, _])
}

/// `jobs` are those of `events`.
pub(super) async fn refuse_other_content(
    transaction: &impl GenericClient,
    caller: &Caller,
    events: &[CloudEvent],
    jobs: &[Enqueued],
) -> Result<()> {
    // The SDKs send one event in a request.
    let ([event], Some(job)) = (events, jobs.iter().find(|job| !job.is_new)) else { return Ok(()) };
    if caller.run.is_none() || !is_positional(&event.id) {
        return Ok(());
    }
    let row = transaction.query_one("SELECT event FROM jobs WHERE id = $1", &[&job.id]).await?;
    let earlier: CloudEvent = request::parse(row.get::<_, &str>(0).as_bytes())?;
    if earlier.subject == event.subject
        && earlier.data.as_deref().map(RawValue::get) == event.data.as_deref().map(RawValue::get)
    {
        return Ok(());
    }
    Err(ErrorKind::Conflict.error(format!(
        "an earlier attempt emitted another {} event at this position, for run {}; emit the same \
         events in the same order in each attempt, or name each with `id`",
        event.kind, job.id
    )))
}
