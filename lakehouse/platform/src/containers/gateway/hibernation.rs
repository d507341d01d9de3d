//! A WebSocket that the gateway holds, so that it keeps no replica running.
//!
//! ```text
//! client ──▶ read ──▶ inbox ──▶ deliver: one POST at a time ──▶ replica
//! client ◀── write ◀── outbox ◀── its response, and POST /v1/sockets/ID
//! ```
//!
//! Reading continues while a replica starts, so pings are answered. No message is skipped or repeated: if one cannot be
//! delivered, the socket closes with an error and later ones are not delivered either.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::response::Response;
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, SEC_WEBSOCKET_PROTOCOL, SET_COOKIE};
use http::request::Parts;
use http::{HeaderValue, Method, Request};
use http_body_util::{Either, Full};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::headers::{self, EVENT, SOCKET};
use super::listener::Client;
use super::mailbox::{self, MESSAGE_BYTES_MAX, Payload, Receiver, Sender};
use super::sockets::Registration;
use super::upstream::Target;
use crate::containers::Lease;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::WebSockets;
use crate::shared::registry::Revision;

/// The default of 128 KiB would be most of an idle socket's memory.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// How long an event waits for a replica, a replica may take for an event, and a client for a message.
const WAIT_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const CLOSE_POSTS_MAX: usize = 3;
/// How long a client has to confirm that the socket closes.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(2);
/// RFC 6455, section 5.5.
const REASON_BYTES_MAX: usize = 123;
const EMPTY: Payload = Payload { bytes: Bytes::new(), is_binary: false };

pub(super) fn applies(revision: &Revision) -> bool {
    revision.record.container.as_ref().is_some_and(|it| it.websockets == WebSockets::Hibernate)
}

/// Posts the event `open`. If the container accepts it, this completes the handshake; otherwise the client gets the
/// container's response.
pub(super) async fn open(
    client: Arc<Client>,
    target: Target,
    lease: Lease,
    mut head: Parts,
) -> Result<Response> {
    headers::add_upgrade(&mut head.headers);
    let upgrade = WebSocketUpgrade::from_request_parts(&mut head, &()).await;
    let upgrade = upgrade.map_err(|it| ErrorKind::InvalidInput.error(it.body_text()))?;
    let (sender, outbox) = mailbox::channel();
    let registration = client.containers.sockets.register(&target.name, sender);
    let socket = Arc::new(Socket::new(client, target, head, &registration.id));
    let response = socket.post(lease, "open", EMPTY).await?;
    if !response.status().is_success() {
        return Ok(response);
    }
    let mut passed = response.headers().clone();
    headers::remove_where(&mut passed, |it| it != SEC_WEBSOCKET_PROTOCOL && it != SET_COOKIE);
    let greeting = socket.payload_of(response).await;
    let abandoned = Arc::clone(&socket);
    let mut response = upgrade
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_frame_size(MESSAGE_BYTES_MAX)
        .max_message_size(MESSAGE_BYTES_MAX)
        .on_failed_upgrade(|_| drop(tokio::spawn(async move { abandoned.report_close().await })))
        .on_upgrade(|stream| async move {
            socket.hold(stream, registration, outbox, greeting).await;
            socket.report_close().await;
        });
    response.headers_mut().extend(passed);
    Ok(response)
}

struct Socket {
    client: Arc<Client>,
    target: Target,
    /// What all events share: the handshake's path and headers, and the ID.
    head: Parts,
}

impl Socket {
    fn new(client: Arc<Client>, target: Target, mut head: Parts, id: &str) -> Socket {
        head.method = Method::POST;
        // A compressed response would become a compressed message.
        headers::remove_where(&mut head.headers, |name| match name.as_str() {
            "connection" | "upgrade" | "accept-encoding" => true,
            other => other.starts_with("sec-websocket-") && name != SEC_WEBSOCKET_PROTOCOL,
        });
        head.headers.insert(SOCKET, id.try_into().expect("an ID is ASCII"));
        Socket { client, target, head }
    }

    /// Runs until the socket has closed, and all that the client has sent is delivered.
    async fn hold(
        &self,
        stream: WebSocket,
        registration: Registration,
        outbox: Receiver,
        greeting: Result<Payload>,
    ) {
        let (mut sink, mut source) = stream.split();
        let (sender, inbox) = mailbox::channel();
        let broken = CancellationToken::new();
        let reading = async {
            tokio::select! {
                ending = read(&mut source, sender) => ending,
                ending = self.withdrawn() => Some(ending),
                () = broken.cancelled() => Some(close_frame(close_code::POLICY, "the client is too slow")),
            }
        };
        let writing = async {
            let is_stalled = write(&mut sink, outbox).await;
            if is_stalled {
                broken.cancel();
            }
        };
        let delivering = async {
            let delivered = self.deliver(inbox, registration, greeting).await;
            broken.cancel();
            delivered.err().map(|error| close_frame(close_code::ERROR, &error.message))
        };
        let (ending, (), failure) = tokio::join!(reading, writing, delivering);
        let close = async {
            let _ = sink.send(Message::Close(failure.or(ending))).await;
            // Closing the connection with unread input would reset it, and the client could miss the last messages.
            while let Some(Ok(_)) = source.next().await {}
        };
        let _ = timeout(CLOSE_TIME_MAX, close).await;
    }

    /// Waits until the gateway stops, or the client may no longer use the container.
    async fn withdrawn(&self) -> CloseFrame {
        let mut revisions = self.client.containers.services.revisions();
        let refused = async {
            loop {
                let revision = revisions.borrow_and_update().get(&self.target.name).cloned();
                let checked = self.target.check(&self.client.containers, revision.as_deref()).await;
                // If the catalog is unavailable, the socket's next message repeats the check.
                let is_refused = checked.is_err_and(|it| it.kind != ErrorKind::Unavailable);
                if is_refused || revisions.changed().await.is_err() {
                    return;
                }
            }
        };
        match self.client.term.run_until_cancelled(refused).await {
            Some(()) => close_frame(close_code::AWAY, "the container is undeployed or private"),
            None => close_frame(close_code::RESTART, "the gateway is stopping; connect again"),
        }
    }

    async fn deliver(
        &self,
        mut inbox: Receiver,
        registration: Registration,
        greeting: Result<Payload>,
    ) -> Result<()> {
        let mut reply = greeting?;
        loop {
            if !reply.bytes.is_empty() {
                registration.outbox.send(reply).await;
            }
            let Some(message) = inbox.next().await else { return Ok(()) };
            reply = Box::pin(self.exchange(message)).await?;
        }
    }

    async fn report_close(&self) {
        if let Err(error) = Box::pin(self.post_close()).await {
            tracing::debug!("a container was not told that a socket has closed: {error}");
        }
    }

    /// Repeats the event if it gets no response. A replica whose crash has closed the socket may still accept connections.
    async fn post_close(&self) -> Result<Payload> {
        let deadline = Instant::now() + WAIT_MAX;
        let _permit = self.await_turn().await;
        let mut posts = 1;
        loop {
            match self.post(self.acquire(deadline).await?, "close", EMPTY).await {
                Err(_) if posts < CLOSE_POSTS_MAX && Instant::now() < deadline => posts += 1,
                response => return self.payload_of(response?).await,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn exchange(&self, message: Payload) -> Result<Payload> {
        let deadline = Instant::now() + WAIT_MAX;
        let _permit = self.await_turn().await;
        let response = self.post(self.acquire(deadline).await?, "message", message).await?;
        if !response.status().is_success() {
            return Err(self.target.failed(&format!("responded with {}", response.status())));
        }
        self.payload_of(response).await
    }

    /// Thousands of sockets can send at once. That would exceed a replica's threads or backlog, and a message that fails
    /// cannot be repeated. Each socket has at most one event here, which bounds the queue.
    ///
    /// `None` if the container is gone, which [`Self::acquire`] reports.
    async fn await_turn(&self) -> Option<OwnedSemaphorePermit> {
        let revision = self.client.containers.services.revision(&self.target.name)?;
        let container = revision.record.container.as_ref()?;
        let limit = container.replicas_max as usize * container.requests_per_replica as usize;
        Some(self.client.throttle.acquire(&revision.name, limit).await)
    }

    /// A client cannot retry a message as it would a request, so a refusal is retried here.
    async fn acquire(&self, deadline: Instant) -> Result<Lease> {
        loop {
            let error = match self.target.acquire(&self.client.containers).await {
                Ok(lease) if applies(lease.revision()) => return Ok(lease),
                Ok(_) => ErrorKind::Gone.error("the container has changed; connect again"),
                Err(error) => error,
            };
            let may_pass =
                matches!(error.kind, ErrorKind::Unavailable | ErrorKind::ContainerFailed);
            if !may_pass || Instant::now() >= deadline || self.client.term.is_cancelled() {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn post(&self, lease: Lease, event: &'static str, payload: Payload) -> Result<Response> {
        let mut head = self.head.clone();
        head.headers.insert(EVENT, HeaderValue::from_static(event));
        head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(payload.content_type()));
        head.headers.insert(CONTENT_LENGTH, payload.bytes.len().into());
        let request = Request::from_parts(head, Either::Right(Full::new(payload.bytes)));
        let reply =
            timeout(WAIT_MAX, self.target.send(&self.client.containers, lease, request)).await;
        reply.map_err(|_| self.target.failed("did not respond within a minute"))??.into_response()
    }

    async fn payload_of(&self, response: Response) -> Result<Payload> {
        let (head, body) = response.into_parts();
        let bytes = nilas_http::body::read(body, MESSAGE_BYTES_MAX).await;
        let bytes =
            bytes.map_err(|error| self.target.failed(&format!("responded, but {error}")))?;
        Ok(Payload::from_body(&head.headers, bytes.into()))
    }
}

/// Returns why the gateway closes the socket, unless the client has closed it.
async fn read(source: &mut SplitStream<WebSocket>, inbox: Sender) -> Option<CloseFrame> {
    loop {
        let payload = match source.next().await? {
            Ok(Message::Text(text)) => Payload { bytes: text.into(), is_binary: false },
            Ok(Message::Binary(bytes)) => Payload { bytes, is_binary: true },
            Ok(Message::Ping(_) | Message::Pong(_) | Message::Close(_)) => continue,
            Err(error) => return Some(close_frame(close_code::POLICY, &error.to_string())),
        };
        inbox.send(payload).await;
    }
}

/// Returns whether the client has stopped reading. One that has closed the socket may have sent messages that are
/// still to be read.
async fn write(sink: &mut SplitSink<WebSocket, Message>, mut outbox: Receiver) -> bool {
    while let Some(payload) = outbox.next().await {
        match timeout(WAIT_MAX, sink.send(payload.into_message())).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => break,
            Err(_) => return true,
        }
    }
    false
}

fn close_frame(code: u16, reason: &str) -> CloseFrame {
    CloseFrame { code, reason: reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into() }
}
