//! The change feed: one ordered log of the commits to all tables, and the source of commit triggers.
//!
//! Only the catalog says what was committed. `watcher` loads a table, `history` compares its snapshots with the stored
//! position, and `store` adds the entries, their jobs and the new position in one transaction. So a hint may be lost,
//! repeated or false, an outage loses no commit, and any number of processes may watch the same catalog.

mod catalog;
mod entry;
mod follow;
mod history;
mod store;
mod watcher;

use std::sync::Arc;

use futures::future::join_all;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Mutex, Semaphore};

use crate::shared::tables::{TableName, Tables};
use crate::workers::Workers;
pub(crate) use entry::{Entry, source_and_subject};
pub(crate) use follow::routes;
pub(crate) use history::{ancestors, index_with_rows_of};
use watcher::Watcher;

/// Notified when entries are added.
const TOPIC: &str = "feed";
const RETENTION_DAYS: i32 = 7;
/// Open feeds in one process.
const FOLLOWERS_MAX: usize = 1000;

pub(crate) struct Feed {
    watchers: Vec<Watcher>,
    places: Arc<Semaphore>,
    /// A commit wakes all followers. They take turns, so that other requests still get a connection.
    reading: Mutex<()>,
}

impl Feed {
    pub(crate) fn new(tables: &Tables) -> Feed {
        Feed {
            watchers: (0..tables.catalogs().len())
                .map(|index| Watcher::new(tables, index))
                .collect(),
            places: Arc::new(Semaphore::new(FOLLOWERS_MAX)),
            reading: Mutex::default(),
        }
    }

    /// Looks at a table without waiting for the next poll. Unless `subject` is a table's name, it looks at all.
    pub(crate) fn hint(&self, subject: Option<&str>) {
        let name: Option<TableName> = subject.and_then(|subject| subject.parse().ok());
        for watcher in &self.watchers {
            match &name {
                Some(name)
                    if name.catalog.as_ref().is_some_and(|it| *it != watcher.settings().name) => {}
                Some(name) => watcher.hint(name.in_catalog()),
                None => watcher.hint_all(),
            }
        }
    }
}

/// Watches the catalogs until shutdown.
pub(crate) async fn run(workers: Arc<Workers>) {
    let watchers = join_all(workers.feed.watchers.iter().map(|watcher| watcher.run(&workers)));
    let work = async { tokio::join!(hint_own_commits(&workers), watchers) };
    workers.shutdown.run_until_cancelled(work).await;
}

async fn hint_own_commits(workers: &Workers) {
    let Some(catalog) = &workers.platform.catalog else { return };
    let mut changes = catalog.changes();
    // The address may be a load balancer's, so only the path tells. A wrong guess costs one request.
    let may_be_own = |it: &&Watcher| it.settings().url.trim_end_matches('/').ends_with("/catalog");
    let watchers: Vec<&Watcher> = workers.feed.watchers.iter().filter(may_be_own).collect();
    loop {
        match changes.recv().await {
            Ok(name) => watchers.iter().for_each(|watcher| watcher.hint(name.clone())),
            Err(RecvError::Lagged(_)) => watchers.iter().for_each(|watcher| watcher.hint_all()),
            Err(RecvError::Closed) => return,
        }
    }
}
