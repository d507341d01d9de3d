//! AWS's S3 Vectors API over Iceberg tables: a vector bucket is a namespace, and an index is a table.
//! This module routes the operations and gives errors AWS's shape. `body` authenticates a request, `input` reads
//! its fields, `buckets`, `indexes`, `reads` and `writes` serve it, and `queue` commits writes in groups.

mod body;
mod buckets;
mod index;
mod indexes;
mod input;
mod keys;
mod listing;
mod maintenance;
mod names;
mod queue;
mod reads;
mod writes;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, post};
use axum::{Json, Router};
use futures::FutureExt;
use http::StatusCode;
use serde_json::json;

use self::body::Bodies;
use self::input::Input;
use self::queue::Queues;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Access;
use crate::service::{Query, QueryOptions, Service};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    CreateVectorBucket,
    GetVectorBucket,
    ListVectorBuckets,
    DeleteVectorBucket,
    CreateIndex,
    GetIndex,
    ListIndexes,
    DeleteIndex,
    PutVectors,
    GetVectors,
    ListVectors,
    DeleteVectors,
    QueryVectors,
}

/// An operation's path is its name.
const OPERATIONS: [(Operation, Access); 13] = [
    (Operation::CreateVectorBucket, Access::Admin),
    (Operation::GetVectorBucket, Access::Read),
    (Operation::ListVectorBuckets, Access::Read),
    (Operation::DeleteVectorBucket, Access::Admin),
    (Operation::CreateIndex, Access::Admin),
    (Operation::GetIndex, Access::Read),
    (Operation::ListIndexes, Access::Read),
    (Operation::DeleteIndex, Access::Admin),
    (Operation::PutVectors, Access::Write),
    (Operation::GetVectors, Access::Read),
    (Operation::ListVectors, Access::Read),
    (Operation::DeleteVectors, Access::Write),
    (Operation::QueryVectors, Access::Read),
];

const UNSUPPORTED_OPERATIONS: [&str; 8] = [
    "PutVectorBucketPolicy",
    "GetVectorBucketPolicy",
    "DeleteVectorBucketPolicy",
    "PutVectorBucketLogging",
    "GetVectorBucketLogging",
    "PutVectorBucketDefaultIndexMode",
    "UpdateIndexMode",
    "UpdateMetadataConfiguration",
];

struct Api {
    service: Arc<Service>,
    bodies: Bodies,
    queues: Queues,
}

/// The operations, which authenticate each request by themselves.
pub(crate) fn routes(service: Arc<Service>) -> Router {
    let refuse = |name| any(move || async move { failure(unsupported(name)) });
    let mut router = Router::new().route("/tags/{*resource}", refuse("tags"));
    for name in UNSUPPORTED_OPERATIONS {
        router = router.route(&format!("/{name}"), refuse(name));
    }
    for (operation, access) in OPERATIONS {
        let handler = move |State(api): State<Arc<Api>>, request: Request| async move {
            api.serve(operation, access, request).boxed().await.unwrap_or_else(failure)
        };
        router = router.route(&format!("/{operation:?}"), post(handler));
    }
    router.with_state(Arc::new(Api { service, bodies: Bodies::new(), queues: Queues::default() }))
}

impl Api {
    async fn serve(
        &self,
        operation: Operation,
        access: Access,
        request: Request,
    ) -> Result<Response> {
        let (parts, body) = request.into_parts();
        let (caller, body) = self.bodies.read(&self.service, &parts, body).await?;
        let options = QueryOptions::from_headers(&parts.headers)?;
        let query = self.service.begin(caller, format!("{operation:?}"), options).await?;
        query.permit(access)?;
        if access == Access::Read {
            let (query, bytes) = (&query, &body.bytes);
            let attempt =
                || async move { respond(operation, query, Input::parse(bytes)?).await }.boxed();
            return query.read(&attempt).await;
        }
        let input = Input::parse(&body.bytes)?;
        let write = match operation {
            Operation::PutVectors => query.run(writes::put(&query, input).boxed()).await?,
            Operation::DeleteVectors => query.run(writes::delete(&query, input).boxed()).await?,
            _ => return query.run(respond(operation, &query, input).boxed()).await,
        };
        let outcome = self.queues.submit(&self.service, write)?;
        // The commit is a query of its own. Waiting writes that kept their turns could prevent its start.
        drop((query, body));
        outcome.await.map_err(|_| QueryError::panicked())??;
        Ok(Json(json!({})).into_response())
    }
}

async fn respond(operation: Operation, query: &Arc<Query>, input: Input<'_>) -> Result<Response> {
    let output = match operation {
        Operation::CreateVectorBucket => buckets::create(query, input).await,
        Operation::GetVectorBucket => buckets::get(query, input).await,
        Operation::ListVectorBuckets => buckets::list(query, input).await,
        Operation::DeleteVectorBucket => buckets::delete(query, input).await,
        Operation::CreateIndex => indexes::create(query, input).await,
        Operation::GetIndex => indexes::get(query, input).await,
        Operation::ListIndexes => indexes::list(query, input).await,
        Operation::DeleteIndex => indexes::delete(query, input).await,
        Operation::GetVectors => return reads::get(query, input).await,
        Operation::ListVectors => return reads::list(query, input).await,
        Operation::QueryVectors => return reads::nearest(query, input).await,
        Operation::PutVectors | Operation::DeleteVectors => unreachable!("writes are queued"),
    };
    Ok(Json(output?).into_response())
}

fn invalid(message: impl Into<String>) -> QueryError {
    ErrorKind::InvalidInput.error(message)
}

fn unsupported(feature: &str) -> QueryError {
    ErrorKind::Unsupported.error(format!("Nilas does not support {feature}"))
}

/// AWS's clients choose the exception by the header, and retry by the status.
fn failure(error: QueryError) -> Response {
    let (status, exception) = match error.kind {
        ErrorKind::Unauthenticated | ErrorKind::Forbidden => {
            (StatusCode::FORBIDDEN, "AccessDeniedException")
        }
        ErrorKind::InvalidSql
        | ErrorKind::InvalidInput
        | ErrorKind::Unsupported
        | ErrorKind::Gone => (StatusCode::BAD_REQUEST, "ValidationException"),
        ErrorKind::LimitExceeded => (StatusCode::PAYMENT_REQUIRED, "ServiceQuotaExceededException"),
        ErrorKind::NotFound => (StatusCode::NOT_FOUND, "NotFoundException"),
        ErrorKind::Conflict | ErrorKind::Cancelled => (StatusCode::CONFLICT, "ConflictException"),
        ErrorKind::QueueFull => (StatusCode::TOO_MANY_REQUESTS, "TooManyRequestsException"),
        ErrorKind::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailableException"),
        ErrorKind::Internal => {
            tracing::error!("a request failed: {error}");
            (StatusCode::INTERNAL_SERVER_ERROR, "InternalServerException")
        }
    };
    let body = Json(json!({"message": error.message}));
    (status, [("x-amzn-errortype", exception)], body).into_response()
}
