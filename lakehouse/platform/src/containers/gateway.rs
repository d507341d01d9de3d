//! The gateway: finds the container that a request names, checks the caller (`admission`), and passes the request on.
//!
//! `listener` has the clients' connections and `pool` those to replicas. `upstream` sends one request, with the headers
//! of `headers`. A WebSocket is either passed on by `tunnel` or held by `hibernation`.

mod admission;
mod affinity;
mod early_response;
mod headers;
mod hibernation;
mod listener;
mod mailbox;
mod pool;
mod sockets;
mod tunnel;
mod upstream;

use std::sync::Arc;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::header::{AUTHORIZATION, EXPECT};
use http::request::Parts;
use http::{Method, Request};
use http_body_util::Either;
use hyper::body::Incoming;

use self::affinity::Affinity;
use self::early_response::Upload;
use self::listener::Client;
pub(crate) use self::listener::serve;
pub(crate) use self::pool::Pool;
pub(crate) use self::sockets::{Sockets, routes};
use self::upstream::{Reply, Target};
use crate::containers::{Containers, Lease};
use crate::shared::error::{ErrorKind, Result};

async fn handle(client: Arc<Client>, request: Request<Incoming>) -> Response {
    let (mut head, body) = request.into_parts();
    let (target, lease) = match admit(&client.containers, &mut head).await {
        Ok(admitted) => admitted,
        Err(error) => {
            // Reading the body would ask a client that waits for `100 Continue` to send it.
            if !head.headers.contains_key(EXPECT) {
                nilas_http::body::discard(Body::new(body));
            }
            return error.into_response();
        }
    };
    let is_websocket = headers::asks_for_websocket(&head);
    headers::prepare_request(&mut head, &client.address, client.containers.platform.scheme());
    let response = if !is_websocket {
        let request = Request::from_parts(head, Either::Left(Upload::new(body)));
        target.send(&client.containers, lease, request).await.and_then(Reply::into_response)
    } else if hibernation::applies(lease.revision()) {
        // A container that accepts a socket must get its `close`, even if the client leaves meanwhile.
        let opening = tokio::spawn(hibernation::open(client, target, lease, head));
        opening.await.unwrap_or_else(|error| Err(ErrorKind::Internal.error(error.to_string())))
    } else {
        Box::pin(tunnel::open(client, target, lease, head)).await
    };
    response.into_response()
}

/// Authenticates the request, and waits for a replica.
async fn admit(containers: &Containers, head: &mut Parts) -> Result<(Target, Lease)> {
    if head.method == Method::CONNECT {
        return Err(ErrorKind::InvalidInput.error("CONNECT is not supported; use a WebSocket"));
    }
    let name = headers::container_name(head)?;
    let has_credential = head.headers.contains_key(AUTHORIZATION);
    let key =
        has_credential.then(|| containers.platform.authenticate(&head.headers).ok()).flatten();
    let is_authenticated = key.is_some();
    let affinity = Affinity::new(&head.headers, containers.platform.scheme());
    let target = Target::new(name, key, affinity);
    let lease = target.acquire(containers).await.map_err(|error| match error.kind {
        // This says what is wrong with the credential.
        ErrorKind::Unauthenticated => {
            containers.platform.authenticate(&head.headers).err().unwrap_or(error)
        }
        _ => error,
    })?;
    // A public container gets any other credential, which may be its own.
    if is_authenticated || headers::has_scoped_token(&head.headers) {
        head.headers.remove(AUTHORIZATION);
    }
    Ok((target, lease))
}
