//! Converts a hyper response: removes the hop-by-hop headers, and streams the body in bounded
//! parts.

use std::sync::Arc;
use std::time::Duration;

use http::header::{CONNECTION, CONTENT_LENGTH};
use http::response::Parts;
use http::{HeaderMap, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use nilas_net::hop;

use super::pool::{Connection, Pool};
use crate::{AnswerBody, AnswerSender, OriginAnswer};

/// Converts the response, and spawns a task that streams its body. Dropping the body early closes
/// the connection.
pub(super) fn answer(
    response: Response<Incoming>,
    connection: Connection,
    pool: &Arc<Pool>,
    idle_time_max: Duration,
) -> OriginAnswer {
    let (parts, incoming) = response.into_parts();
    // MinIO closes the connection after a failed condition without announcing it, and a write that
    // was then sent on it could not be retried.
    let pool = (parts.status != StatusCode::PRECONDITION_FAILED).then(|| Arc::clone(pool));
    let body = if incoming.is_end_stream() {
        if let Some(pool) = pool {
            tokio::spawn(async move { pool.give_back(connection).await });
        }
        AnswerBody::empty()
    } else {
        let (sender, body) = AnswerBody::channel();
        let download = Download { incoming, connection, pool, idle_time_max };
        tokio::spawn(download.run(sender));
        body
    };
    response_of(parts, body)
}

struct Download {
    incoming: Incoming,
    connection: Connection,
    /// `None` if the connection must not be used again.
    pool: Option<Arc<Pool>>,
    idle_time_max: Duration,
}

impl Download {
    async fn run(mut self, sender: AnswerSender) {
        // A reader that knows the length drops the body at its last byte. That must not close the
        // connection.
        while !self.incoming.is_end_stream() {
            let frame = tokio::select! {
                () = sender.closed() => return,
                frame = tokio::time::timeout(self.idle_time_max, self.incoming.frame()) => frame,
            };
            let endpoint = &self.connection.endpoint;
            match frame {
                Ok(Some(Ok(frame))) => {
                    // S3 responses have no trailers, so any trailer is dropped.
                    let Ok(bytes) = frame.into_data() else { continue };
                    if sender.send(bytes).await.is_err() && !self.incoming.is_end_stream() {
                        return;
                    }
                }
                Ok(Some(Err(error))) => return sender.fail(endpoint.interrupted(&error)).await,
                Err(_) => return sender.fail(endpoint.body_timed_out(self.idle_time_max)).await,
                Ok(None) => break,
            }
        }
        sender.end().await;
        if let Some(pool) = self.pool {
            pool.give_back(self.connection).await;
        }
    }
}

pub(super) fn response_of(head: Parts, body: AnswerBody) -> OriginAnswer {
    let headers = end_to_end_headers(head.headers);
    let length = headers
        .get(CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok())
        .and_then(|length| length.parse().ok());
    OriginAnswer { status: head.status.as_u16(), headers, body, length }
}

/// Removes the hop-by-hop headers.
fn end_to_end_headers(headers: HeaderMap) -> HeaderMap {
    let connection: Vec<_> = headers.get_all(CONNECTION).iter().cloned().collect();
    let is_hop_only = |name: &str| {
        hop::is_hop_by_hop(name)
            || connection.iter().any(|value| hop::connection_names(value.as_bytes(), name))
    };
    if !headers.keys().any(|name| is_hop_only(name.as_str())) {
        return headers;
    }
    // Removing headers would change the order of the others.
    let mut passed = HeaderMap::with_capacity(headers.len());
    let mut current = None;
    for (name, value) in headers {
        // Only the first value of a header comes with its name.
        current = name.or(current);
        if let Some(name) = current.as_ref().filter(|name| !is_hop_only(name.as_str())) {
            passed.append(name, value);
        }
    }
    passed
}
