//! Group commit. Each index that is being written has one task, which commits the waiting writes and runs the
//! table's maintenance between commits. Only writes with the same credential share a commit, so nothing is ever
//! written with another caller's rights.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt;
use nilas_base::HashMap;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::maintenance::Maintenance;
use super::writes::{self, Write};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::TableName;
use crate::service::{QueryOptions, Service};

/// Requests that may wait for one index, apart from as many that its task has taken.
const WAITING_MAX: usize = 512;
/// A commit takes no further request once its requests hold this much memory.
const GROUP_BYTES_MAX: usize = 64 << 20;

/// With the UUID, writes to a deleted index stay apart from those to a new one of the same name.
type TableId = (TableName, uuid::Uuid);
type Waiting = (Write, oneshot::Sender<Result<()>>);

/// The queues of the indexes that have a task.
#[derive(Clone, Default)]
pub(crate) struct Queues(Arc<Mutex<HashMap<TableId, mpsc::Sender<Waiting>>>>);

impl Queues {
    /// Queues a write. Its outcome arrives after its commit.
    pub(crate) fn submit(
        &self,
        service: &Arc<Service>,
        write: Write,
    ) -> Result<oneshot::Receiver<Result<()>>> {
        let id = (write.table.name.clone(), write.table.metadata.uuid());
        let (reply, outcome) = oneshot::channel();
        let mut queues = self.lock();
        // A closed queue belongs to a task that has panicked.
        if queues.get(&id).is_none_or(mpsc::Sender::is_closed) {
            let (sender, receiver) = mpsc::channel(WAITING_MAX);
            queues.insert(id.clone(), sender);
            tokio::spawn(self.clone().work(service.clone(), id.clone(), receiver).boxed());
        }
        queues[&id].try_send((write, reply)).map(|()| outcome).map_err(|error| match error {
            TrySendError::Full(_) => ErrorKind::QueueFull
                .error(format!("{WAITING_MAX} writes are waiting for {}; retry later", id.0)),
            TrySendError::Closed(_) => QueryError::panicked(),
        })
    }

    async fn work(self, service: Arc<Service>, id: TableId, mut queue: mpsc::Receiver<Waiting>) {
        let mut maintenance = Maintenance::new(service.clone(), id.0.clone());
        let mut waiting = VecDeque::new();
        loop {
            while waiting.len() < WAITING_MAX
                && let Ok(next) = queue.try_recv()
            {
                waiting.push_back(next);
            }
            let (writes, replies) = take_group(&mut waiting);
            if let Some(caller) = writes.last().map(|write| write.caller.clone()) {
                let outcome = commit(&service, &writes).await;
                drop(writes);
                // Sending fails only if the client is gone.
                replies.into_iter().for_each(|reply| _ = reply.send(outcome.clone()));
                if outcome.is_ok() {
                    maintenance.after_commit(&caller).await;
                }
            } else if let Some(pause) = maintenance.pause() {
                waiting.extend(timeout(pause, queue.recv()).await.ok().flatten());
            } else {
                // Writes are queued under the same lock, so none is left behind.
                let mut queues = self.lock();
                if queue.is_empty() {
                    queues.remove(&id);
                    return;
                }
            }
            maintenance.expire_if_due().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TableId, mpsc::Sender<Waiting>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes the oldest write and the next ones of its caller. Writes whose clients are gone are dropped.
fn take_group(waiting: &mut VecDeque<Waiting>) -> (Vec<Write>, Vec<oneshot::Sender<Result<()>>>) {
    waiting.retain(|(_, reply)| !reply.is_closed());
    let (caller, mut bytes) = (waiting.front().map(|(write, _)| write.caller.id.clone()), 0);
    let (group, rest): (VecDeque<_>, _) = waiting.drain(..).partition(|(write, _)| {
        let joins = Some(&write.caller.id) == caller.as_ref() && bytes < GROUP_BYTES_MAX;
        bytes += if joins { write.memory.size() } else { 0 };
        joins
    });
    *waiting = rest;
    group.into_iter().unzip()
}

/// The commit is a query of the writes' caller, so no single client can cancel it by disconnecting.
async fn commit(service: &Arc<Service>, writes: &[Write]) -> Result<()> {
    let newest = &writes[writes.len() - 1];
    let description = format!("commit {} vector writes to {}", writes.len(), newest.table.name);
    let query = service.begin(newest.caller.clone(), description, QueryOptions::default()).await?;
    query.run(writes::commit(&query, writes).boxed()).await
}
