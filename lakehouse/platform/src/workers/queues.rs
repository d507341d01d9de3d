//! Queues: ordered logs of JSON messages in Postgres.
//!
//! 1. **Offsets have no gaps, and become visible in order.** A sender holds the queue's row until it commits. With a
//!    sequence, a reader could pass a message whose transaction is still open.
//! 2. **A group or trigger has one batch outstanding**, so it handles messages in order.
//! 3. **Retention removes only the start of a log**, so the first offset of a batch shows whether any were missed.

mod groups;
mod log;
mod removal;
mod send;
pub(crate) mod split;
mod triggers;

use std::sync::Arc;

use axum::extract::State;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use deadpool_postgres::{GenericClient, Transaction};
use nilas_service::access::Mode;
use serde_json::{Value, json};

pub(crate) use self::log::RETENTION_DAYS;
pub(crate) use self::triggers::{
    BATCH_TYPE, Batch, TOPIC as TRIGGERS_TOPIC, rewind, start_empty_batch,
};
use crate::shared::caller::{Admin, Caller};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::postgres::in_time;
use crate::shared::record::Record;
use crate::workers::Workers;

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new()
        .route("/v1/queues", get(list))
        .route("/v1/queues/{name}", delete(removal::remove))
        .route("/v1/queues/{name}/messages", post(send::send))
        .route("/v1/queues/{name}/receive", post(groups::receive))
        .route("/v1/queues/{name}/ack", post(groups::ack))
        .route("/v1/queues/{name}/seek", post(groups::seek))
        .route("/v1/queues/{name}/groups/{group}", delete(groups::remove))
}

/// Makes jobs of batches and removes old messages, until shutdown.
pub(crate) async fn run(workers: Arc<Workers>) {
    tokio::join!(
        workers.repeat("starting queue batches", triggers::TOPIC, || triggers::start_all(&workers)),
        workers.repeat("expiring queue messages", "queue-retention", || log::expire(&workers)),
    );
}

/// Creates the queues of a new revision, and replaces the deployment's grants and triggers.
pub(crate) async fn declare(
    transaction: &Transaction<'_>,
    record: &Record,
    is_deployed: bool,
) -> Result<()> {
    let create = "INSERT INTO queues SELECT unnest($1::text[]) ON CONFLICT DO NOTHING";
    transaction.execute(create, &[&Vec::from_iter(record.queues())]).await?;
    transaction.execute("DELETE FROM queue_grants WHERE deployment = $1", &[&record.name]).await?;
    if is_deployed {
        let grant = "INSERT INTO queue_grants SELECT $1, unnest($2::text[]) ON CONFLICT DO NOTHING";
        transaction.execute(grant, &[&record.name, &record.grants.queues]).await?;
    }
    triggers::replace(transaction, &record.name, if is_deployed { &record.triggers } else { &[] })
        .await
}

/// Notified when a waiting `receive` may succeed.
fn topic(queue: &str) -> String {
    format!("queue:{queue}")
}

/// A run's attempt stays the current one until the transaction ends.
async fn authorise(transaction: &impl GenericClient, caller: &Caller, queue: &str) -> Result<()> {
    let Some(deployment) = caller.deployment() else {
        if caller.key.is_unrestricted() && caller.key.mode() != Mode::ReadOnly {
            return Ok(());
        }
        return Err(ErrorKind::Forbidden
            .error("queues need an access key that may write to all buckets, or a run's token"));
    };
    caller.require_live(transaction, "use queues").await?;
    let select = "SELECT FROM queue_grants WHERE deployment = $1 AND queue = $2";
    if transaction.query_opt(select, &[&deployment, &queue]).await?.is_none() {
        return Err(ErrorKind::Forbidden.error(format!(
            "{deployment} may not use the queue {queue:?}; add it to grants.queues in deployment.toml"
        )));
    }
    Ok(())
}

fn unknown(queue: &str) -> ApiError {
    ErrorKind::NotFound.error(format!(
        "no queue is named {queue:?}; deploy a worker that names it in a trigger or in grants.queues"
    ))
}

async fn list(_: Admin, State(workers): State<Arc<Workers>>) -> Result<Json<Value>> {
    let select = "
        WITH consumers AS (
            SELECT queue, name, position, lease_until > now() AS leased FROM queue_groups
            UNION ALL
            SELECT queue, 'worker:' || deployment, position,
                (SELECT state IN ('waiting', 'running') FROM jobs WHERE id = job)
            FROM queue_triggers WHERE is_deployed
        )
        SELECT json_build_object(
            'name', bounds.name, 'first_offset', first_offset, 'last_offset', last_offset,
            'groups', coalesce(json_agg(json_build_object(
                'name', consumers.name, 'position', position, 'leased', leased IS TRUE,
                'waiting', last_offset - greatest(position, first_offset - 1)
            ) ORDER BY consumers.name) FILTER (WHERE queue IS NOT NULL), '[]')
        )
        FROM queue_bounds AS bounds LEFT JOIN consumers ON queue = bounds.name
        GROUP BY bounds.name, first_offset, last_offset ORDER BY bounds.name";
    let client = workers.database.client().await?;
    let rows = in_time(async { Ok(client.query(select, &[]).await?) }).await?;
    let queues: Vec<Value> = rows.iter().map(|row| row.get(0)).collect();
    Ok(Json(json!({ "queues": queues })))
}
