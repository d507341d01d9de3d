//! The files of a snapshot, and their names in cache keys. A listing is cached, so that a warm search of write-once
//! files does no work for each file. It is used only while the node has the same versions of the other files.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use iceberg::spec::Snapshot;
use nilas_base::HashMap;
use nilas_iceberg::naming::has_write_once_name;

use crate::error::{ErrorKind, Result};
use crate::lakehouse::{CHECKS_IN_FLIGHT_MAX, FileVersion, Table, digest};
use crate::scan::{FileTask, LiveFile, plan_files};

/// An estimate for a manifest entry, which a cached listing keeps in memory.
const ENTRY_BYTES: usize = 1024;

/// Identifies a data file in cache keys.
#[derive(Clone, Copy)]
pub(crate) struct FileKey {
    /// All of its rows.
    pub content: [u8; 32],
    /// Its rows without the deleted ones.
    pub live: [u8; 32],
}

#[derive(Default)]
pub(super) struct Listing {
    /// Identifies the snapshot and the versions of its files.
    pub key: [u8; 32],
    pub tasks: Vec<FileTask>,
    /// One for each task.
    pub keys: Vec<FileKey>,
    pub rows: u64,
    /// Of the manifest list, the manifests, and the data and delete files. Each comes after the file that names it.
    locations: Vec<String>,
    /// The locations that are not write-once, in the same order.
    mutable: Vec<String>,
    /// One for each of `mutable`.
    versions: Vec<FileVersion>,
}

impl Listing {
    /// Fails unless the caller may read all the files.
    pub(super) async fn open(table: &Table, snapshot: &Snapshot) -> Result<Arc<Listing>> {
        table.permit(snapshot.manifest_list())?;
        let key = snapshot_key(snapshot);
        let mut listing = table.cached(key, Listing::load(table, snapshot)).await?;
        if !listing.is_current(table).await? {
            table.forget_cached::<Listing>(key).await;
            // Past the cache, where this could join the load of a query that has seen other versions.
            listing = Arc::new(Listing::load(table, snapshot).boxed().await?.0);
        }
        table.authorise_all(listing.key, &listing.locations).await?;
        Ok(listing)
    }

    /// Stops at the first difference, because the files that an earlier manifest has named may be gone.
    async fn is_current(&self, table: &Table) -> Result<bool> {
        let mut current = table.versions(&self.mutable);
        for version in &self.versions {
            if current.try_next().await? != Some(*version) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Also returns the heap size.
    async fn load(table: &Table, snapshot: &Snapshot) -> Result<(Listing, usize)> {
        let manifests = table.manifest_list(snapshot).await?;
        let tasks = plan_files(table, snapshot, &[]).await?;
        revalidate(table, &tasks).boxed().await?;
        let mut locations = vec![snapshot.manifest_list().to_owned()];
        locations.extend(manifests.entries().iter().map(|file| file.manifest_path.clone()));
        locations.extend(file_locations(&tasks).into_iter().map(str::to_owned));
        let mutable: Vec<String> =
            locations.iter().filter(|location| !has_write_once_name(location)).cloned().collect();
        let versions: Vec<FileVersion> = table.versions(&mutable).try_collect().await?;
        let keys = file_keys(&tasks, &mutable.iter().map(String::as_str).zip(&versions).collect());
        let (mut rows, mut references) = (0, 0);
        for task in &tasks {
            let (location, count) = (task.data.entry.file_path(), task.data.entry.record_count());
            if count >= u32::MAX.into() {
                let message = format!("{location} has too many rows to be searched; split it");
                return Err(ErrorKind::Unsupported.error(message));
            }
            rows += count;
            references += task.deletes.len();
        }
        let key = digest((snapshot_key(snapshot), &versions));
        let bytes = locations.len() * ENTRY_BYTES + references * size_of::<LiveFile>();
        Ok((Listing { key, tasks, keys, rows, locations, mutable, versions }, bytes))
    }
}

/// Precedes the lookup of the versions, which could otherwise be those of earlier files.
async fn revalidate(table: &Table, tasks: &[FileTask]) -> Result<()> {
    let files = tasks.iter().flat_map(|task| task.deletes.iter().chain([&task.data]));
    let distinct: HashMap<&str, &LiveFile> = files.map(|it| (it.entry.file_path(), it)).collect();
    let files: Vec<&LiveFile> = distinct.into_values().collect();
    let revalidate = |index: usize| table.revalidate(&files[index].entry);
    let checks = stream::iter(0..files.len()).map(revalidate);
    checks.buffer_unordered(CHECKS_IN_FLIGHT_MAX).try_collect().await
}

fn snapshot_key(snapshot: &Snapshot) -> (i64, i64, &str) {
    (snapshot.snapshot_id(), snapshot.timestamp_ms(), snapshot.manifest_list())
}

/// Of the data files and their delete files.
fn file_locations(tasks: &[FileTask]) -> BTreeSet<&str> {
    let files = tasks.iter().flat_map(|task| task.deletes.iter().chain([&task.data]));
    files.map(|file| file.entry.file_path()).collect()
}

/// `versions` has those of the files that are not write-once.
fn file_keys(tasks: &[FileTask], versions: &HashMap<&str, &FileVersion>) -> Vec<FileKey> {
    let identity = |file: &LiveFile| {
        // The snapshot that added a file tells it from an earlier file of the same path.
        let (added_by, file) = (file.entry.snapshot_id(), file.entry.data_file());
        let extent = (file.file_size_in_bytes(), file.record_count(), file.content_offset());
        digest((file.file_path(), versions.get(file.file_path()), added_by, extent))
    };
    let key = |task: &FileTask| {
        let content = identity(&task.data);
        let live = digest((content, task.deletes.iter().map(identity).collect::<Vec<_>>()));
        FileKey { content, live }
    };
    tasks.iter().map(key).collect()
}
