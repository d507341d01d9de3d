//! Builds the file index from the table states in the registry, and publishes it to the shards
//! together with the files that no snapshot lists any more. Each index is built while the previous
//! one is still in use.
//!
//! Incomplete information removes nothing: a file that a state lists stays declared immutable until
//! a complete state no longer lists it, or the table is dropped or replaced.

mod build;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nilas_base::HashMap;
use nilas_cache::object::freshness::{TableRoots, Vouchers};
use nilas_cache::port::table_index::{Announcement, TableIndexPort};
use nilas_cache::shares::Shares;
use nilas_catalog_client::Locations;
use nilas_iceberg::mapper::{FooterCache, Mapper, MapperBuilder, PathHash};
use nilas_iceberg::state::TableState;
use nilas_shards::processor_time;
use tokio::time::Instant;

use super::read::blocking;
use super::registry::{Generation, Registry, TableId, Warmth};
use crate::catalog::Catalogs;
use build::{Invalidations, build, is_replaced};

/// Changes are batched for at least `GATHER` before a build, and for `REST_FACTOR` times the CPU time of the last
/// build. A large index that changes constantly thus uses a fifth of a CPU. Time spent waiting for a CPU does not
/// count, because a busy node would then learn of commits later the busier it is.
const GATHER: Duration = Duration::from_millis(20);
const REST_FACTOR: u32 = 4;
/// Building an index visits all tables. So while many of them change, the next one waits [`GATHER`] for each table
/// of the last batch, up to this many.
const GATHERS_MAX: usize = 16;
/// The CPU time assumed if the kernel does not report it.
const SPENT_UNKNOWN: Duration = Duration::from_millis(100);
/// The states of one table that the index covers at once: a complete one and later partial ones. Beyond this limit, the
/// second oldest is no longer compared with new states.
const STATES_MAX: usize = 8;

/// The states of one table that the index covers.
#[derive(Default)]
struct IndexedStates {
    generation: Generation,
    /// The last complete state, if there was one, followed by partial states.
    states: Vec<Arc<TableState>>,
}

/// A table whose state differs from the indexed one.
struct TableUpdate {
    id: TableId,
    generation: Generation,
    state: Option<Arc<TableState>>,
    indexed: Vec<Arc<TableState>>,
}

/// A new index, the changes that it includes, what the cache must invalidate, and the CPU time of the build.
struct Built {
    mapper: Mapper,
    updates: Vec<TableUpdate>,
    invalidations: Invalidations,
    spent: Duration,
}

/// Builds file indexes and publishes them to the shards.
pub(super) struct Indexer {
    pub(super) registry: Registry,
    pub(super) places: Locations,
    pub(super) catalogs: Catalogs,
    pub(super) authority: TableIndexPort,
    pub(super) footers: Arc<Mutex<FooterCache>>,
    pub(super) latest: Latest,
    pub(super) shares: Shares,
}

/// A shared handle to the latest file index.
#[derive(Clone)]
pub(crate) struct Latest(Arc<Mutex<Arc<Mapper>>>);

impl Latest {
    /// Starts with an empty index.
    pub(crate) fn new(hash: &Arc<PathHash>, footers: &mut FooterCache) -> Latest {
        let mapper = MapperBuilder::new(Arc::clone(hash)).build(footers);
        Latest(Arc::new(Mutex::new(Arc::new(mapper))))
    }

    /// Returns the current index.
    pub(crate) fn get(&self) -> Arc<Mapper> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn set(&self, mapper: Arc<Mapper>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = mapper;
    }
}

/// The result of `work`, and the CPU time that it took.
fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let (before, result) = (processor_time(), work());
    (result, before.and_then(|before| Ok(processor_time()? - before)).unwrap_or(SPENT_UNKNOWN))
}

impl Indexer {
    /// Builds an index after every batch of changes, until the node stops.
    pub(super) async fn run(self) {
        let mut indexed: BTreeMap<TableId, IndexedStates> = BTreeMap::new();
        let mut was_whole = false;
        let mut rest = Duration::ZERO;
        let mut batch_ends = Instant::now();
        let mut published = Vouchers::default();
        loop {
            tokio::select! {
                () = self.registry.changed() => {}
                () = self.catalogs.may_be_complete() => {}
            }
            tokio::time::sleep_until(batch_ends.max(Instant::now() + rest.max(GATHER))).await;
            let (updates, scanning) = timed(|| self.updates(&indexed));
            batch_ends = Instant::now() + GATHER * updates.len().min(GATHERS_MAX) as u32;
            let Built { mapper, updates, invalidations, spent } = self.build(updates).await;
            note(&mut indexed, &updates);
            let ((roots, is_whole), reaching) = timed(|| self.coverage(&updates));
            rest = (scanning + spent + reaching) * REST_FACTOR;
            let roots = Arc::new(roots);
            let must_sweep = is_whole && !was_whole;
            was_whole |= is_whole;
            let mapper = Arc::new(mapper);
            self.latest.set(Arc::clone(&mapper));
            let vouchers = Vouchers { files: Some(mapper), roots, is_whole };
            let before = std::mem::replace(&mut published, vouchers.clone());
            let Invalidations { gone, replaced, cooled } = invalidations;
            let announcement = Announcement { vouchers, gone, replaced, must_sweep };
            if !self.authority.announce(announcement).await {
                return;
            }
            // No shard holds the old index any more, so it is freed here and not on a shard's thread.
            drop(before);
            rest += timed(|| self.update_shares()).1 * REST_FACTOR;
            for id in cooled {
                self.registry.with(&id, |table| table.warmth = Warmth::default());
            }
            for TableUpdate { id, generation, state, .. } in updates {
                // A table that could not be read keeps its files.
                if state.is_some() || generation == Generation::MAX {
                    self.catalogs.note_indexed(&id, state.as_ref().map(|it| &**it.metadata()));
                }
                self.registry.with(&id, |table| table.indexed = generation);
            }
            self.registry.tell_indexed();
        }
    }

    /// Passes the tables' folders to the cache shares.
    fn update_shares(&self) {
        let catalogs = self.catalogs.snapshots();
        let tables = self.registry.tables();
        let is_tried = |id: TableId| {
            tables.get(&id).is_some_and(|it| it.state.is_some() || it.trouble.is_some())
        };
        let has_all = catalogs.iter().all(|catalog| {
            let names = catalog.tables.keys().cloned();
            let mut ids = names.map(|name| TableId { catalog: Arc::clone(&catalog.name), name });
            catalog.is_listed() && ids.all(is_tried)
        });
        drop(tables);
        let located = self.registry.states().into_iter().map(|(id, state)| {
            let folders = state.metadata().folders().filter_map(|it| self.places.folder(it));
            (id.to_string(), folders.map(|(bucket, path)| format!("{bucket}/{path}")).collect())
        });
        self.shares.set_tables(located.collect(), has_all);
    }

    /// Returns the tables whose states differ from the indexed ones, and the tables that were removed.
    fn updates(&self, indexed: &BTreeMap<TableId, IndexedStates>) -> Vec<TableUpdate> {
        let tables = self.registry.tables();
        let of =
            |id: &TableId| indexed.get(id).map_or_else(Vec::new, |indexed| indexed.states.clone());
        let changed = tables.iter().filter(|(id, table)| {
            table.generation != indexed.get(id).map_or(0, |indexed| indexed.generation)
        });
        let mut updates: Vec<TableUpdate> = changed
            .map(|(id, table)| {
                let (generation, state) = (table.generation, table.state.clone());
                TableUpdate { id: id.clone(), generation, state, indexed: of(id) }
            })
            .collect();
        let removed = indexed.keys().filter(|id| !tables.contains_key(id));
        updates.extend(removed.map(|id| {
            let (generation, state) = (Generation::MAX, None);
            TableUpdate { id: id.clone(), generation, state, indexed: of(id) }
        }));
        updates
    }

    async fn build(&self, updates: Vec<TableUpdate>) -> Built {
        let (old, places) = (self.latest.get(), self.places.clone());
        let footers = Arc::clone(&self.footers);
        blocking(move || {
            let ((mapper, invalidations), spent) = timed(|| {
                let mut footers = footers.lock().unwrap_or_else(PoisonError::into_inner);
                footers.note_uses(&old);
                match updates.is_empty() {
                    true => (old.with_footers(&mut footers), Invalidations::default()),
                    false => build(&old, &updates, &places, &mut footers),
                }
            });
            Built { mapper, updates, invalidations, spent }
        })
        .await
    }

    /// Returns what the index covers once these changes are published: the folders of the completely known tables, and
    /// whether those are all tables of all catalogs.
    fn coverage(&self, updates: &[TableUpdate]) -> (TableRoots, bool) {
        let published: HashMap<&TableId, Generation> =
            updates.iter().map(|update| (&update.id, update.generation)).collect();
        let catalogs = self.catalogs.snapshots();
        let tables = self.registry.tables();
        let whole = tables.iter().filter_map(|(id, table)| {
            let indexed = published.get(id).copied().unwrap_or(table.indexed);
            let state = table.state.as_ref().filter(|state| state.is_complete())?;
            (indexed == table.generation).then_some((id, state))
        });
        let whole: HashMap<&TableId, &Arc<TableState>> = whole.collect();
        let folders = whole.values().flat_map(|state| state.metadata().folders());
        let roots = TableRoots::new(folders.filter_map(|folder| self.places.folder(folder)));
        let is_whole = catalogs.iter().all(|catalog| {
            let names = catalog.tables.keys().cloned();
            let mut ids = names.map(|name| TableId { catalog: Arc::clone(&catalog.name), name });
            catalog.is_listed() && ids.all(|id| whole.contains_key(&id))
        });
        (roots, is_whole)
    }
}

/// Records which states the new index covers.
fn note(indexed: &mut BTreeMap<TableId, IndexedStates>, updates: &[TableUpdate]) {
    for TableUpdate { id, generation, state, .. } in updates {
        if *generation == Generation::MAX {
            indexed.remove(id);
            continue;
        }
        let indexed = indexed.entry(id.clone()).or_default();
        indexed.generation = *generation;
        let Some(state) = state else { continue };
        if state.is_complete() || is_replaced(&indexed.states, state) {
            indexed.states.clear();
        } else if indexed.states.len() >= STATES_MAX {
            indexed.states.remove(1);
        }
        indexed.states.push(Arc::clone(state));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use nilas_iceberg::mapper::SECRET_BYTES;

    use super::*;
    use crate::Tables;

    #[tokio::test]
    async fn the_indexer_frees_the_previous_index_after_the_shards_release_it() {
        let (authority, mut shards) = TableIndexPort::pair();
        let tables = Tables::none();
        let hash = Arc::new(PathHash::new(&[0; SECRET_BYTES]));
        let mut footers = FooterCache::new(Arc::clone(&hash), 0);
        let latest = Latest::new(&hash, &mut footers);
        let indexer = Indexer {
            registry: tables.shelf().clone(),
            places: Locations { buckets: Vec::new(), directory: None },
            catalogs: Catalogs::default(),
            authority,
            footers: Arc::new(Mutex::new(footers)),
            latest,
            shares: Shares::default(),
        };
        let registry = indexer.registry.clone();
        let indexing = tokio::spawn(indexer.run());
        let mut held: Option<Vouchers> = None;
        let mut before: Weak<Mapper> = Weak::new();
        for number in 0..3 {
            registry.tell_changed();
            let (announcement, heard) = shards.next().await.expect("it runs");
            // Replace the previous index, as a shard does.
            let let_go = held.replace(announcement.vouchers).is_some();
            assert_eq!(before.upgrade().is_some(), let_go, "{number}: freed by a shard");
            let files = held.as_ref().and_then(|it| it.files.as_ref()).expect("an index");
            before = Arc::downgrade(files);
            heard.send(()).expect("it waits");
        }
        indexing.abort();
    }
}
