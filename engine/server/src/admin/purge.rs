//! `POST /admin/purge`: an order in JSON, `{"bucket": …}` with `"key"`, `"prefix"` or neither, or
//! `{"table": …}` for all that lies in a watched table's folders; answered when every shard has forgotten.
//! Whatever is wrong with an order is said in JSON, with what to send instead. Nothing of the store is
//! touched from here. With `?check_bucket=true` the response also says if the bucket is unknown.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use nilas_cache::object::purge_log::{Purge, PurgeScope};
use nilas_cache::port::purge::{PurgeError, PurgeOutcome};
use serde::Deserialize;
use serde_json::{Value, json};

use super::order::{self, Refusal};
use super::{AdminState, NodeView, record, tables};
use crate::startup::bucket;

/// How long the shards may take for one purge.
const PURGE_TIME_MAX: Duration = Duration::from_secs(10);

/// An order as it is sent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    bucket: Option<String>,
    key: Option<String>,
    prefix: Option<String>,
    table: Option<String>,
}

/// An order that is understood.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Wanted {
    Objects(Purge),
    Table(String),
}

/// A purge that failed.
struct Failure {
    refusal: Refusal,
    /// The members that did not confirm it.
    unconfirmed: Vec<String>,
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure { refusal, unconfirmed: Vec::new() }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Failure { refusal: (status, cause), unconfirmed } = self;
        if unconfirmed.is_empty() {
            return order::refuse((status, cause));
        }
        let names: Vec<String> = unconfirmed.iter().map(|name| format!("{name:?}")).collect();
        let error = format!("{cause}. Not confirmed by: {}", names.join(", "));
        (status, Json(json!({"error": error, "unconfirmed": unconfirmed}))).into_response()
    }
}

/// Answers an order.
pub(super) async fn answer(State(state): State<Arc<AdminState>>, request: Request) -> Response {
    let peer = record::peer_text(request.extensions());
    let checks_bucket = request.uri().query() == Some("check_bucket=true");
    let understood = match order::read(request, EXAMPLE).await {
        Ok(order) => understand(order),
        Err(refusal) => Err(refusal),
    };
    let (purges, done) = match understood {
        Ok(wanted) => carry_out(&state, wanted).await,
        Err(refusal) => (Vec::new(), Err(refusal.into())),
    };
    let status = done.as_ref().err().map_or(StatusCode::OK, |failure| failure.refusal.0);
    record::note_purge(&state, peer, purges.first(), status);
    match done {
        Ok(purged) => {
            let mut page = json!({"purged": purged});
            // After the purge: a bucket that was deleted at the origin may still have been cached.
            if let (true, Some(name), Some(node)) =
                (checks_bucket, purged["bucket"].as_str(), state.node.get())
                && let Some(cause) =
                    bucket::why_unknown(name, &state.buckets_allow, &node.origin).await
            {
                page["unknown_bucket"] = json!(cause);
            }
            Json(page).into_response()
        }
        Err(failure) => failure.into_response(),
    }
}

/// Answers whatever is no POST.
pub(super) async fn only_post() -> Response {
    let message = json!({"error": format!("send a POST with {EXAMPLE}")});
    let allow = [(header::ALLOW, "POST")];
    (StatusCode::METHOD_NOT_ALLOWED, allow, Json(message)).into_response()
}

const EXAMPLE: &str = "Content-Type: application/json and {\"bucket\": \"B\"}, with \"key\" or \
    \"prefix\" for part of the bucket, or {\"table\": \"catalog.namespace.table\"}";

/// What was to be purged, and what came of it.
async fn carry_out(state: &AdminState, wanted: Wanted) -> (Vec<Purge>, Result<Value, Failure>) {
    let Some(node) = state.node.get() else {
        let message = "the node is starting; try again when it is ready";
        return (Vec::new(), Err((StatusCode::SERVICE_UNAVAILABLE, message.to_owned()).into()));
    };
    let (purges, told) = match wanted {
        Wanted::Objects(purge) => {
            let told = told(&purge);
            (vec![purge], told)
        }
        Wanted::Table(table) => match purges_of(node, &table) {
            Ok(purges) => {
                let each: Vec<Value> = purges.iter().map(told).collect();
                let told = json!({"table": table, "purges": each});
                (purges, told)
            }
            Err(refusal) => return (Vec::new(), Err(refusal.into())),
        },
    };
    let mut done = Ok(told);
    for purge in &purges {
        if let Err(failure) = purge_one(node, purge).await {
            done = Err(failure);
            break;
        }
    }
    // Also what was not waited for may have been purged.
    let buckets: BTreeSet<&str> = purges.iter().map(|purge| purge.bucket.as_str()).collect();
    buckets.into_iter().for_each(|bucket| node.tables.purged(bucket));
    (purges, done)
}

/// Purges on every member, for another admin command.
pub(super) async fn purge_everywhere(node: &NodeView, what: &Purge) -> Result<(), Refusal> {
    let result = purge_one(node, what).await;
    node.tables.purged(&what.bucket);
    result.map_err(|failure| failure.refusal)
}

fn purges_of(node: &NodeView, table: &str) -> Result<Vec<Purge>, Refusal> {
    let id = tables::find(&node.tables, table)?;
    node.tables.purges(&id).ok_or_else(|| {
        let message = format!(
            "cannot purge {id}: it is not loaded yet, or too many of its files are outside its directories; purge by \
             \"bucket\" and \"prefix\""
        );
        (StatusCode::CONFLICT, message)
    })
}

async fn purge_one(node: &NodeView, what: &Purge) -> Result<(), Failure> {
    // After its own shards, a member waits for the others: 5 s, or the peer timeout if that is longer.
    let members =
        node.cluster.as_ref().map(|it| it.cluster.settings.peer_timeout.max(PURGE_TIME_MAX));
    let time_max = PURGE_TIME_MAX + members.unwrap_or_default();
    let purging = node.purges.purge(what.clone());
    let Ok(PurgeOutcome { result, unconfirmed }) = tokio::time::timeout(time_max, purging).await
    else {
        let message = format!(
            "the purge did not finish within {time_max:?} and is still running; repeat it to \
             confirm that it has finished"
        );
        return Err((StatusCode::GATEWAY_TIMEOUT, message).into());
    };
    result.map_err(|error| {
        let status = match error {
            PurgeError::Busy => StatusCode::TOO_MANY_REQUESTS,
            PurgeError::Stopping => StatusCode::SERVICE_UNAVAILABLE,
            PurgeError::Passing => StatusCode::INTERNAL_SERVER_ERROR,
            PurgeError::Unconfirmed => StatusCode::BAD_GATEWAY,
        };
        Failure { refusal: (status, error.to_string()), unconfirmed }
    })
}

fn understand(order: Order) -> Result<Wanted, Refusal> {
    let refuse = |message: String| (StatusCode::BAD_REQUEST, message);
    let bucket = match (order.bucket, order.table) {
        (Some(bucket), None) => bucket,
        (None, Some(table)) if order.key.is_none() && order.prefix.is_none() => {
            return Ok(Wanted::Table(table));
        }
        (None, None) => {
            return Err(refuse(format!(
                "the request names neither a bucket nor a table; send {EXAMPLE}"
            )));
        }
        (_, Some(_)) => {
            let message = "\"table\" cannot be combined with \"bucket\", \"key\" or \"prefix\"; send it alone";
            return Err(refuse(message.to_owned()));
        }
    };
    if bucket.is_empty() || bucket.contains('/') {
        return Err(refuse(format!(
            "{bucket:?} is not a bucket name; send the bucket alone, and the path as \"prefix\""
        )));
    }
    let scope = match (order.key, order.prefix) {
        (Some(_), Some(_)) => {
            return Err(refuse("\"key\" and \"prefix\" cannot be combined; send one".to_owned()));
        }
        (Some(key), None) if key.is_empty() => {
            return Err(refuse(
                "\"key\" is empty; leave it out to purge the whole bucket".to_owned(),
            ));
        }
        (Some(key), None) => PurgeScope::Key(key),
        (None, Some(prefix)) if prefix.is_empty() => PurgeScope::Bucket,
        (None, Some(prefix)) => PurgeScope::Prefix(prefix),
        (None, None) => PurgeScope::Bucket,
    };
    Ok(Wanted::Objects(Purge { bucket, scope }))
}

fn told(what: &Purge) -> Value {
    match &what.scope {
        PurgeScope::Key(key) => json!({"bucket": what.bucket, "key": key}),
        PurgeScope::Prefix(prefix) => json!({"bucket": what.bucket, "prefix": prefix}),
        PurgeScope::Bucket => json!({"bucket": what.bucket}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Wanted, Refusal> {
        understand(order::parse(text.as_bytes(), EXAMPLE)?)
    }

    #[test]
    fn an_order_names_a_key_a_prefix_or_a_bucket() {
        let scope = |text: &str| match parse(text).expect("an order") {
            Wanted::Objects(purge) => purge.scope,
            Wanted::Table(table) => panic!("a table: {table}"),
        };
        assert_eq!(scope(r#"{"bucket":"b"}"#), PurgeScope::Bucket);
        assert_eq!(scope(r#"{"bucket":"b","prefix":""}"#), PurgeScope::Bucket);
        assert_eq!(scope(r#"{"bucket":"b","prefix":"a/"}"#), PurgeScope::Prefix("a/".to_owned()));
        assert_eq!(scope(r#"{"bucket":"b","key":"a b+c"}"#), PurgeScope::Key("a b+c".to_owned()));
        assert_eq!(parse(r#"{"table":"c.n.t"}"#), Ok(Wanted::Table("c.n.t".to_owned())));
    }

    #[test]
    fn what_is_no_order_is_refused_with_what_to_change() {
        for (order, cure) in [
            ("", "send Content-Type"),
            ("{}", "neither a bucket nor a table"),
            (r#"{"bucket":1}"#, "expected a string"),
            (r#"{"bucket":""}"#, "the bucket alone"),
            (r#"{"bucket":"b/a"}"#, "as \"prefix\""),
            (r#"{"bucket":"b","table":"t"}"#, "send it alone"),
            (r#"{"table":"t","key":"k"}"#, "send it alone"),
            (r#"{"bucket":"b","tables":"t"}"#, "unknown field `tables`"),
            (r#"{"bucket":"b","key":""}"#, "leave it out"),
            (r#"{"bucket":"b","key":"k","prefix":"p"}"#, "send one"),
        ] {
            let (status, message) = parse(order).expect_err(order);
            assert_eq!(status, StatusCode::BAD_REQUEST);
            assert!(message.contains(cure), "{order}: {message}");
        }
    }
}
