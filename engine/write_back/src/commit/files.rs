//! Finds the files that a commit adds to a table. Earlier commits have passed the barrier themselves, so only new
//! snapshots and their new manifests are read. Only files that can be dirty are kept, each as a hash.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::join;
use futures_util::{StreamExt as _, stream};
use nilas_ec::StreamId;
use nilas_ec::partition::Name;
use nilas_iceberg::fault::Fault;
use nilas_iceberg::location::{Location, Scheme};
use nilas_iceberg::manifest::{Manifest, ManifestFile, ManifestList};
use nilas_iceberg::metadata::{Snapshot, TableMetadata};
use nilas_iceberg::naming::is_table_metadata;
use nilas_net::percent::{self, Plus};

use super::read::{self, Content};
use super::{Commit, file_hash, marker};
use crate::service::Service;

/// The files of one commit, which take 8 bytes each.
const FILES_MAX: usize = 1 << 20;
/// The new snapshots of one metadata file that are read.
const SNAPSHOTS_MAX: usize = 64;
const LISTS_AT_ONCE: usize = 4;
const MANIFESTS_AT_ONCE: usize = 16;
/// The manifests of a short list are all read if they have no more bytes than this. That takes no further round trip.
const SHORT_LIST_BYTES_MAX: u64 = 1 << 20;

/// What has been found so far.
pub(super) struct Files<'a> {
    service: &'a Rc<Service>,
    hashes: RefCell<BTreeMap<StreamId, Vec<u64>>>,
    count: Cell<usize>,
    /// Whether it may add others: a file could not be read, or a limit has ended the search.
    is_partial: Cell<bool>,
}

impl<'a> Files<'a> {
    pub(super) fn new(service: &'a Rc<Service>) -> Files<'a> {
        Files {
            service,
            hashes: RefCell::default(),
            count: Cell::new(0),
            is_partial: Cell::new(false),
        }
    }

    pub(super) fn is_partial(&self) -> bool {
        self.is_partial.get()
    }

    pub(super) fn set_partial(&self) {
        self.is_partial.set(true);
    }

    pub(super) fn take_hashes(&self, partition: StreamId) -> Vec<u64> {
        self.hashes.borrow_mut().remove(&partition).unwrap_or_default()
    }

    /// Adds the files that Delta actions name outside their table's folder.
    pub(super) fn add_delta_actions(&self, content: Content) {
        match content.and_then(|actions| marker::outside_paths(&actions)) {
            Some(paths) => paths.iter().for_each(|path| self.add_file(path)),
            None => self.set_partial(),
        }
    }

    /// Adds what a catalog is asked to commit.
    pub(super) async fn add_commit(&self, commit: &Commit) {
        // All history of a registered table is new to the catalog.
        if commit.is_partial || !commit.metadata_files.is_empty() {
            return self.set_partial();
        }
        commit.other_files.iter().for_each(|file| self.add_file(file));
        let lists = stream::iter(&commit.manifest_lists);
        lists.for_each_concurrent(LISTS_AT_ONCE, |(path, id)| self.add_list_at(path, *id)).await;
    }

    /// Adds what a manifest list or a metadata file names, which is about to be written to this key.
    pub(super) async fn add_commit_file(&self, key: &str, content: Content) {
        let file = key.rsplit('/').next().unwrap_or(key);
        if is_table_metadata(file) {
            if let Some(metadata) = self.parse(key, content, TableMetadata::parse) {
                self.add_metadata(&metadata).await;
            }
        } else if let Some(list) = self.parse(key, content, ManifestList::parse) {
            // Writers call it `snap-{snapshot ID}-...`.
            let snapshot_id = file.split(['-', '.']).nth(1).and_then(|id| id.parse().ok());
            self.add_list(list, snapshot_id).await;
        }
    }

    async fn add_metadata(&self, metadata: &TableMetadata) {
        if metadata.faults.count() > 0 {
            self.set_partial();
        }
        let statistics = metadata.statistics.iter().chain(&metadata.partition_statistics);
        statistics.for_each(|file| self.add_file(&file.path));
        let mut snapshots: Vec<&Snapshot> = metadata.snapshots.iter().collect();
        snapshots.sort_by_key(|it| (it.sequence_number, it.timestamp_ms));
        let Some(newest) = snapshots.pop() else { return };
        // A transaction can add several snapshots. Only the previous metadata tells which, because clocks differ.
        let others = async {
            if !snapshots.is_empty() {
                let old = self.previous_snapshots(metadata).await;
                snapshots.retain(|snapshot| !old.contains(&snapshot.id));
            }
            if snapshots.len() > SNAPSHOTS_MAX {
                self.set_partial();
            }
            let new = stream::iter(snapshots.iter().rev().take(SNAPSHOTS_MAX));
            new.for_each_concurrent(LISTS_AT_ONCE, |snapshot| self.add_snapshot(snapshot)).await;
        };
        join(self.add_snapshot(newest), others).await;
    }

    /// Empty if the previous metadata cannot be read, so that all snapshots count as new.
    async fn previous_snapshots(&self, metadata: &TableMetadata) -> BTreeSet<i64> {
        let Some(previous) = metadata.metadata_log.last().and_then(|it| name_of(&it.path)) else {
            return BTreeSet::new();
        };
        let (content, _permit) = read::fetch(self.service, &previous).await;
        let parsed = content.and_then(|it| TableMetadata::parse(&previous.key, &it).ok());
        parsed.iter().flat_map(|it| &it.snapshots).map(|snapshot| snapshot.id).collect()
    }

    async fn add_snapshot(&self, snapshot: &Snapshot) {
        match &snapshot.manifest_list {
            Some(path) => self.add_list_at(path, Some(snapshot.id)).await,
            None => self.add_list(ManifestList::inline(&snapshot.manifests), None).await,
        }
    }

    async fn add_list_at(&self, path: &str, snapshot_id: Option<i64>) {
        if let Some(list) = self.read(path, ManifestList::parse).await {
            self.add_list(list, snapshot_id).await;
        }
    }

    async fn add_list(&self, list: ManifestList, snapshot_id: Option<i64>) {
        let manifests = stream::iter(to_read(list.manifests, snapshot_id));
        let adding = manifests.for_each_concurrent(MANIFESTS_AT_ONCE, |listed| async move {
            let parse = |_: &str, bytes: &[u8]| Manifest::parse(&listed.path, bytes);
            if let Some(manifest) = self.read(&listed.path, parse).await {
                manifest.live_files().for_each(|(_, file)| self.add_file(&file.path.to_string()));
            }
        });
        adding.await;
    }

    /// Adds a file, and returns what it says.
    async fn read<T>(
        &self,
        path: &str,
        parse: impl FnOnce(&str, &[u8]) -> Result<T, Fault>,
    ) -> Option<T> {
        self.add_file(path);
        let (content, _permit) = read::fetch(self.service, &name_of(path)?).await;
        self.parse(path, content, parse)
    }

    fn parse<T>(
        &self,
        path: &str,
        content: Content,
        parse: impl FnOnce(&str, &[u8]) -> Result<T, Fault>,
    ) -> Option<T> {
        let parsed = content.and_then(|bytes| parse(path, &bytes).ok());
        if parsed.is_none() {
            self.set_partial();
        }
        parsed
    }

    fn add_file(&self, location: &str) {
        let Some(Name { bucket, key }) = name_of(location) else {
            return self.set_partial();
        };
        for key in spellings(key).iter().filter(|key| self.service.is_managed(&bucket, key)) {
            if self.count.get() == FILES_MAX {
                return self.set_partial();
            }
            self.count.update(|count| count + 1);
            let partition = self.service.local.view().layout.partition(&bucket, key);
            self.hashes.borrow_mut().entry(partition).or_default().push(file_hash(&bucket, key));
        }
    }
}

/// The object at a location; `None` if it is not in a bucket.
pub(super) fn name_of(location: &str) -> Option<Name> {
    let location = Location::parse(location).ok().filter(|it| it.scheme != Scheme::File)?;
    Some(Name::new(location.bucket, location.key))
}

/// The keys that a path may stand for. Most writers use it as it is, but some drop empty segments or decode it.
fn spellings(key: String) -> Vec<String> {
    let (mut keys, mut decoded) = (Vec::new(), Vec::new());
    if key.starts_with('/') || key.contains("//") {
        keys.push(key.split('/').filter(|it| !it.is_empty()).collect::<Vec<_>>().join("/"));
    }
    if key.contains('%') && percent::decode(key.as_bytes(), Plus::Literal, &mut decoded).is_ok() {
        keys.extend(String::from_utf8(decoded).ok());
    }
    keys.push(key);
    keys
}

/// The manifests of a list that its snapshot may have added.
fn to_read(
    mut manifests: Vec<Arc<ManifestFile>>,
    snapshot_id: Option<i64>,
) -> Vec<Arc<ManifestFile>> {
    let bytes = manifests.iter().fold(0, |sum: u64, it| sum.saturating_add(it.length));
    let is_short = manifests.len() <= MANIFESTS_AT_ONCE && bytes <= SHORT_LIST_BYTES_MAX;
    // Format 1 has no sequence numbers.
    let newest = manifests.iter().map(|it| it.sequence_number).max().filter(|it| *it > 0);
    let is_new = |it: &Arc<ManifestFile>| {
        Some(it.sequence_number) == newest
            || (it.added_snapshot_id.is_some() && it.added_snapshot_id == snapshot_id)
    };
    if !is_short && manifests.iter().any(is_new) {
        manifests.retain(|it| is_new(it) || it.added_snapshot_id.is_none());
    }
    manifests
}
