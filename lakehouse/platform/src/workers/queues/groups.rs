//! Consumer groups. `receive` leases the batch after the group's position, and `ack` moves the position past it.
//! A lease ends by the database's clock. The batch is then delivered again, with the same messages and a new receipt.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use deadpool_postgres::Transaction;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::log::{self, MESSAGES_MAX, Message, RETENTION_DAYS};
use super::{authorise, topic};
use crate::shared::caller::Caller;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::postgres::{in_time, notify, pause};
use crate::shared::record::check_name;
use crate::shared::request;
use crate::workers::Workers;

/// For each queue.
const GROUPS_MAX: i64 = 1000;
const WAIT_SECONDS_MAX: f64 = 60.0;
const LEASE_SECONDS_MAX: f64 = 12.0 * 3600.0;

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Receive {
    group: String,
    limit: u32,
    wait_seconds: f64,
    lease_seconds: f64,
}

impl Default for Receive {
    fn default() -> Self {
        Self { group: String::new(), limit: 100, wait_seconds: 0.0, lease_seconds: 30.0 }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ack {
    group: String,
    receipt: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Seek {
    group: String,
    to: End,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum End {
    Earliest,
    Latest,
}

#[derive(Default, Serialize)]
pub(super) struct Delivery {
    /// The batch's last offset, a dot and a random part. `None` if there are no messages.
    receipt: Option<String>,
    deliveries: i64,
    messages: Vec<Message>,
}

#[derive(Serialize)]
pub(super) struct Moved {
    position: i64,
}

pub(super) async fn receive(
    caller: Caller,
    State(workers): State<Arc<Workers>>,
    Path(queue): Path<String>,
    body: Body,
) -> Result<Json<Delivery>> {
    let wanted: Receive = request::json(body).await?;
    for (name, value, least, most) in [
        ("limit", f64::from(wanted.limit), 1.0, MESSAGES_MAX as f64),
        ("wait_seconds", wanted.wait_seconds, 0.0, WAIT_SECONDS_MAX),
        ("lease_seconds", wanted.lease_seconds, 0.1, LEASE_SECONDS_MAX),
    ] {
        if !(least..=most).contains(&value) {
            return Err(
                ErrorKind::InvalidInput.error(format!("{name} must be from {least} to {most}"))
            );
        }
    }
    let mut wakeup = workers.database.subscribe(&topic(&queue));
    let mut deadline =
        std::pin::pin!(tokio::time::sleep(Duration::from_secs_f64(wanted.wait_seconds)));
    loop {
        let attempt = in_time(async {
            let mut client = workers.database.client().await?;
            let group =
                Group::lock(client.transaction().await?, &caller, &queue, &wanted.group).await?;
            let delivery = group.lease(&wanted).await?;
            group.transaction.commit().await?;
            Ok((delivery, group.lease_left))
        });
        let (delivery, lease_left) = attempt.await?;
        if let Some(delivery) = delivery {
            return Ok(Json(delivery));
        }
        tokio::select! {
            biased;
            () = &mut deadline => break,
            () = workers.shutdown.cancelled() => break,
            () = wakeup.changed() => {}
            () = workers.sleep(lease_left) => {}
        }
    }
    Ok(Json(Delivery::default()))
}

pub(super) async fn ack(
    caller: Caller,
    State(workers): State<Arc<Workers>>,
    Path(queue): Path<String>,
    body: Body,
) -> Result<Json<Moved>> {
    let Ack { group, receipt } = request::json(body).await?;
    let end: Option<i64> = receipt.split_once('.').and_then(|(end, _)| end.parse().ok());
    let end = end
        .ok_or_else(|| ErrorKind::InvalidInput.error("send the receipt that `receive` returned"))?;
    in_time(async {
        let mut client = workers.database.client().await?;
        let group = Group::lock(client.transaction().await?, &caller, &queue, &group).await?;
        if group.receipt == Some(receipt) {
            return group.move_to(end).await;
        }
        if end <= group.position {
            return Ok(Json(Moved { position: group.position }));
        }
        Err(ErrorKind::Conflict.error(
            "this is not the group's current receipt; if the batch was delivered again because its \
             lease ended, raise lease_seconds or lower limit",
        ))
    })
    .await
}

pub(super) async fn seek(
    caller: Caller,
    State(workers): State<Arc<Workers>>,
    Path(queue): Path<String>,
    body: Body,
) -> Result<Json<Moved>> {
    let Seek { group, to } = request::json(body).await?;
    in_time(async {
        let mut client = workers.database.client().await?;
        let group = Group::lock(client.transaction().await?, &caller, &queue, &group).await?;
        let position = match to {
            End::Earliest => group.first_offset - 1,
            End::Latest => group.last_offset,
        };
        group.move_to(position).await
    })
    .await
}

pub(super) async fn remove(
    caller: Caller,
    State(workers): State<Arc<Workers>>,
    Path((queue, group)): Path<(String, String)>,
) -> Result<StatusCode> {
    in_time(async {
        let client = workers.database.client().await?;
        authorise(&client, &caller, &queue).await?;
        let delete = "DELETE FROM queue_groups WHERE queue = $1 AND name = $2";
        if client.execute(delete, &[&queue, &group]).await? == 0 {
            return Err(
                ErrorKind::NotFound.error(format!("{queue:?} has no consumer group {group:?}"))
            );
        }
        Ok(StatusCode::NO_CONTENT)
    })
    .await
}

/// A group whose row is locked.
struct Group<'a> {
    transaction: Transaction<'a>,
    queue: &'a str,
    name: &'a str,
    first_offset: i64,
    last_offset: i64,
    position: i64,
    batch_end: Option<i64>,
    receipt: Option<String>,
    lease_left: Option<Duration>,
}

impl<'a> Group<'a> {
    /// A new group starts at the oldest retained message.
    async fn lock(
        transaction: Transaction<'a>,
        caller: &Caller,
        queue: &'a str,
        name: &'a str,
    ) -> Result<Self> {
        check_name(name)
            .map_err(|cause| ErrorKind::InvalidInput.error(format!("group: {cause}")))?;
        authorise(&transaction, caller, queue).await?;
        let select = "SELECT first_offset, last_offset FROM queue_bounds WHERE name = $1";
        let bounds =
            transaction.query_opt(select, &[&queue]).await?.ok_or_else(|| super::unknown(queue))?;
        let first_offset: i64 = bounds.get("first_offset");
        let lock =
            "SELECT *, extract(epoch FROM lease_until - clock_timestamp())::float8 AS lease_left
            FROM queue_groups WHERE queue = $1 AND name = $2 FOR UPDATE";
        let mut row = transaction.query_opt(lock, &[&queue, &name]).await?;
        if row.is_none() {
            let create = "INSERT INTO queue_groups SELECT $1::text, $2, $3
                WHERE (SELECT count(*) FROM queue_groups WHERE queue = $1) < $4 ON CONFLICT DO NOTHING";
            transaction.execute(create, &[&queue, &name, &(first_offset - 1), &GROUPS_MAX]).await?;
            row = transaction.query_opt(lock, &[&queue, &name]).await?;
        }
        let Some(row) = row else {
            return Err(ErrorKind::Conflict.error(format!(
                "{queue} has {GROUPS_MAX} groups; remove one with DELETE /v1/queues/{queue}/groups/NAME"
            )));
        };
        Ok(Group {
            transaction,
            queue,
            name,
            first_offset,
            last_offset: bounds.get("last_offset"),
            position: row.get("position"),
            batch_end: row.get("batch_end"),
            receipt: row.get("receipt"),
            lease_left: pause(row.get("lease_left")).filter(|left| !left.is_zero()),
        })
    }

    /// `None` if no message is waiting, or another consumer has the lease.
    async fn lease(&self, wanted: &Receive) -> Result<Option<Delivery>> {
        let &Group { ref transaction, queue, name, position, .. } = self;
        if self.lease_left.is_some() || position >= self.last_offset {
            return Ok(None);
        }
        let limit = self.batch_end.map_or(wanted.limit.into(), |end| end - position);
        let messages = log::batch(transaction, queue, position, limit).await?;
        if messages.first().is_none_or(|first| first.offset != position + 1) {
            return Err(ErrorKind::Gone.error(format!(
                "messages after offset {position} of {queue} expired after {RETENTION_DAYS} days, \
                 before the group {name} acknowledged them; seek to \"earliest\" to continue without them"
            )));
        }
        let end = position + messages.len() as i64;
        let receipt = format!("{end}.{}", Uuid::new_v4().simple());
        let lease =
            "UPDATE queue_groups SET batch_end = $3, receipt = $4, deliveries = deliveries + 1,
                lease_until = clock_timestamp() + make_interval(secs => $5)
            WHERE queue = $1 AND name = $2 RETURNING deliveries";
        let row = transaction
            .query_one(lease, &[&queue, &name, &end, &receipt, &wanted.lease_seconds])
            .await?;
        Ok(Some(Delivery { receipt: Some(receipt), deliveries: row.get(0), messages }))
    }

    /// Ends the lease, and commits.
    async fn move_to(self, position: i64) -> Result<Json<Moved>> {
        let update = "UPDATE queue_groups
            SET position = $3, batch_end = NULL, receipt = NULL, lease_until = NULL, deliveries = 0
            WHERE queue = $1 AND name = $2";
        self.transaction.execute(update, &[&self.queue, &self.name, &position]).await?;
        notify(&self.transaction, &topic(self.queue)).await?;
        self.transaction.commit().await?;
        Ok(Json(Moved { position }))
    }
}
