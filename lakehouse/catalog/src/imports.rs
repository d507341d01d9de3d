//! Finds out whether a table's folders hold files of another table, as after `add_files` or Spark's `snapshot`.
//! The result comes from the snapshots of all other tables, including the dropped ones that can come back. Nothing is
//! stored: a process only remembers what it has read, and then reads what is new.
//!
//! An unreadable manifest could name any file that existed when it was written. So a damaged table counts as a user of
//! every table that was created before its newest snapshot, until it is repaired or dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use nilas_iceberg::manifest::{Manifest, ManifestList};
use tokio::sync::Mutex;

use crate::error::{Kind, Result};
use crate::location::Location;
use crate::other_users::OtherUser;
use crate::state::{DropStatus, Entry};
use crate::storage::Storage;
use crate::{Catalog, purge};

const READS_IN_FLIGHT_MAX: usize = 8;
/// A table looks damaged if its snapshots expire while they are read, so damage counts only in the last round.
const ROUNDS_MAX: usize = 4;

/// Folders outside a table's own, as `bucket/prefix/`.
type Folders = BTreeSet<String>;

/// By the table's own folders.
#[derive(Default)]
pub(crate) struct Imports(Mutex<BTreeMap<Folders, Scan>>);

/// The foreign folders of one table. Files are keyed by the hash of their location.
#[derive(Default)]
struct Scan {
    /// Of the table's metadata.
    digest: String,
    /// One of the files that could not be read.
    unreadable: Option<String>,
    /// Unknown if the metadata file is unreadable.
    newest_snapshot_ms: Option<i64>,
    all: BTreeSet<Arc<Folders>>,
    lists: BTreeMap<u64, Vec<Arc<Folders>>>,
    /// Only those of the lists that were read last, from which later lists inherit.
    manifests: BTreeMap<u64, Arc<Folders>>,
}

struct Candidate {
    name: String,
    table: Entry,
    is_dropped: bool,
}

impl Catalog {
    /// `created_ms` is the earliest time at which `owner` can have been created.
    pub(crate) async fn find_importer(
        &self,
        owner: &Entry,
        created_ms: i64,
    ) -> Result<Option<OtherUser>> {
        let (wanted, mut scans) = (own_folders(owner), self.imports.0.lock().await);
        let is_wanted = |folder: &String| wanted.iter().any(|it| folder.starts_with(it.as_str()));
        let mut damaged = None;
        // The first round can take long. The second sees what was committed or expired meanwhile.
        for round in 0..ROUNDS_MAX {
            damaged = None;
            let tables = self.possible_importers().await?;
            let keys: BTreeSet<Folders> = tables.iter().map(|it| own_folders(&it.table)).collect();
            scans.retain(|key, _| keys.contains(key));
            for Candidate { name, table, is_dropped } in tables {
                if table.location == owner.location {
                    continue;
                }
                let scan = scans.entry(own_folders(&table)).or_default();
                // Some engines delete a table's files themselves after they have dropped it.
                let is_gone = is_dropped && scan.newest_snapshot_ms.is_none();
                if scan.digest != table.digest || (scan.unreadable.is_some() && !is_gone) {
                    *scan = Box::pin(self.scan(&table, scan)).await.map_err(|error| {
                        error.kind.error(format!("{name} cannot be read: {}", error.message))
                    })?;
                }
                if scan.all.iter().any(|folders| folders.iter().any(is_wanted)) {
                    return Ok(Some(OtherUser::Importer(name)));
                }
                if let Some(file) = &scan.unreadable
                    && !is_dropped
                    && scan.newest_snapshot_ms.is_none_or(|it| it >= created_ms)
                {
                    damaged = Some(OtherUser::Damaged { table: name, file: file.clone() });
                }
            }
            if round > 0 && damaged.is_none() {
                break;
            }
        }
        Ok(damaged)
    }

    async fn possible_importers(&self) -> Result<Vec<Candidate>> {
        let (state, mut tables) = (self.state.current().await?, Vec::new());
        for (name, table) in state.tables() {
            let name = format!("the table {name}");
            tables.push(Candidate { name, table: table.clone(), is_dropped: false });
        }
        for record in state.dropped(&self.storage.root) {
            if record.status != DropStatus::Purging {
                let name = format!("the dropped table {}", record.table_name());
                tables.push(Candidate { name, table: record.entry.clone(), is_dropped: true });
            }
        }
        Ok(tables)
    }

    async fn scan(&self, table: &Entry, last: &Scan) -> Result<Scan> {
        let mut scan = Scan { digest: table.digest.clone(), ..Scan::default() };
        match self.files.of(table).await {
            Ok(file) => {
                scan.newest_snapshot_ms = file.metadata.newest_snapshot_ms();
                let named = file.metadata.named_files();
                scan.add_lists(&self.storage, table, named.manifest_lists, last).await?;
                scan.add_manifests(&self.storage, table, named.manifests, last).await?;
            }
            Err(error) if error.kind == Kind::DamagedTable => {
                scan.unreadable = Some(table.metadata.to_string());
            }
            Err(error) => return Err(error),
        }
        if scan.unreadable.is_some() {
            scan.all.extend(last.all.iter().cloned());
        }
        if scan.manifests.is_empty() {
            scan.manifests.clone_from(&last.manifests);
        }
        Ok(scan)
    }
}

impl Scan {
    async fn add_lists(
        &mut self,
        storage: &Storage,
        table: &Entry,
        lists: BTreeSet<String>,
        last: &Scan,
    ) -> Result<()> {
        self.all.insert(foreign_folders(table, &lists));
        let mut unread = Vec::new();
        for list in lists {
            if let Some(found) = last.lists.get(&hash(&list)) {
                self.all.extend(found.iter().cloned());
                self.lists.insert(hash(&list), found.clone());
            } else {
                unread.push(list);
            }
        }
        for files in unread.chunks(READS_IN_FLIGHT_MAX) {
            for (file, bytes) in read_all(storage, table, files).await? {
                let Ok(list) = ManifestList::parse(&file, &bytes) else {
                    self.unreadable = Some(file);
                    continue;
                };
                let manifests = list.manifests.iter().map(|it| it.path.to_string()).collect();
                if let Some(found) = self.add_manifests(storage, table, manifests, last).await? {
                    self.lists.insert(hash(&file), found);
                }
            }
        }
        Ok(())
    }

    /// Returns their foreign folders, unless one of them is damaged.
    async fn add_manifests(
        &mut self,
        storage: &Storage,
        table: &Entry,
        manifests: BTreeSet<String>,
        last: &Scan,
    ) -> Result<Option<Vec<Arc<Folders>>>> {
        let mut unread = Vec::new();
        for file in &manifests {
            if let Some(found) = last.manifests.get(&hash(file)) {
                self.manifests.insert(hash(file), Arc::clone(found));
            } else if !self.manifests.contains_key(&hash(file)) {
                unread.push(file.clone());
            }
        }
        self.all.insert(foreign_folders(table, &unread));
        for files in unread.chunks(READS_IN_FLIGHT_MAX) {
            for (file, bytes) in read_all(storage, table, files).await? {
                if let Ok(manifest) = Manifest::parse(&file.as_str().into(), &bytes) {
                    let paths = manifest.live_files().map(|(_, it)| it.path.to_string());
                    self.manifests.insert(hash(&file), foreign_folders(table, paths));
                } else {
                    self.unreadable = Some(file);
                }
            }
        }
        let known = Vec::from_iter(manifests.iter().filter_map(|it| self.manifests.get(&hash(it))));
        let is_complete = known.len() == manifests.len();
        let found = Vec::from_iter(known.iter().copied().filter(|it| !it.is_empty()).cloned());
        self.all.extend(found.iter().cloned());
        Ok(is_complete.then_some(found))
    }
}

async fn read_all(
    storage: &Storage,
    table: &Entry,
    files: &[String],
) -> Result<Vec<(String, Bytes)>> {
    let reads = Vec::from_iter(files.iter().map(|it| purge::read(storage, table, it.clone())));
    try_join_all(reads).await
}

fn own_folders(table: &Entry) -> Folders {
    table.folders().map(|it: &Location| format!("{}/{}", it.bucket(), it.prefix())).collect()
}

fn foreign_folders(table: &Entry, files: impl IntoIterator<Item: AsRef<str>>) -> Arc<Folders> {
    let own = own_folders(table);
    let folders = files.into_iter().map(|file| folder_of(file.as_ref()));
    Arc::new(folders.filter(|it| !own.iter().any(|own| it.starts_with(own.as_str()))).collect())
}

/// The scheme plays no part, and Hadoop and some origins ignore empty segments.
fn folder_of(file: &str) -> String {
    let path = file.split_once("://").map_or(file, |(_, path)| path);
    path.split_inclusive('/').filter(|it| it.ends_with('/') && *it != "/").collect()
}

fn hash(file: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    file.hash(&mut hasher);
    hasher.finish()
}
