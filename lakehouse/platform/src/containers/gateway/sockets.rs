//! The hibernating sockets that are open, and `POST /v1/sockets/ID`, which sends a message to one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::routing::post;
use http::{HeaderMap, StatusCode};

use super::mailbox::{MESSAGE_BYTES_MAX, Payload, Sender};
use crate::containers::Containers;
use crate::shared::caller::{Admin, Caller};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::id::random_id;
use crate::shared::{request, services};

/// How long a message waits for a client that reads slowly.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Entry {
    container: String,
    outbox: Sender,
}

/// By ID. The gateway's limit on connections bounds them.
#[derive(Clone, Default)]
pub(crate) struct Sockets(Arc<Mutex<BTreeMap<String, Entry>>>);

impl Sockets {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn register(&self, container: &str, outbox: Sender) -> Registration {
        let id = random_id();
        let entry = Entry { container: container.to_owned(), outbox: outbox.clone() };
        self.entries().insert(id.clone(), entry);
        Registration { sockets: self.clone(), id, outbox }
    }
}

/// A socket accepts messages until this is dropped.
pub(super) struct Registration {
    sockets: Sockets,
    pub id: String,
    pub outbox: Sender,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.sockets.entries().remove(&self.id);
    }
}

pub(crate) fn routes(containers: &Arc<Containers>) -> Router<Arc<Containers>> {
    services::on_leader(&containers.context, Router::new().route("/v1/sockets/{id}", post(send)))
}

/// For administrators, and for the replicas of the socket's container.
async fn send(
    caller: Caller,
    admin: Result<Admin>,
    State(containers): State<Arc<Containers>>,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<StatusCode> {
    let container = match caller.replica {
        Some(replica) => Some(replica.deployment),
        None => admin.map(|_| None)?,
    };
    let payload = Payload::from_body(&headers, request::bytes(body, MESSAGE_BYTES_MAX).await?);
    let closed = || ErrorKind::NotFound.error("no open socket has this ID; forget it");
    let entry = containers.sockets.entries().get(&id).cloned();
    let entry = entry.filter(|it| container.is_none_or(|name| name == it.container));
    let outbox = entry.ok_or_else(closed)?.outbox;
    match tokio::time::timeout(ROOM_WAIT_MAX, outbox.send(payload)).await {
        Ok(true) => Ok(StatusCode::ACCEPTED),
        Ok(false) => Err(closed()),
        Err(_) => Err(ErrorKind::QueueFull.error("the client is not reading; try again later")),
    }
}
