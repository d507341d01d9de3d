//! Postgres servers that sleep when they are idle, with their WAL and backups in the bucket.
//!
//! A connection comes in at `port`, which wakes the database's `slot` and then runs `relay`. A wake spawns a `lifecycle`,
//! which starts the `server` and gives it the `roles` for its `logins`. `stream`, `backups` and `recovery` keep the data
//! in the bucket and bring it back. `claim` decides which copy of the data may run.

mod activity;
mod alteration;
mod archives;
mod backups;
mod claim;
mod deletion;
mod extensions;
mod inventory;
mod ledger;
mod lifecycle;
mod options;
mod port;
mod recovery;
mod relay;
mod roles;
mod routes;
mod server;
mod slot;
mod startup;
mod status;
mod stream;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nilas_http::AdminToken;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) use routes::routes;
pub(crate) use status::write_metrics;

use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::logins::{find, is_live, unknown};
use crate::shared::record::Record;
use crate::shared::registry::{self, Revision};
use crate::shared::{Context, services};
use server::Source;
use slot::{Awake, Phase, Slot, exclusive};
use status::{Description, describe};

pub(crate) struct Databases {
    context: Arc<Context>,
    streams: stream::Streams,
    /// By database ID. A database that has never been used in this process has none.
    slots: Mutex<BTreeMap<String, Arc<Slot>>>,
    /// The current or last term.
    term: watch::Sender<Option<CancellationToken>>,
    backups: backups::Backups,
    /// Held during a change of options.
    altering: tokio::sync::Mutex<()>,
}

impl Deref for Databases {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl Databases {
    pub(crate) fn new(context: &Arc<Context>, admin_token: AdminToken) -> Databases {
        Databases {
            context: Arc::clone(context),
            streams: stream::Streams::new(&context.platform, admin_token),
            slots: Default::default(),
            term: Default::default(),
            backups: Default::default(),
            altering: Default::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Slot>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot(&self, record: &Record) -> Arc<Slot> {
        Arc::clone(self.lock().entry(record.database().id.clone()).or_default())
    }

    fn existing_slot(&self, id: &str) -> Option<Arc<Slot>> {
        self.lock().get(id).cloned()
    }

    fn slots(&self) -> Vec<Arc<Slot>> {
        self.lock().values().cloned().collect()
    }

    /// Returns `None` unless the database is running.
    fn keep_awake(&self, id: &str) -> Option<Awake> {
        self.existing_slot(id)?.state.borrow().keep_awake()
    }

    fn term(&self) -> Result<CancellationToken> {
        self.term.borrow().clone().filter(|term| !term.is_cancelled()).ok_or_else(not_leading)
    }
}

/// Runs the databases until the term has ended and all servers have stopped.
pub(crate) async fn serve(databases: Arc<Databases>, term: CancellationToken) {
    databases.term.send_replace(Some(term.clone()));
    let port = async {
        let address = databases.platform.settings.postgres_listen;
        match services::listen(address, "platform.postgres_listen", &term).await {
            Some(listener) => port::accept(&databases, listener).await,
            None => std::future::pending().await,
        }
    };
    let servers = async {
        tokio::join!(
            backups::serve(Arc::clone(&databases), term.clone()),
            stream::serve(Arc::clone(&databases), term.clone()),
            term.cancelled()
        );
        for slot in databases.slots() {
            slot.until(|state| state.phase == Phase::Asleep).await;
        }
    };
    // The port outlives the servers, because each sends its last WAL through it.
    tokio::select! {
        () = servers => {}
        never = port => match never {},
    }
}

/// The latest revisions of all live databases, in the order of their names.
fn all(databases: &Databases) -> Vec<Arc<Revision>> {
    databases.services.revisions().borrow().values().filter(|it| is_live(it)).cloned().collect()
}

async fn wake(databases: &Arc<Databases>, record: &Record) -> Result<Awake> {
    databases.slot(record).wake(databases, record, None).await
}

/// The revision comes last, so every database that exists has its data and a backup.
async fn create(
    databases: &Arc<Databases>,
    record: Record,
    source: Source,
    author: &str,
) -> Result<()> {
    options::check(databases, &record).await?;
    registry::databases::check_create(databases, &record).await?;
    let exclusive = exclusive(databases, &record).await?;
    let error = match exclusive.start(record.clone(), source).await {
        Ok(_awake) => {
            match registry::databases::create(&databases.context, &record, author).await {
                // After any other error, the revision may exist.
                Err(error) if error.kind == ErrorKind::Conflict => error,
                result => return result,
            }
        }
        Err(error) => error,
    };
    exclusive.stop().await;
    remove(databases, &record).await;
    Err(error)
}

/// Frees the directory and the slot of a stopped database that has no live revision.
async fn remove(databases: &Arc<Databases>, record: &Record) {
    let id = &record.database().id;
    if let Err(error) = server::remove(databases, record).await {
        tracing::warn!("the data directory of {} (ID {id}) was not removed: {error}", record.name);
    }
    databases.lock().remove(id);
}

/// Runs a request's work to its end, even if the client disconnects.
async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    tokio::spawn(work).await.map_err(|error| ErrorKind::Internal.error(error.to_string()))?
}

fn not_leading() -> ApiError {
    ErrorKind::Unavailable.error("this platform process is stopping its databases; try again")
}
