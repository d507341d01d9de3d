//! Reads a table's manifest lists and manifests without trusting cached copies that the catalog puts in doubt, and
//! revalidates files that may have been replaced while the node was stopped.

use std::sync::Arc;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_cache::port::table_index::{Retired, TableIndexPort};
use nilas_iceberg::change::{contradicts, is_numbered_metadata, rewritten_objects};
use nilas_iceberg::manifest::FilePath;
use nilas_iceberg::metadata::TableMetadata;
use nilas_iceberg::state::{Missing, TableState};
use tokio::sync::OnceCell;

use super::index::Latest;
use super::read::blocking;
use super::reader::{Piece, ReadTrouble, Reader};

/// Earlier metadata documents that are looked for in the cache after a restart: Iceberg's default length of the log.
const DOCUMENTS_MAX: usize = 100;
/// A file name with this many hexadecimal digits contains a UUID or a random snapshot ID.
const UNIQUE_NAME_DIGITS_MIN: usize = 16;

/// How the cached files of a table relate to the state that is being read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cached {
    /// They belong to the previous state, and the indexer compares the two.
    Followed,
    /// They may come from the cache device, and the state to which they belong is unknown.
    Recovered,
    /// They belong to a table or a history that the catalog has replaced.
    Outdated,
}

/// A manifest list or manifest.
pub(super) struct Fetched {
    pub(super) path: Arc<str>,
    pub(super) bytes: Result<Bytes, ReadTrouble>,
    /// Whether the files that it lists may have changed without the indexer being able to tell.
    pub(super) lists_unchecked_files: bool,
}

/// Reads through the cache, and revalidates first where necessary.
pub(super) struct Recheck {
    reader: Arc<Reader>,
    authority: TableIndexPort,
    latest: Latest,
    has_device: OnceCell<bool>,
}

impl Recheck {
    pub(super) fn new(reader: Arc<Reader>, authority: TableIndexPort, latest: Latest) -> Recheck {
        Recheck { reader, authority, latest, has_device: OnceCell::new() }
    }

    /// Classifies the cached files of a table, given its previous state.
    pub(super) async fn classify(&self, old: Option<&TableState>, new: &TableMetadata) -> Cached {
        if old.is_some_and(|old| contradicts(old.metadata(), new)) {
            return Cached::Outdated;
        }
        if old.is_some_and(TableState::is_complete)
            || !*self.has_device.get_or_init(|| self.authority.has_device()).await
        {
            return Cached::Followed;
        }
        // A cached `vN.metadata.json` shows which table was here before the restart.
        let Some(before) = self.cached_document(new).await else { return Cached::Recovered };
        match before {
            Some(before) if !contradicts(&before, new) => {
                self.revalidate(rewritten_objects(&before, new)).await;
                Cached::Recovered
            }
            _ => Cached::Outdated,
        }
    }

    /// The latest numbered document of a table that is in the cache, parsed if it can be.
    async fn cached_document(&self, metadata: &TableMetadata) -> Option<Option<TableMetadata>> {
        let log = metadata.metadata_log.iter().rev().take(DOCUMENTS_MAX).map(|entry| &entry.path);
        for path in std::iter::once(&metadata.path).chain(log) {
            if is_numbered_metadata(path) && self.is_cached(path).await {
                let (path, bytes) = (Arc::clone(path), self.read(path).await.ok()?);
                return Some(blocking(move || TableMetadata::parse(&path, &bytes).ok()).await);
            }
        }
        None
    }

    /// Reads a metadata document that the catalog has just named.
    pub(super) async fn document(&self, path: &str) -> Result<Bytes, ReadTrouble> {
        if self.is_indexed(path) || is_numbered_metadata(path) {
            self.revalidate([path]).await;
        }
        self.read(path).await
    }

    /// Reads a manifest list or manifest that a state lacks.
    pub(super) async fn fetch(&self, missing: Missing, cached: Cached) -> Fetched {
        let Missing { path, length, .. } = missing;
        let is_recovered = cached == Cached::Recovered;
        // If the index lists what this state lacks, the cached copy was confirmed for another table.
        let is_suspect = cached == Cached::Outdated
            || self.is_indexed(&path)
            || (is_recovered && !has_unique_name(&path));
        let is_known = is_recovered && !is_suspect && self.is_cached(&path).await;
        let mut lists_unchecked_files = cached != Cached::Followed && !is_known;
        if is_suspect {
            self.revalidate([&path]).await;
        }
        let mut bytes = self.read(&path).await;
        let is_resized = |bytes: &Bytes| length != 0 && bytes.len() as u64 != length;
        if !is_suspect && bytes.as_ref().is_ok_and(is_resized) {
            self.revalidate([&path]).await;
            bytes = self.read(&path).await;
            lists_unchecked_files |= is_recovered;
        }
        Fetched { path, bytes, lists_unchecked_files }
    }

    /// Makes the next read of each location revalidate it with the origin.
    pub(crate) fn revalidate<L: IntoIterator<Item: AsRef<str>>>(
        &self,
        locations: L,
    ) -> impl Future<Output = ()> + use<'_, L> {
        let places = self.reader.places();
        let name = |location: &str| places.object(location).map(|it| (it.0.into(), it.1.into()));
        let names: Retired = locations.into_iter().filter_map(|it| name(it.as_ref())).collect();
        self.authority.revalidate(names)
    }

    async fn read(&self, path: &str) -> Result<Bytes, ReadTrouble> {
        Ok(self.reader.read(path, Piece::METADATA).await?.bytes)
    }

    async fn is_cached(&self, path: &str) -> bool {
        let ranges = self.reader.resident(path, ByteRange::new(0, u64::MAX)).await;
        ranges.is_ok_and(|ranges| !ranges.is_empty())
    }

    fn is_indexed(&self, path: &str) -> bool {
        self.reader.places().object(path).is_some_and(|(bucket, key)| {
            self.latest.get().file(bucket.as_bytes(), key.as_bytes()).is_some()
        })
    }
}

fn has_unique_name(path: &str) -> bool {
    FilePath::new(path).name.bytes().filter(u8::is_ascii_hexdigit).count() >= UNIQUE_NAME_DIGITS_MIN
}
