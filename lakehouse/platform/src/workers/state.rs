//! `/v1/state/{key}`: the JSON values of a deployment, such as watermarks. Only a job's current attempt can use them,
//! so one that has lost its lease cannot overwrite what its successor has stored. A container's replicas share them.

pub(super) mod owners;
pub(super) mod tables;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts, Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use deadpool_postgres::Transaction;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderName, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::shared::caller::{Admin, Caller};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::postgres::in_time;
use crate::shared::record::check_name;
use crate::shared::request;
use crate::workers::Workers;

const KEY_BYTES_MAX: usize = 1024;
/// For each deployment.
const KEYS_MAX: i64 = 10_000;

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new().route("/v1/state/{*key}", get(read).put(write).delete(remove))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    deployment: Option<String>,
}

/// The value that a request names.
struct Target {
    deployment: String,
    key: String,
    caller: Caller,
}

impl FromRequestParts<Arc<Workers>> for Target {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, workers: &Arc<Workers>) -> Result<Target> {
        let caller = Caller::from_request_parts(parts, workers).await?;
        let Parameters { deployment } = request::query(&parts.uri)?;
        let deployment = match caller.deployment() {
            Some(own) if deployment.as_ref().is_none_or(|name| name == own) => own.to_owned(),
            Some(_) => {
                return Err(ErrorKind::Forbidden
                    .error("a run or replica can use only its own deployment's state"));
            }
            None => {
                Admin::require(&caller.key)?;
                let message = "name the deployment whose state this is, with ?deployment=NAME or in connect()";
                deployment.ok_or_else(|| ErrorKind::InvalidInput.error(message))?
            }
        };
        check_name(&deployment).map_err(|cause| ErrorKind::InvalidInput.error(cause))?;
        match Path::<String>::from_request_parts(parts, workers).await {
            Ok(Path(key)) if key.len() <= KEY_BYTES_MAX => Ok(Target { deployment, key, caller }),
            _ => Err(ErrorKind::InvalidInput
                .error(format!("a key must be UTF-8 of at most {KEY_BYTES_MAX} bytes"))),
        }
    }
}

impl Target {
    /// Deletes the value, and returns whether there was one. If a condition fails, the transaction must not commit.
    async fn take(&self, transaction: &Transaction<'_>, headers: &HeaderMap) -> Result<bool> {
        self.caller.require_live(transaction, "use state").await?;
        // A row lock would not cover a key that does not exist yet.
        let lock = "SELECT pg_advisory_xact_lock(hashtext('nilas state'), hashtext($1))";
        transaction.execute(lock, &[&self.deployment]).await?;
        let delete =
            "DELETE FROM state_values WHERE deployment = $1 AND key = $2 RETURNING version";
        let row = transaction.query_opt(delete, &[&self.deployment, &self.key]).await?;
        let current = row.map(|row| etag(row.get(0)));
        let matches = |name| current.as_ref().is_some_and(|etag| lists(headers, name, etag));
        if (headers.contains_key(IF_MATCH) && !matches(IF_MATCH)) || matches(IF_NONE_MATCH) {
            return Err(ErrorKind::PreconditionFailed.error(format!(
                "the version of {:?} is {}; read it again, and repeat the change",
                self.key,
                current.as_deref().unwrap_or("none")
            )));
        }
        Ok(current.is_some())
    }
}

fn etag(version: i64) -> String {
    format!("\"{version}\"")
}

fn lists(headers: &HeaderMap, name: HeaderName, etag: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|listed| [etag, "*"].contains(&listed.trim()))
}

async fn read(target: Target, State(workers): State<Arc<Workers>>) -> Result<Response> {
    let Target { deployment, key, .. } = &target;
    let row = in_time(async {
        let client = workers.database.client().await?;
        target.caller.require_live(&client, "use state").await?;
        let select = "SELECT version, value FROM state_values WHERE deployment = $1 AND key = $2";
        Ok(client.query_opt(select, &[deployment, key]).await?)
    });
    let row = row.await?.ok_or_else(|| {
        ErrorKind::NotFound.error(format!("{deployment} has no value for {key:?}"))
    })?;
    let etag = etag(row.get("version"));
    let headers =
        [(ETAG, etag.as_str()), (CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
    Ok((headers, row.get::<_, String>("value")).into_response())
}

async fn write(
    target: Target,
    State(workers): State<Arc<Workers>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    let Target { deployment, key, .. } = &target;
    let value: Box<RawValue> =
        request::parse(&request::bytes(body, request::BODY_BYTES_MAX).await?)?;
    in_time(async {
        owners::register(&workers, deployment).await?;
        let mut client = workers.database.client().await?;
        let transaction = client.transaction().await?;
        let is_new = !target.take(&transaction, &headers).await?;
        let count = "SELECT count(*) FROM state_values WHERE deployment = $1";
        if is_new && transaction.query_one(count, &[deployment]).await?.get::<_, i64>(0) >= KEYS_MAX {
            let message = format!("{deployment} has {KEYS_MAX} keys; delete some, or keep this data in a table");
            return Err(ErrorKind::Conflict.error(message));
        }
        let insert = "INSERT INTO state_values (deployment, key, value) VALUES ($1, $2, $3) RETURNING version";
        let row = transaction.query_one(insert, &[deployment, key, &value.get()]).await?;
        transaction.commit().await?;
        Ok((StatusCode::NO_CONTENT, [(ETAG, etag(row.get(0)))]).into_response())
    })
    .await
}

async fn remove(
    target: Target,
    State(workers): State<Arc<Workers>>,
    headers: HeaderMap,
) -> Result<StatusCode> {
    in_time(async {
        let mut client = workers.database.client().await?;
        let transaction = client.transaction().await?;
        target.take(&transaction, &headers).await?;
        transaction.commit().await?;
        Ok(StatusCode::NO_CONTENT)
    })
    .await
}
