//! The shared registry of tables. Catalog updates arrive here, `read` stores the loaded states, and
//! `index`, `warm` and the admin pages use them. Its lock is held only briefly, never across an
//! `await`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use nilas_base::UnixMillis;
use nilas_iceberg::catalog::TableName;
use nilas_iceberg::fault::Faults;
use nilas_iceberg::state::TableState;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::faults::JobFault;
use super::statistics::VectorIndex;

/// The memory for metadata that waits to be parsed, in KiB. Metadata that does not fit is read from its location.
const WAITING_KIB_MAX: usize = 64 << 10;
/// The number of failures of one table that are listed individually.
pub(crate) const FAILURES_SHOWN_MAX: usize = 16;

/// A table of a catalog.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId {
    pub catalog: Arc<str>,
    /// The table's name within the catalog.
    pub name: TableName,
}

/// Joins the levels with dots. A level that contains a dot or backquote is quoted, so that names are unambiguous.
impl std::fmt::Display for TableId {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}", self.catalog)?;
        let levels = self.name.namespace.0.iter().chain([&self.name.name]);
        levels.into_iter().try_for_each(|level| match level.contains(['.', '`']) {
            true => write!(out, ".`{}`", level.replace('`', "``")),
            false => write!(out, ".{level}"),
        })
    }
}

impl TableId {
    pub fn of(catalog: &Arc<str>, table: &TableName) -> TableId {
        TableId { catalog: Arc::clone(catalog), name: table.clone() }
    }

    /// Whether `text` is this table's unquoted name, with or without the catalog.
    pub fn is_called(&self, text: &str) -> bool {
        let without = self.name.to_string();
        let of_catalog = text.strip_prefix(&*self.catalog).and_then(|rest| rest.strip_prefix('.'));
        text == without || of_catalog == Some(without.as_str())
    }
}

/// A catalog update of a table that has not been loaded yet.
#[derive(Clone, Debug)]
pub struct News {
    /// The location of the metadata file.
    pub location: Arc<str>,
    /// The metadata JSON, if the catalog sent it and it fits in the memory budget.
    pub metadata: Option<Waiting>,
}

/// Metadata that waits to be parsed, with its memory reservation.
#[derive(Clone, Debug)]
pub struct Waiting {
    /// The metadata JSON.
    pub bytes: Bytes,
    _room: Arc<OwnedSemaphorePermit>,
}

/// A sequence number for loaded states. It is shared by all tables and starts at one.
pub(crate) type Generation = u64;

/// How far a table has been warmed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Warmth {
    /// The state that this progress refers to. Zero until warming starts.
    pub generation: Generation,
    /// The number of objects and ranges to cache, within the budget.
    pub planned: u64,
    /// The size of the planned items.
    pub planned_bytes: u64,
    /// The number of cached items.
    pub done: u64,
    /// The size of the cached items.
    pub done_bytes: u64,
    /// Bytes requested from the origin.
    pub origin_bytes: u64,
    /// The number of items that exceed the budget or were evicted.
    pub left_out: u64,
    /// The number of items that could not be read or used.
    pub failed: u64,
    /// Whether the planning metadata of the current snapshot, branches and tags is cached, except for items that are
    /// unreadable or exceed the budget.
    pub is_warm: bool,
    /// Whether the planning metadata of older snapshots is cached too, with the same exceptions.
    pub is_over: bool,
    /// The messages of the first failures.
    pub failures: Vec<String>,
    /// The failures for which the table's state has no fault.
    pub(super) faults: Faults,
}

/// A table's entry in the registry.
#[derive(Debug)]
pub struct RegisteredTable {
    /// Sends catalog updates to the task that loads the table.
    pub news: watch::Sender<Option<News>>,
    /// The latest loaded state.
    pub state: Option<Arc<TableState>>,
    /// The generation of `state`.
    pub generation: Generation,
    /// The generation that has been published to the shards.
    pub indexed: Generation,
    /// Whether loading has finished and needs no retry.
    pub is_read: bool,
    /// Why the latest metadata could not be loaded completely.
    pub trouble: Option<String>,
    /// The memory that `state` uses.
    pub memory_bytes: u64,
    /// When `state` was loaded.
    pub read_at: Option<UnixMillis>,
    pub warmth: Warmth,
    /// The vector indexes in its latest statistics file.
    pub vector_indexes: Vec<VectorIndex>,
    /// The first files that warming jobs could not use.
    pub(super) job_faults: Vec<JobFault>,
}

type Tables = BTreeMap<TableId, RegisteredTable>;

/// A shared handle to all tables.
#[derive(Clone, Debug)]
pub struct Registry {
    tables: Arc<Mutex<Tables>>,
    waiting_room: Arc<Semaphore>,
    generations: Arc<AtomicU64>,
    changed: Arc<tokio::sync::Notify>,
    indexed: Arc<tokio::sync::Notify>,
}

impl Default for Registry {
    fn default() -> Registry {
        Registry {
            tables: Arc::default(),
            waiting_room: Arc::new(Semaphore::new(WAITING_KIB_MAX)),
            generations: Arc::default(),
            changed: Arc::default(),
            indexed: Arc::default(),
        }
    }
}

impl Registry {
    /// Locks the tables. The guard must be dropped promptly.
    pub fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The tables that have been read, with their states.
    pub fn states(&self) -> Vec<(TableId, Arc<TableState>)> {
        self.tables().iter().filter_map(|(id, it)| Some((id.clone(), it.state.clone()?))).collect()
    }

    /// Stores a catalog update. If the table is new, returns the receiver of its updates.
    pub(crate) fn put_news(
        &self,
        id: &TableId,
        location: &str,
        metadata: &Bytes,
    ) -> Option<watch::Receiver<Option<News>>> {
        let news = News { location: location.into(), metadata: self.waiting(metadata) };
        let mut tables = self.tables();
        if let Some(known) = tables.get(id) {
            known.news.send_replace(Some(news));
            return None;
        }
        let (sender, receiver) = watch::channel(Some(news));
        tables.insert(id.clone(), RegisteredTable::new(sender));
        Some(receiver)
    }

    fn waiting(&self, metadata: &Bytes) -> Option<Waiting> {
        let kib = u32::try_from(metadata.len().div_ceil(1 << 10)).ok().filter(|kib| *kib > 0)?;
        let room = Arc::clone(&self.waiting_room).try_acquire_many_owned(kib).ok()?;
        Some(Waiting { bytes: metadata.clone(), _room: Arc::new(room) })
    }

    /// Removes a table, which closes its update channel.
    pub fn remove(&self, id: &TableId) {
        self.tables().remove(id);
        self.changed.notify_one();
    }

    /// Modifies a table's entry, if it exists.
    pub fn with<T>(
        &self,
        id: &TableId,
        change: impl FnOnce(&mut RegisteredTable) -> T,
    ) -> Option<T> {
        self.tables().get_mut(id).map(change)
    }

    /// Like [`Registry::with`], but only if the entry belongs to this channel, and not to a newer table of the same
    /// name.
    pub(crate) fn with_own<T>(
        &self,
        id: &TableId,
        news: &watch::Receiver<Option<News>>,
        change: impl FnOnce(&mut RegisteredTable) -> T,
    ) -> Option<T> {
        let mut tables = self.tables();
        let own = tables.get_mut(id).filter(|it| it.news.subscribe().same_channel(news));
        own.map(change)
    }

    /// Allocates the generation of a newly loaded state.
    pub(crate) fn next_generation(&self) -> Generation {
        self.generations.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Notifies the indexer that states or footers have changed.
    pub(crate) fn tell_changed(&self) {
        self.changed.notify_one();
    }

    /// Waits until states or footers have changed.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Notifies the warmer that a new index has been published, or that warming progress was reset.
    pub(crate) fn tell_indexed(&self) {
        self.indexed.notify_one();
    }

    /// Waits for [`Registry::tell_indexed`].
    pub async fn indexed(&self) {
        self.indexed.notified().await;
    }

    /// The memory that all states take.
    pub fn memory_bytes(&self) -> u64 {
        self.tables().values().map(|it| it.memory_bytes).sum()
    }
}

impl RegisteredTable {
    fn new(news: watch::Sender<Option<News>>) -> RegisteredTable {
        RegisteredTable {
            news,
            state: None,
            generation: 0,
            indexed: 0,
            is_read: false,
            trouble: None,
            memory_bytes: 0,
            read_at: None,
            warmth: Warmth::default(),
            vector_indexes: Vec::new(),
            job_faults: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> TableId {
        let name = TableName::from_dotted(name).expect("a full name");
        TableId { catalog: "lake".into(), name }
    }

    #[test]
    fn only_the_latest_update_is_pending_and_its_memory_is_bounded() {
        let registry = Registry::default();
        let large = Bytes::from(vec![0; (WAITING_KIB_MAX << 10) / 2 + 1]);
        let news = registry.put_news(&id("a.b"), "one", &large).expect("it is new");
        assert!(registry.put_news(&id("a.b"), "two", &Bytes::from_static(b"{}")).is_none());
        let latest = news.borrow().clone().expect("there are news");
        assert_eq!((&*latest.location, latest.metadata.expect("it fits").bytes.len()), ("two", 2));
        let held = registry.put_news(&id("a.c"), "one", &large).expect("the first has left");
        let without = registry.put_news(&id("a.d"), "one", &large).expect("it is new");
        assert!(held.borrow().as_ref().is_some_and(|news| news.metadata.is_some()));
        assert!(without.borrow().as_ref().is_some_and(|news| news.metadata.is_none()));
        registry.remove(&id("a.d"));
        assert!(without.has_changed().is_err(), "whoever reads it hears that it is over");
    }

    #[test]
    fn a_recreated_table_gets_a_new_channel() {
        let registry = Registry::default();
        let old = registry.put_news(&id("a.b"), "one", &Bytes::new()).expect("it is new");
        assert!(registry.with_own(&id("a.b"), &old, |_| ()).is_some());
        registry.remove(&id("a.b"));
        let new = registry.put_news(&id("a.b"), "one", &Bytes::new()).expect("it is new");
        assert!(registry.with_own(&id("a.b"), &old, |_| ()).is_none());
        assert!(registry.with_own(&id("a.b"), &new, |_| ()).is_some());
        assert!(registry.next_generation() < registry.next_generation());
    }
}
