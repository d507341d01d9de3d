//! Sends one request to a replica. The replica counts it as in flight until the body of its response has been passed on.
//!
//! If none of it was sent, it is repeated on any connection or replica. A server may also close a reused connection just
//! as a request arrives (RFC 9112, section 9.5). An idempotent request without a body is then repeated once, but only on
//! the same replica, so that a request which crashes its server cannot spread.

use std::pin::Pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::TryFutureExt;
use http::{Request, Response, StatusCode, Version};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::Either;
use hyper::body::Incoming;
use nilas_http::caller::NodeKey;

use super::affinity::Affinity;
use super::pool::{Connection, RequestBody};
use super::{admission, headers};
use crate::containers::{Containers, Lease, Refusal};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::registry::{Revision, State};

/// How many new connections may fail before the request does.
const CONNECTS_MAX: usize = 10;
/// A server with a full backlog lets connections wait.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(60);

/// A container, as one client may use it.
pub(super) struct Target {
    pub name: String,
    key: Option<NodeKey>,
    /// The sequence number of the revision that last admitted the key, or 0.
    admitted_by: AtomicI64,
    pub affinity: Affinity,
}

impl Target {
    pub(crate) fn new(name: String, key: Option<NodeKey>, affinity: Affinity) -> Target {
        Target { name, key, admitted_by: AtomicI64::new(0), affinity }
    }

    /// Fails unless the revision is that of a container which the client may use.
    pub(crate) async fn check(
        &self,
        containers: &Containers,
        revision: Option<&Revision>,
    ) -> Result<()> {
        let deployed = revision.filter(|it| it.state != State::Undeployed);
        let found = deployed.and_then(|it| Some((it, it.record.container.as_ref()?)));
        let Some((revision, container)) = found else { return Err(self.unknown()) };
        if container.public || self.admitted_by.load(Ordering::Relaxed) == revision.sequence {
            return Ok(());
        }
        let Some(key) = &self.key else {
            return Err(ErrorKind::Unauthenticated.error("the container is not public"));
        };
        admission::check(containers, key, &revision.record, container).await?;
        self.admitted_by.store(revision.sequence, Ordering::Relaxed);
        Ok(())
    }

    /// Waits for a replica. Its revision can be older than the latest, and both must admit the client.
    pub(crate) async fn acquire(&self, containers: &Containers) -> Result<Lease> {
        self.check(containers, containers.services.revision(&self.name).as_deref()).await?;
        let lease = containers.acquire(&self.name, self.affinity.replica.as_deref()).await;
        let lease = lease.map_err(|refusal| match refusal {
            Refusal::Unknown => self.unknown(),
            Refusal::Unavailable(message) => ErrorKind::Unavailable.error(message),
            // The cause can quote the container's output, which only administrators may read.
            Refusal::Failed => self.failed("did not start"),
        })?;
        self.check(containers, Some(lease.revision())).await?;
        Ok(lease)
    }

    pub(crate) async fn send(
        &self,
        containers: &Containers,
        mut lease: Lease,
        mut request: Request<RequestBody>,
    ) -> Result<Reply> {
        let mut connects = 0;
        while connects < CONNECTS_MAX {
            let mut connection = lease.pool().take();
            let copy = connection.as_ref().and_then(|_| copy_if_repeatable(&request));
            if connection.is_none() {
                connects += 1;
                connection = Box::pin(self.connect(&lease)).await?;
            }
            let Some(mut connection) = connection else {
                lease.report_unreachable();
                drop(lease);
                lease = Box::pin(self.acquire(containers)).await?;
                continue;
            };
            let mut error = match connection.sender.try_send_request(request).await {
                Ok(response) => return Ok(self.reply(response, lease, connection)),
                Err(error) => error,
            };
            if let Some(unsent) = error.take_message() {
                request = unsent;
                continue;
            }
            let error = error.into_error();
            if let Some(copy) = copy.filter(|_| !error.is_parse())
                && let Some(reply) = Box::pin(self.repeat(lease, copy)).await
            {
                return Ok(reply);
            }
            return Err(self.failed(&format!("gave no valid response ({error})")));
        }
        Err(self.failed("refuses connections"))
    }

    async fn repeat(&self, lease: Lease, request: Request<RequestBody>) -> Option<Reply> {
        let mut connection = self.connect(&lease).await.ok()??;
        let response = connection.sender.send_request(request).await.ok()?;
        Some(self.reply(response, lease, connection))
    }

    fn reply(
        &self,
        mut response: Response<Incoming>,
        lease: Lease,
        connection: Connection,
    ) -> Reply {
        self.affinity.set_cookie(&lease, response.headers_mut());
        Reply { response, lease, connection }
    }

    /// `None` if the replica does not listen.
    async fn connect(&self, lease: &Lease) -> Result<Option<Connection>> {
        let connecting = lease.connect().and_then(Connection::new);
        let connected = tokio::time::timeout(CONNECT_TIME_MAX, connecting).await;
        connected.map(Result::ok).map_err(|_| {
            ErrorKind::Unavailable.error(format!("{} accepts no connection; try again", self.name))
        })
    }

    fn unknown(&self) -> ApiError {
        ErrorKind::NotFound.error(format!(
            "no container is named {:?}; the host name must start with a name from \
             `nilas deployments`, as in NAME.localhost",
            self.name
        ))
    }

    pub(crate) fn failed(&self, what: &str) -> ApiError {
        let name = &self.name;
        ErrorKind::ContainerFailed.error(format!("{name} {what}; see `nilas logs {name}`"))
    }
}

fn copy_if_repeatable(request: &Request<RequestBody>) -> Option<Request<RequestBody>> {
    if !request.method().is_idempotent() || !request.body().is_end_stream() {
        return None;
    }
    let mut copy = Request::new(Either::Right(Default::default()));
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    Some(copy)
}

/// A replica's response, whose body has not been read.
pub(super) struct Reply {
    pub response: Response<Incoming>,
    pub lease: Lease,
    connection: Connection,
}

impl Reply {
    /// The response for the client. The request is in flight until its body is dropped.
    pub(crate) fn into_response(self) -> Result<Response<Body>> {
        let Reply { mut response, lease, connection } = self;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let message = "the container switched protocols, although it was not asked to";
            return Err(ErrorKind::ContainerFailed.error(message));
        }
        *response.version_mut() = Version::HTTP_11;
        headers::remove_hop_by_hop(response.headers_mut());
        // After an unhandled exception, Uvicorn closes the connection without saying so.
        let connection = (!response.status().is_server_error()).then_some(connection);
        Ok(response.map(|body| Body::new(LeasedBody { body, connection, lease })))
    }
}

struct LeasedBody {
    body: Incoming,
    connection: Option<Connection>,
    lease: Lease,
}

impl http_body::Body for LeasedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for LeasedBody {
    /// If the body has not ended, hyper closes the connection, and the pool never hands it out.
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.lease.pool().put(connection);
        }
    }
}
