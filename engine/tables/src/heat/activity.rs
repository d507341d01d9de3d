//! Tells the catalog watchers which tables clients read, and in whose folders they read files that no
//! table lists. Such a file usually belongs to a commit that the node has not seen yet.

use std::sync::{Arc, Weak};
use std::time::Duration;

use nilas_base::{HashMap, HashSet, Monotonic, UnixMillis};
use nilas_cache::object::identity::ObjectName;
use nilas_catalog_client::Locations;
use nilas_iceberg::mapper::Mapper;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::catalog::{Catalogs, TableUse};
use crate::registry::{Registry, TableId};

/// The unlisted files that are remembered, so that an orphan is reported once however often it is read.
const REPORTED_FILES_MAX: usize = 16 << 10;
/// The folders are collected at most once in this time for each table, which takes a few percent of it.
const REST_PER_TABLE: Duration = Duration::from_micros(100);

#[derive(Default)]
struct Pending {
    reads: f64,
    has_unlisted: bool,
}

/// Collects the use of tables from a batch of read samples.
pub(super) struct Activity {
    pub(super) catalogs: Catalogs,
    registry: Registry,
    places: Locations,
    /// The table of each folder, by bucket.
    folders: HashMap<Box<str>, HashMap<Box<str>, TableId>>,
    /// The index that was current when the folders were collected, and when they may be collected again.
    collected_for: Weak<Mapper>,
    collect_at: Monotonic,
    reported: HashSet<u64>,
    pending: HashMap<TableId, Pending>,
}

impl Activity {
    pub(super) fn new(registry: Registry, places: Locations) -> Activity {
        Activity {
            catalogs: Catalogs::default(),
            registry,
            places,
            folders: HashMap::default(),
            collected_for: Weak::new(),
            collect_at: Monotonic(0),
            reported: HashSet::default(),
            pending: HashMap::default(),
        }
    }

    /// Counts requests for a table's rows.
    pub(super) fn note_rows(&mut self, id: &TableId, reads: f64) {
        self.pending.entry(id.clone()).or_default().reads += reads;
    }

    /// Examines any other read: of metadata, of a footer, or of an object that the index lacks.
    pub(super) fn note_other(&mut self, index: &Arc<Mapper>, name: &ObjectName, now: Monotonic) {
        if self.collected_for.as_ptr() != Arc::as_ptr(index) && self.collect_at <= now {
            self.collected_for = Arc::downgrade(index);
            self.collect_folders(now);
        }
        let Some(folders) = self.folders.get(&*name.bucket) else { return };
        let mut ends = name.key.rmatch_indices('/').map(|(at, _)| at + 1).chain([0]);
        let Some(id) = ends.find_map(|end| folders.get(&name.key[..end])) else { return };
        let (bucket, key) = (name.bucket.as_bytes(), name.key.as_bytes());
        if index.file(bucket, key).is_some() {
            return;
        }
        if self.reported.len() >= REPORTED_FILES_MAX {
            self.reported.clear();
        }
        if self.reported.insert(xxh3_64_with_seed(key, xxh3_64(bucket))) {
            self.pending.entry(id.clone()).or_default().has_unlisted = true;
        }
    }

    fn collect_folders(&mut self, now: Monotonic) {
        let states = self.registry.states();
        self.collect_at = now.after(REST_PER_TABLE * states.len() as u32);
        self.folders.clear();
        for (id, state) in &states {
            for (bucket, folder) in
                state.metadata().folders().filter_map(|it| self.places.folder(it))
            {
                self.folders.entry(bucket).or_default().insert(folder, id.clone());
            }
        }
    }

    /// Sends what has been noted to the watchers, without waiting.
    pub(super) fn report(&mut self, wall: UnixMillis) {
        let mut by_catalog: HashMap<Arc<str>, Vec<TableUse>> = HashMap::default();
        for (id, Pending { reads, has_unlisted }) in self.pending.drain() {
            let known = self.registry.with(&id, |table| {
                let updated_ms = table.state.as_ref()?.metadata().last_updated_ms;
                Some((updated_ms, table.is_read && table.indexed == table.generation))
            });
            let Some((updated_ms, is_indexed)) = known.flatten() else { continue };
            by_catalog.entry(id.catalog).or_default().push(TableUse {
                table: id.name,
                reads,
                // The index also lacks the files of a commit that the node has seen and is still reading.
                has_unlisted: has_unlisted && is_indexed,
                // A date in the far future must not make a table count as written until then.
                metadata_age: Duration::from_millis(wall.0.abs_diff(updated_ms.max(0) as u64)),
            });
        }
        for (catalog, uses) in by_catalog {
            self.catalogs.note_uses(&catalog, uses);
        }
    }
}
