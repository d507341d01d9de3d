//! `DELETE /v1/queues/{name}`: deletes a queue that no deployment names, with its messages and consumer groups.
//! A later deployment that names it gets an empty queue, whose offsets start again.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use http::Uri;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::shared::caller::Admin;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::postgres::notify;
use crate::shared::request;
use crate::workers::Workers;

const USERS: &str = "SELECT string_agg(deployment, ', ' ORDER BY deployment) FROM (
    SELECT deployment FROM queue_grants WHERE queue = $1
    UNION SELECT deployment FROM queue_triggers WHERE queue = $1 AND is_deployed) AS users";
const MESSAGES: &str =
    "SELECT last_offset + 1 - first_offset, EXISTS (SELECT FROM queue_parts WHERE queue = $1)
    FROM queue_bounds WHERE name = $1";
const DELETIONS: [&str; 5] = [
    // A batch that `undeploy` cancelled would otherwise return with its worker.
    "UPDATE jobs SET is_withdrawn = false WHERE id IN (SELECT id FROM withdrawn_batches WHERE queue = $1)",
    "DELETE FROM queue_triggers WHERE queue = $1",
    "DELETE FROM queue_groups WHERE queue = $1",
    "DELETE FROM queue_messages WHERE queue = $1",
    "DELETE FROM queues WHERE name = $1",
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    #[serde(default)]
    force: bool,
}

pub(super) async fn remove(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(queue): Path<String>,
    uri: Uri,
) -> Result<Json<Value>> {
    let Parameters { force } = request::query(&uri)?;
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    // The first lock keeps deploys out, and the second senders and new groups.
    transaction.execute("SELECT FROM registry FOR UPDATE", &[]).await?;
    if transaction.execute("SELECT FROM queues WHERE name = $1 FOR UPDATE", &[&queue]).await? == 0 {
        return Err(ErrorKind::NotFound
            .error(format!("no queue is named {queue:?}; see `nilas queue list`")));
    }
    if let Some(users) = transaction.query_one(USERS, &[&queue]).await?.get::<_, Option<&str>>(0) {
        return Err(ErrorKind::Conflict.error(format!(
            "the queue {queue} is used by {users}; first remove it from deployment.toml, or undeploy"
        )));
    }
    let row = transaction.query_one(MESSAGES, &[&queue]).await?;
    let (messages, has_parts): (i64, bool) = (row.get(0), row.get(1));
    if !force && (messages > 0 || has_parts) {
        let message = format!("the queue {queue} still has messages; use --force to delete them");
        return Err(ErrorKind::Conflict.error(message));
    }
    for statement in DELETIONS {
        transaction.execute(statement, &[&queue]).await?;
    }
    notify(&transaction, &super::topic(&queue)).await?;
    transaction.commit().await?;
    Ok(Json(json!({ "messages": messages })))
}
