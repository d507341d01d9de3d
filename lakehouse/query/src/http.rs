//! The HTTP routes, their authentication, and errors as responses.

mod format;
mod graph;
mod ingest;
mod maintenance;
mod metrics;
mod queries;
pub(crate) mod response;
mod statement;
mod tables;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Extension, Json, Router};
use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, StatusCode, Uri, Version};
use nilas_http::AdminToken;

use crate::error::{ErrorKind, QueryError, Result};
use crate::service::Service;

/// The routes that plan and run queries, Flight SQL included.
pub(crate) fn query_routes(service: &Arc<Service>) -> Router {
    Router::new()
        .route("/v1/query", post(statement::run))
        .merge(maintenance::routes())
        .merge(tables::routes())
        .merge(ingest::routes())
        .merge(graph::routes())
        .method_not_allowed_fallback(wrong_method)
        .route_layer(from_fn_with_state(Arc::clone(service), authenticate))
        .with_state(Arc::clone(service))
        .merge(crate::flight::routes(Arc::clone(service)))
        .merge(crate::vectors::routes(Arc::clone(service)))
}

/// The routes that must respond however busy the queries are. None of them computes for long.
pub(crate) fn control_routes(service: &Arc<Service>, admin_token: AdminToken) -> Router {
    Router::new()
        .route("/v1/queries", get(queries::list))
        .route("/v1/queries/{id}", delete(queries::cancel))
        .route_layer(from_fn_with_state(Arc::clone(service), authenticate))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/metrics", get(metrics::page).layer(Extension(admin_token)))
        .method_not_allowed_fallback(wrong_method)
        .fallback(unknown_path)
        .with_state(Arc::clone(service))
}

async fn authenticate(
    State(service): State<Arc<Service>>,
    request: Request,
    next: Next,
) -> Result<Response> {
    let (mut parts, body) = request.into_parts();
    let caller = service.authenticate(&parts)?;
    if parts.version < Version::HTTP_11 {
        let message = "use HTTP/1.1 or HTTP/2; in HTTP/1.0 an aborted result would look complete";
        return Err(ErrorKind::InvalidInput.error(message));
    }
    parts.extensions.insert(caller);
    format::note_options(&mut parts)?;
    Ok(next.run(Request::from_parts(parts, body)).await)
}

async fn unknown_path(uri: Uri) -> QueryError {
    ErrorKind::NotFound.error(format!(
        "{} was not found; the paths are /v1/query, /v1/queries, /v1/ingest/TABLE, \
         /v1/tables/TABLE/{{snapshot,rows,delta,commit}}, /v1/graph/{{neighbors,hops,paths}}, \
         /v1/transaction, /metrics and /healthz",
        uri.path()
    ))
}

async fn wrong_method(method: Method, uri: Uri) -> Response {
    let message = format!("{} does not accept {method}; see the Allow header", uri.path());
    (StatusCode::METHOD_NOT_ALLOWED, ErrorKind::InvalidInput.error(message)).into_response()
}

impl IntoResponse for QueryError {
    fn into_response(self) -> Response {
        let header = match self.kind {
            // A Basic challenge would make a browser store the key and send it for any web page.
            ErrorKind::Unauthenticated => Some((WWW_AUTHENTICATE, "Bearer")),
            ErrorKind::QueueFull | ErrorKind::Unavailable => Some((RETRY_AFTER, "1")),
            _ => None,
        };
        if self.kind == ErrorKind::Internal {
            tracing::error!("a request failed: {self}");
        }
        let mut response = (self.kind.status(), Json(self)).into_response();
        if let Some((name, value)) = header {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}
