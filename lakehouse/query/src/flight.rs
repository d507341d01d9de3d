//! Arrow Flight SQL. The process remembers nothing between calls: tokens, tickets and prepared
//! statements carry all that they need, so each call may reach another process.

mod authentication;
mod ingest;
mod keys;
mod listings;
mod messages;
mod parameters;
mod protocol;
mod statements;

use std::sync::Arc;

use arrow_flight::error::FlightError;
use arrow_flight::flight_service_server::FlightServiceServer;
use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::HeaderMap;
use http_body_util::BodyExt;
use tonic::{Code, Status};
use tower::ServiceExt;

pub(crate) use self::messages::plain;
use self::protocol::Methods;
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};
use crate::service::{Query, QueryOptions, Service};

/// The largest message from a client. Clients send each batch of an upload as one message.
const REQUEST_MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The largest statement with its bound values. It comes back in a ticket, which has to pass the
/// client's limit of 4 MiB.
const COMMAND_BYTES_MAX: usize = 3 << 20;
/// An error travels percent-encoded in a header, and gRPC clients accept 8 KiB of headers.
const ERROR_BYTES_MAX: usize = 2000;

/// The gRPC service, which authenticates each call by itself.
pub(crate) fn routes(service: Arc<Service>) -> Router {
    Router::new()
        .route("/arrow.flight.protocol.FlightService/{method}", post(serve))
        .with_state(service)
}

async fn serve(State(service): State<Arc<Service>>, request: Request) -> Response {
    let call = match Call::new(service, request.headers().clone()).await {
        Ok(call) => call,
        Err(error) => return Status::from(error).into_http::<axum::body::Body>(),
    };
    // tonic takes a cancelled upload for a complete one, which would commit a part of its rows.
    let request = request.map(|body| {
        body.map_err(|error| Status::aborted(format!("the upload was interrupted: {error}")))
    });
    let server = FlightServiceServer::new(Methods::new(call))
        .max_decoding_message_size(REQUEST_MESSAGE_BYTES_MAX);
    server.oneshot(request).await.into_response()
}

/// One authenticated gRPC call.
struct Call {
    service: Arc<Service>,
    caller: Arc<Caller>,
    options: QueryOptions,
    /// Whether the client uses gRPC for Java, as the JDBC driver does.
    is_java: bool,
}

impl Call {
    async fn new(service: Arc<Service>, headers: HeaderMap) -> Result<Self> {
        let caller = authentication::authenticate(&service, &headers)?;
        service.lakehouse.verify(&caller).await?;
        let mut options = QueryOptions::from_headers(&headers)?;
        options.is_verified = true;
        let text = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        options.defaults.catalog = text("catalog").map(String::from);
        options.defaults.schema = text("schema").map(String::from);
        let is_java = text("user-agent").is_some_and(|agent| agent.contains("grpc-java"));
        Ok(Self { service, caller, options, is_java })
    }

    async fn begin(&self, description: &str) -> Result<Arc<Query>> {
        self.service.begin(self.caller.clone(), description.to_owned(), self.options.clone()).await
    }
}

impl From<QueryError> for Status {
    fn from(error: QueryError) -> Self {
        let code = match error.kind {
            ErrorKind::Unauthenticated => Code::Unauthenticated,
            ErrorKind::Forbidden => Code::PermissionDenied,
            ErrorKind::InvalidSql | ErrorKind::InvalidInput => Code::InvalidArgument,
            ErrorKind::Unsupported => Code::Unimplemented,
            ErrorKind::LimitExceeded | ErrorKind::QueueFull => Code::ResourceExhausted,
            ErrorKind::NotFound | ErrorKind::Gone => Code::NotFound,
            ErrorKind::Conflict => Code::Aborted,
            ErrorKind::Cancelled => Code::Cancelled,
            ErrorKind::Unavailable => Code::Unavailable,
            ErrorKind::Internal => Code::Internal,
        };
        let mut message = error.message;
        message.truncate(message.floor_char_boundary(ERROR_BYTES_MAX));
        if let Some(position) = error.position {
            message.push_str(&format!(" (line {}, column {})", position.line, position.column));
        }
        Self::new(code, message)
    }
}

/// A failure to receive or decode what a client sent.
fn upload_error(error: impl Into<FlightError>) -> QueryError {
    match error.into() {
        FlightError::Tonic(status) if status.code() == Code::OutOfRange => ErrorKind::LimitExceeded
            .error(format!(
                "a batch exceeds {} MiB; send the rows in smaller batches",
                REQUEST_MESSAGE_BYTES_MAX >> 20
            )),
        FlightError::Tonic(status) => ErrorKind::InvalidInput.error(status.message()),
        error => ErrorKind::InvalidInput.error(format!("the upload is not valid Arrow: {error}")),
    }
}

/// Decodes a command, a ticket or a handle.
fn decode<M: prost::Message + Default>(bytes: &[u8]) -> Result<M> {
    if bytes.len() > COMMAND_BYTES_MAX {
        return Err(ErrorKind::LimitExceeded.error(format!(
            "the statement exceeds {} MiB; load rows with bulk ingest",
            COMMAND_BYTES_MAX >> 20
        )));
    }
    M::decode(bytes).map_err(|error| {
        ErrorKind::InvalidInput.error(format!(
            "the command, ticket or handle is not valid; use a Flight SQL client ({error})"
        ))
    })
}

fn unsupported(feature: &str) -> QueryError {
    ErrorKind::Unsupported.error(format!("Nilas does not support {feature} in Flight SQL"))
}

fn refuse_transaction(id: Option<&bytes::Bytes>) -> Result<()> {
    if id.is_some_and(|id| !id.is_empty()) { Err(unsupported("transactions")) } else { Ok(()) }
}
