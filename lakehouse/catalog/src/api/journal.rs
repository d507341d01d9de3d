//! `/v1/nilas/journal`: pages for `nilas catalog journal` and `nilas_sys.journal`, and the files that `nilas-query` is
//! about to delete.

use axum::Json;
use axum::response::{IntoResponse, Response};
use nilas_iceberg::catalog::TableName;
use nilas_service::access::Mode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, no_content};
use crate::access::covers;
use crate::error::{Kind, Result, bad_request};
use crate::journal::{Action, Event, Selection};
use crate::location::Location;
use crate::names::{self, Identifier};

const PAGE_ENTRIES_MAX: usize = 10_000;
const FILES_MAX: usize = 10_000;

#[derive(Deserialize)]
struct Deletion {
    /// It only labels the event. A table can be renamed or dropped while its files are deleted.
    identifier: Identifier,
    location: Location,
    reason: String,
    files: Vec<(String, Option<u64>)>,
}

pub(super) async fn list(call: Call) -> Result<Response> {
    if call.key.mode() < Mode::Admin {
        return Err(Kind::Forbidden.error("the journal needs an access key with the mode admin"));
    }
    let before = match call.parameter("page-token") {
        None => (i64::MAX, String::new()),
        Some(token) => token
            .split_once('.')
            .and_then(|(time_ms, id)| Some((time_ms.parse().ok()?, id.to_owned())))
            .ok_or_else(|| bad_request("page-token must be the next-page-token of a response"))?,
    };
    let selection = Selection {
        key: &call.key,
        since_ms: number(&call, "since-ms")?.unwrap_or(0),
        before,
        table: call.parameter("table"),
        text: call.parameter("find"),
        items_min: number(&call, "page-size")?.unwrap_or(usize::MAX).clamp(1, PAGE_ENTRIES_MAX),
    };
    let page = call.catalog.journal.page(&selection).await?;
    let token = page.next(&selection).map(|(time_ms, id)| format!("{time_ms}.{id}"));
    let entries = Value::from_iter(page.events().flat_map(entries));
    Ok(Json(json!({"entries": entries, "next-page-token": token})).into_response())
}

pub(super) async fn record_deletion(call: Call) -> Result<Response> {
    let Deletion { identifier, location, reason, files } = call.json()?;
    if !covers(&call.key, &location, Mode::ReadWrite) {
        let message = format!("these credentials cannot delete files in {location}");
        return Err(Kind::Forbidden.error(message));
    }
    let name = TableName::from(identifier);
    names::check_namespace(&name.namespace)?;
    names::check_name(&name.name)?;
    names::check_name(&reason)?;
    if !(1..=FILES_MAX).contains(&files.len()) {
        return Err(bad_request(format!("a deletion must have 1 to {FILES_MAX} files")));
    }
    let event = call.catalog.event(Action::DeleteFile, &call.actor(), &name, &location);
    call.catalog.journal.record(vec![event.because(&reason).with(files)], async { Ok(()) }).await?;
    Ok(no_content())
}

fn entries(event: &Event) -> impl Iterator<Item = Value> {
    event.items().map(|(object, bytes)| {
        json!({
            "time-ms": event.time_ms,
            "action": event.action,
            "namespace": event.namespace,
            "name": event.name,
            "location": event.location,
            "object": object,
            "bytes": bytes,
            "reason": event.reason,
            "key": event.actor.key,
            "through": event.actor.through,
        })
    })
}

fn number<T: std::str::FromStr>(call: &Call, name: &str) -> Result<Option<T>> {
    let parsed = call.parameter(name).map(|text| text.parse()).transpose();
    parsed.map_err(|_| bad_request(format!("{name} must be a whole number")))
}
