//! `POST /v1/queues/{name}/messages`: appends all messages of a request, or none.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use deadpool_postgres::Transaction;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::log::{BYTES_MAX, MESSAGES_MAX};
use crate::shared::caller::Caller;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::postgres::{in_time, notify};
use crate::shared::request;
use crate::workers::Workers;
use crate::workers::attempt::forgotten;

const REQUEST_BYTES_MAX: usize = 16 << 20;
const KEY_BYTES_MAX: usize = 255;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = r#"an object such as {"messages": [{"id": 1}]}"#)]
struct Request<T> {
    messages: Vec<T>,
}

pub(super) async fn send(
    caller: Caller,
    State(workers): State<Arc<Workers>>,
    Path(queue): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<(StatusCode, Json<Value>)> {
    let key = idempotency_key(&headers)?;
    let messages = parse(&request::bytes(body, REQUEST_BYTES_MAX).await?)?;
    let bodies: Vec<&str> = messages.iter().map(|message| message.get()).collect();
    crate::shared::registry::require_restored(&workers).await?;
    in_time(async {
        let mut client = workers.database.client().await?;
        let transaction = client.transaction().await?;
        super::authorise(&transaction, &caller, &queue).await?;
        let response = append(&transaction, &caller, &queue, key, &bodies).await?;
        transaction.commit().await?;
        Ok(response)
    })
    .await
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>> {
    match headers.get("idempotency-key").map(|value| value.to_str()) {
        None => Ok(None),
        Some(Ok(key)) if (1..=KEY_BYTES_MAX).contains(&key.len()) => Ok(Some(key)),
        Some(_) => Err(ErrorKind::InvalidInput
            .error(format!("an Idempotency-Key must have 1 to {KEY_BYTES_MAX} ASCII characters"))),
    }
}

fn parse(body: &[u8]) -> Result<Vec<Box<RawValue>>> {
    // Counting first takes no memory, however many there are.
    if request::parse::<Request<IgnoredAny>>(body)?.messages.len() > MESSAGES_MAX {
        let message = format!("a request may have {MESSAGES_MAX} messages; send several requests");
        return Err(ErrorKind::TooLarge.error(message));
    }
    let Request::<Box<RawValue>> { messages } = request::parse(body)?;
    if let Some(index) = messages.iter().position(|message| message.get().len() > BYTES_MAX) {
        return Err(ErrorKind::TooLarge.error(format!(
            "message {} is larger than 1 MiB; store the data in a table, and send a reference",
            index + 1
        )));
    }
    Ok(messages)
}

async fn append(
    transaction: &Transaction<'_>,
    caller: &Caller,
    queue: &str,
    key: Option<&str>,
    bodies: &[&str],
) -> Result<(StatusCode, Json<Value>)> {
    let digest = key.map(|_| Sha256::digest(bodies.join(",")).to_vec());
    let count = bodies.len() as i64;
    let accepted = |first: i64, replayed: bool| {
        let body =
            json!({"first_offset": first, "last_offset": first + count - 1, "replayed": replayed});
        (StatusCode::ACCEPTED, Json(body))
    };
    let lock = "SELECT last_offset FROM queues WHERE name = $1 FOR NO KEY UPDATE";
    let locked = transaction.query_opt(&transaction.prepare_cached(lock).await?, &[&queue]).await?;
    let last: i64 = locked.ok_or_else(|| super::unknown(queue))?.get(0);
    let find = r#"SELECT "offset", digest = $3 FROM queue_messages WHERE queue = $1 AND key = $2"#;
    if key.is_some()
        && let Some(earlier) = transaction.query_opt(find, &[&queue, &key, &digest]).await?
    {
        let (first, is_same) = (earlier.get(0), earlier.get(1));
        if is_same {
            return Ok(accepted(first, true));
        }
        let message = format!(
            "the Idempotency-Key was used for other messages, at offset {first} of {queue}; use a new key"
        );
        let body = json!({"kind": ErrorKind::Conflict, "message": message, "first_offset": first});
        return Ok((StatusCode::CONFLICT, Json(body)));
    }
    if count > 0 {
        forgotten::check_send(transaction, caller).await?;
    }
    let insert = "
        WITH moved AS (UPDATE queues SET last_offset = $2::bigint + cardinality($3::text[]) WHERE name = $1)
        INSERT INTO queue_messages
        SELECT $1, $2 + number, statement_timestamp(), body,
            CASE number WHEN 1 THEN $4::text END, CASE number WHEN 1 THEN $5::bytea END
        FROM unnest($3) WITH ORDINALITY AS _ (body, number)";
    let insert = transaction.prepare_cached(insert).await?;
    transaction.execute(&insert, &[&queue, &last, &bodies, &key, &digest]).await?;
    notify(transaction, &super::topic(queue)).await?;
    notify(transaction, super::triggers::TOPIC).await?;
    Ok(accepted(last + 1, false))
}
