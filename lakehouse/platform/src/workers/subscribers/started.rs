//! Notes in the bucket which batches have started, so that a restored Postgres cannot repeat their writes or sends.
//!
//! Direct writes, and all but the last output on a catalog without transactions, precede the position. Their idempotency
//! keys derive from the batch's bounds. A restored database can put the same messages into a batch with other bounds.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::batches::{Handled, MessageId, stop_once};
use crate::shared::document::Format;
use crate::shared::error::Result;
use crate::workers::attempt::{Attempt, forgotten, keys};

/// Only batches that were set aside or cancelled accumulate. The oldest are dropped.
const BATCHES_MAX: usize = 64;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Batch {
    identity: String,
    first: MessageId,
    last: MessageId,
    started_at: Timestamp,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    batches: Vec<Batch>,
}

impl Format for Stored {
    const VERSION: u32 = 1;
}

impl Batch {
    fn has_any(&self, messages: &[MessageId]) -> bool {
        messages.iter().any(|it| {
            (self.first.offset..=self.last.offset).contains(&it.offset)
                && (self.first.sent_at..=self.last.sent_at).contains(&it.sent_at)
        })
    }

    /// Marks the attempt's job if this batch precedes a restore. Returns whether it may have written rows under other keys.
    async fn could_be_repeated(&self, attempt: &Attempt<'_>) -> Result<bool> {
        let (workers, record) = (attempt.workers, &attempt.deployed.record);
        // Only a batch without effects is split.
        let select = "SELECT FROM jobs WHERE identity = $1 AND deployment = $2 AND is_split";
        let client = workers.database.client().await?;
        if client.query_opt(select, &[&self.identity, &record.name]).await?.is_some() {
            return Ok(false);
        }
        drop(client);
        forgotten::mark(attempt, Some(self.started_at)).await?;
        if self.identity == attempt.identity {
            return Ok(false);
        }
        let earlier = Attempt { identity: &self.identity, ..*attempt };
        keys::has_written_since(&earlier, self.started_at).await
    }
}

/// Notes that the attempt is about to deliver `messages`, or returns why its queue stops instead.
pub(super) async fn note(
    attempt: &Attempt<'_>,
    queue: &str,
    messages: &[MessageId],
    handled: &Handled,
) -> Result<Option<String>> {
    let (platform, record) = (&attempt.workers.platform, &attempt.deployed.record);
    let (Some(&first), Some(&last)) = (messages.first(), messages.last()) else { return Ok(None) };
    let name = format!("{}.{queue}.json", record.position_name());
    let document =
        platform.documents.at::<Stored>(platform.storage.path("_nilas/batches").join(name));
    for earlier in document.read().await?.unwrap_or_default().batches {
        if earlier.has_any(messages) && earlier.could_be_repeated(attempt).await? {
            let cause = format!(
                "before Postgres was restored, an unfinished run may have written rows for message \
                 {} or later ones, from {:.0} on; remove the rows of unfinished runs from the \
                 worker's tables, and continue with `nilas retry {}`",
                earlier.first.offset, earlier.started_at, attempt.run_id
            );
            if stop_once(attempt, &cause).await? {
                return Ok(Some(cause));
            }
            break;
        }
    }
    let started_at = keys::first_start(attempt).await?;
    let own = Batch { identity: attempt.identity.to_owned(), first, last, started_at };
    let change = |stored: Option<Stored>| {
        let mut batches = stored.unwrap_or_default().batches;
        batches.retain(|it| {
            let is_finished = handled.contains(it.first) && handled.contains(it.last);
            it.identity == own.identity || !(is_finished || it.has_any(messages))
        });
        if batches.iter().all(|it| it.identity != own.identity) {
            batches.push(own.clone());
        }
        if batches.len() > BATCHES_MAX {
            batches.remove(0);
        }
        Ok(Stored { batches })
    };
    document.update(change).await?;
    Ok(None)
}
