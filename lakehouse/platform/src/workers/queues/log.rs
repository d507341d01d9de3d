//! Reads batches of messages, and removes the expired ones.
//! A message does not expire before every deployed trigger, also a paused or stopped one, has put it into a job.

use std::time::Duration;

use deadpool_postgres::GenericClient;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::shared::error::{ErrorKind, Result};
use crate::shared::postgres::pause;
use crate::workers::Workers;

pub(crate) const RETENTION_DAYS: i32 = 7;
/// For one message, and for the bodies of a batch together.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// In one request or batch.
pub(super) const MESSAGES_MAX: usize = 10_000;
/// For each queue.
const EXPIRED_PER_STATEMENT_MAX: i64 = 10_000;
/// How often expiry looks again at old messages that a trigger still needs.
const EXPIRY_PAUSE_MIN: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub(super) struct Message {
    pub offset: i64,
    pub sent_at: Timestamp,
    pub body: Box<RawValue>,
}

/// Up to `limit` of the retained messages after `position`.
pub(super) async fn batch(
    client: &impl GenericClient,
    queue: &str,
    position: i64,
    limit: i64,
) -> Result<Vec<Message>> {
    let select = r#"
        SELECT "offset", sent_at, body FROM (
            SELECT *, sum(octet_length(body)) OVER (ORDER BY "offset") AS bytes FROM queue_messages
            WHERE queue = $1 AND "offset" > $2 ORDER BY "offset" LIMIT $3
        ) AS next WHERE bytes <= $4 ORDER BY "offset""#;
    let rows = client.query(select, &[&queue, &position, &limit, &(BYTES_MAX as i64)]).await?;
    let read = |row: &tokio_postgres::Row| {
        let body = RawValue::from_string(row.get("body")).map_err(|error| {
            ErrorKind::Internal.error(format!("a message in {queue} is not JSON: {error}"))
        })?;
        Ok(Message { offset: row.get("offset"), sent_at: row.get("sent_at"), body })
    };
    rows.iter().map(read).collect()
}

/// Removes some expired messages, and returns when to do so again.
pub(super) async fn expire(workers: &Workers) -> Result<Option<Duration>> {
    // By offset, so that a clock that was set back leaves no hole.
    let delete = r#"
        WITH expired AS MATERIALIZED (
            SELECT name, (
                SELECT max("offset") FROM (
                    SELECT "offset", sent_at FROM queue_messages WHERE queue = name AND "offset" <= coalesce(
                        (SELECT min(due.position) FROM queue_triggers AS due WHERE due.queue = name AND is_deployed),
                        last_offset
                    ) ORDER BY "offset" LIMIT $2
                ) AS oldest WHERE sent_at < now() - make_interval(days => $1)
            ) AS last FROM queues
        )
        DELETE FROM queue_messages USING expired WHERE queue = name AND "offset" <= last"#;
    let client = workers.database.client().await?;
    let deleted = client.execute(delete, &[&RETENTION_DAYS, &EXPIRED_PER_STATEMENT_MAX]).await?;
    if deleted >= EXPIRED_PER_STATEMENT_MAX.unsigned_abs() {
        return Ok(Some(Duration::ZERO));
    }
    // The extra minute lets messages expire together.
    let select = "SELECT extract(epoch FROM
        coalesce(min(sent_at), now()) + make_interval(days => $1, mins => 1) - now())::float8
        FROM queue_messages";
    let until_oldest = pause(client.query_one(select, &[&RETENTION_DAYS]).await?.get(0));
    Ok(until_oldest.map(|it| it.max(EXPIRY_PAUSE_MIN)))
}
