//! `POST /v1/ingest/{name}`: appends an uploaded file, or files in a bucket, to a table, or creates the table from them.
//! The response says how the files were read. `POST /v1/transaction` loads files into several tables as one unit.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use axum::{Extension, Json, Router};
use futures::{StreamExt, TryStreamExt};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Uri};
use serde_json::{Value, json};

use super::tables::{Admitted, id_text, parameters};
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};
use crate::ingest::{self, Options};
use crate::service::{QueryOptions, Service};
use crate::sql::type_name;

pub(super) fn routes() -> Router<Arc<Service>> {
    Router::new()
        .route("/v1/ingest/{name}", post(upload))
        .route("/v1/transaction", post(transaction))
}

async fn upload(
    request: Admitted,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Value>> {
    let Admitted { query, name } = request;
    let options = Options::new(&parameters(&uri)?)?;
    let body = uploaded(&headers, body);
    let outcome = query.run(Box::pin(ingest::ingest(&query, &name, &options, body))).await?;
    let columns = outcome.columns.fields().iter();
    let columns =
        columns.map(|field| json!({"name": field.name(), "type": type_name(field.data_type())}));
    Ok(Json(json!({
        "table": name.to_string(),
        "rows": outcome.written.rows,
        "snapshot_id": id_text(outcome.written.snapshot_id),
        "replayed": outcome.written.replayed,
        "created": outcome.created,
        "detected": outcome.detected,
        "columns": Value::from_iter(columns),
    })))
}

async fn transaction(
    State(service): State<Arc<Service>>,
    Extension(caller): Extension<Arc<Caller>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Value>> {
    let options = QueryOptions::from_headers(&headers)?;
    let query = service.begin(caller, "POST /v1/transaction".to_owned(), options).await?;
    let body = uploaded(&headers, body);
    let writes = query.run(Box::pin(ingest::transaction::run(&query, body))).await?;
    Ok(Json(json!({ "writes": writes })))
}

fn uploaded(headers: &HeaderMap, body: Body) -> ingest::Body {
    let length = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    let chunks = body.into_data_stream().map_err(|error| {
        QueryError::find(&error).unwrap_or_else(|| {
            ErrorKind::InvalidInput.error(format!("the upload failed ({error}); send it again"))
        })
    });
    ingest::Body { chunks: chunks.boxed(), length }
}
