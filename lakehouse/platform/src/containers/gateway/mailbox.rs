//! A queue of WebSocket messages that is bounded in bytes, so that it holds many small ones or a few large ones.

use std::sync::Arc;

use axum::extract::ws::{Message, Utf8Bytes};
use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The limit on one message, and on a queue.
pub(super) const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// What a smaller message counts as.
const MESSAGE_BYTES_MIN: usize = 256;
const BINARY: &str = "application/octet-stream";

/// The content of a message.
pub(super) struct Payload {
    pub bytes: Bytes,
    pub is_binary: bool,
}

impl Payload {
    /// The body of a request or response with these headers.
    pub(crate) fn from_body(headers: &HeaderMap, bytes: Bytes) -> Payload {
        let content_type = headers.get(CONTENT_TYPE);
        let is_binary = content_type.is_some_and(|it| it.as_bytes().starts_with(BINARY.as_bytes()));
        Payload { bytes, is_binary }
    }

    pub(crate) fn content_type(&self) -> &'static str {
        if self.is_binary { BINARY } else { "text/plain; charset=utf-8" }
    }

    /// Text that is not UTF-8 is sent as binary, since a client would have to close the socket.
    pub(crate) fn into_message(self) -> Message {
        match Utf8Bytes::try_from(self.bytes.clone()) {
            Ok(text) if !self.is_binary => Message::Text(text),
            _ => Message::Binary(self.bytes),
        }
    }
}

#[derive(Clone)]
pub(super) struct Sender {
    queue: mpsc::UnboundedSender<(Payload, OwnedSemaphorePermit)>,
    room: Arc<Semaphore>,
}

pub(super) struct Receiver(mpsc::UnboundedReceiver<(Payload, OwnedSemaphorePermit)>);

pub(super) fn channel() -> (Sender, Receiver) {
    let (queue, receiver) = mpsc::unbounded_channel();
    (Sender { queue, room: Arc::new(Semaphore::new(MESSAGE_BYTES_MAX)) }, Receiver(receiver))
}

impl Sender {
    /// Waits for room. Returns false if the receiver has been dropped.
    pub(crate) async fn send(&self, payload: Payload) -> bool {
        let cost = payload.bytes.len().clamp(MESSAGE_BYTES_MIN, MESSAGE_BYTES_MAX) as u32;
        let room = Arc::clone(&self.room).acquire_many_owned(cost).await;
        room.is_ok_and(|room| self.queue.send((payload, room)).is_ok())
    }
}

impl Receiver {
    /// `None` once the queue is empty and all senders have been dropped.
    pub(crate) async fn next(&mut self) -> Option<Payload> {
        self.0.recv().await.map(|(payload, _room)| payload)
    }
}
