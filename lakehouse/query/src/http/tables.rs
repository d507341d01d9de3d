//! `/v1/tables/{name}/`: a table's snapshot, rows and changes, and appends of JSON rows, all without SQL.
//! Each request is admitted as a query, so the caller's limits and cancellation apply to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{self, FromRequestParts, Path};
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Json, Router};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::{FutureExt, stream};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Uri};
use nilas_config::size_text;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::response::respond;
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Access, NameDefaults, Table, TableName};
use crate::rows::{self, Page, PageRequest};
use crate::service::{Query, QueryOptions, Service};
use crate::sql::{Output, type_name};
use crate::write::{self, Target};
use crate::{ingest, scan};

/// The rows of a commit are parsed in memory. Larger uploads go to `/v1/ingest`, which streams.
const COMMIT_BYTES_MAX: u64 = 16 << 20;

pub(super) fn routes() -> Router<Arc<Service>> {
    Router::new()
        .route("/v1/tables/{name}/snapshot", get(snapshot))
        .route("/v1/tables/{name}/rows", get(rows))
        .route("/v1/tables/{name}/delta", get(delta))
        .route("/v1/tables/{name}/delta/times", post(times))
        .route("/v1/tables/{name}/commit", post(commit))
}

/// A request for one table, admitted as a query.
pub(super) struct Admitted {
    pub(super) query: Arc<Query>,
    pub(super) name: TableName,
}

impl FromRequestParts<Arc<Service>> for Admitted {
    type Rejection = QueryError;

    async fn from_request_parts(parts: &mut Parts, service: &Arc<Service>) -> Result<Self> {
        let Path(name) = Path::<String>::from_request_parts(parts, service)
            .await
            .map_err(|_| ErrorKind::InvalidInput.error("the table's name must be UTF-8"))?;
        let caller = parts.extensions.get::<Arc<Caller>>().cloned();
        let caller = caller.ok_or_else(|| ErrorKind::Internal.error("the route has no caller"))?;
        let options = QueryOptions::from_headers(&parts.headers)?;
        let description = format!("{} {}", parts.method, parts.uri.path());
        let query = service.begin(caller, description, options).await?;
        let name = service.lakehouse.parse_table_name(&name, &NameDefaults::default())?;
        Ok(Self { query, name })
    }
}

async fn snapshot(Admitted { query, name }: Admitted) -> Result<Json<Value>> {
    query.permit(Access::Read)?;
    let (base, branch) =
        query.run(query.service.lakehouse.split_branch(&query.caller, &name)).await?;
    let table = query.run(query.load(&base, Access::Read)).await?;
    let table = table.on_existing_branch(branch.as_deref())?;
    let schema = scan::arrow_schema(table.metadata.current_schema())?;
    let columns = schema.fields().iter().map(|field| {
        let kind = type_name(field.data_type());
        json!({"name": field.name(), "type": kind, "nullable": field.is_nullable()})
    });
    let current = table.head();
    let summary = current.iter().flat_map(|snapshot| &snapshot.summary().additional_properties);
    Ok(Json(json!({
        "table": name.to_string(),
        "format_version": table.format_version as u8,
        "columns": Value::from_iter(columns),
        "schema_id": table.metadata.current_schema_id(),
        "snapshot_id": id_text(current.map(|it| it.snapshot_id())),
        "parent_snapshot_id": id_text(current.and_then(|it| it.parent_snapshot_id())),
        "sequence_number": current.map(|it| it.sequence_number()),
        "timestamp_ms": current.map(|it| it.timestamp_ms()),
        "operation": current.map(|it| it.summary().operation.as_str()),
        "summary": summary.collect::<BTreeMap<_, _>>(),
    })))
}

async fn rows(request: Admitted, uri: Uri, headers: HeaderMap) -> Result<Response> {
    let Admitted { query, name } = &request;
    let wanted: PageRequest = parameters(&uri)?;
    let page = query.read(&|| rows::rows(query, name, wanted.clone()).boxed()).await?;
    page_response(request, &headers, page).await
}

async fn delta(request: Admitted, uri: Uri, headers: HeaderMap) -> Result<Response> {
    let Admitted { query, name } = &request;
    let wanted: PageRequest = parameters(&uri)?;
    let page = query.read(&|| rows::delta(query, name, wanted.clone()).boxed()).await?;
    page_response(request, &headers, page).await
}

async fn times(Admitted { query, name }: Admitted, body: Body) -> Result<Json<Value>> {
    let body = query.run(read(&query, body)).await?;
    let wanted: rows::TimesRequest = serde_json::from_slice(&body).map_err(|error| {
        ErrorKind::InvalidInput
            .error(format!("the body must be JSON with since, until and column: {error}"))
    })?;
    let (ranges, has_nulls) = query.read(&|| rows::times(&query, &name, &wanted).boxed()).await?;
    Ok(Json(json!({ "ranges": ranges, "has_nulls": has_nulls })))
}

pub(super) fn parameters<T: DeserializeOwned>(uri: &Uri) -> Result<T> {
    let parsed = extract::Query::try_from_uri(uri);
    Ok(parsed.map_err(|error| ErrorKind::InvalidInput.error(error.body_text()))?.0)
}

async fn page_response(request: Admitted, headers: &HeaderMap, page: Page) -> Result<Response> {
    let Admitted { query, name } = request;
    // Only JSON has a place for these, so they are headers too.
    let fields = [
        ("snapshot_id", "x-nilas-snapshot-id", id_text(page.snapshot_id)),
        ("next_cursor", "x-nilas-next-cursor", page.next_cursor),
    ];
    let mut extra: Map<_, _> =
        fields.iter().map(|(key, _, text)| ((*key).into(), json!(text))).collect();
    extra.insert("schema_id".into(), page.schema_id.into());
    let snapshots = vec![(name, page.snapshot_id)];
    let output = Output { rows: query.guard(page.rows), snapshots, rows_changed: None };
    let mut response = respond(query, headers, output, extra).await?;
    response.headers_mut().insert("x-nilas-schema-id", page.schema_id.into());
    for (_, header, text) in fields {
        if let Some(text) = text {
            let value = HeaderValue::try_from(text)
                .map_err(|_| ErrorKind::Internal.error(format!("{header} is not ASCII")))?;
            response.headers_mut().insert(header, value);
        }
    }
    Ok(response)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Commit {
    rows: Vec<Box<RawValue>>,
}

async fn commit(Admitted { query, name }: Admitted, body: Body) -> Result<Json<Value>> {
    query.permit(Access::Write)?;
    let body = query.run(read(&query, body)).await?;
    let json = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body);
    let commit: Commit = serde_json::from_slice(json).map_err(|error| {
        ErrorKind::InvalidInput
            .error(format!("the body must be JSON such as {{\"rows\": [{{\"id\": 1}}]}}: {error}"))
    })?;
    let digest = Sha256::new_with_prefix("commit\0").chain_update(json).finalize().into();
    let (base, branch) =
        query.run(query.service.lakehouse.split_branch(&query.caller, &name)).await?;
    let target = Target { query: &query, name: &base, branch: branch.as_deref(), digest };
    let rows = |table: Arc<Table>| std::future::ready(converted(&commit.rows, &table)).boxed();
    let result = query.run(write::append(&target, &rows)).await?;
    Ok(Json(json!({
        "table": name.to_string(),
        "rows": result.rows,
        "snapshot_id": id_text(result.snapshot_id),
        "replayed": result.replayed,
    })))
}

async fn read(query: &Query, body: Body) -> Result<Bytes> {
    let setting = query.service.config.upload_bytes;
    let bytes_max = setting.min(COMMIT_BYTES_MAX);
    axum::body::to_bytes(body, bytes_max as usize).await.map_err(|error| {
        let advice = if bytes_max == setting {
            "split the rows, or raise query.upload_bytes"
        } else {
            "send the rows to /v1/ingest as JSON Lines"
        };
        let message = format!("the request exceeds {}; {advice}", size_text(bytes_max));
        QueryError::find(&error).unwrap_or_else(|| ErrorKind::LimitExceeded.error(message))
    })
}

fn converted(rows: &[Box<RawValue>], table: &Table) -> Result<SendableRecordBatchStream> {
    let batch = ingest::json_rows(rows, &ingest::table_columns(table.metadata.current_schema())?)?;
    Ok(Box::pin(RecordBatchStreamAdapter::new(batch.schema(), stream::iter([Ok(batch)]))))
}

/// JavaScript would round a snapshot ID that is a number.
pub(super) fn id_text(id: Option<i64>) -> Option<String> {
    id.map(|id| id.to_string())
}
