//! A table as one caller loaded it: its metadata, and its files through the caches.
//! Each method checks the caller's scope and the file's version before it looks into a cache, and the caller's permit
//! before it returns what it found.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::Hash;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::parquet::file::metadata::ParquetMetaData;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use iceberg::spec::{
    FormatVersion, Manifest, ManifestEntry, ManifestFile, Snapshot, SnapshotReference,
    TableMetadataRef,
};
use nilas_base::Secret;
use nilas_iceberg::naming::has_write_once_name;
use object_store::ObjectStore;
use object_store::path::Path;
use roaring::RoaringTreemap;

use super::cache::{AddedBy, Content, FileCaches, FileKey};
use super::column_cache::{ColumnCache, FileIdentity};
use super::derived::{DerivedCache, digest};
use super::footer::Footer;
use super::maintenance::Claim;
use super::manifest::ManifestList;
use super::metadata::ParsedMetadata;
use super::ownership::Ownership;
use super::schema_history::FieldTypes;
use super::store::{CHECKS_IN_FLIGHT_MAX, TableStore, overwritten};
use super::versions::Authority;
use super::{FileVersion, TableName, footer, manifest, metadata};
use crate::error::{QueryError, Result};

/// The largest entry of the `file` cache.
const CACHED_FILE_BYTES_MAX: usize = 8 << 20;

/// One version of a table, with one caller's storage credentials.
#[derive(Clone)]
pub(crate) struct Table {
    /// The complete name.
    pub name: TableName,
    /// The metadata when it was loaded.
    pub metadata: TableMetadataRef,
    /// The format version. That of `metadata` is 3 if an older table has features of version 3.
    pub format_version: FormatVersion,
    /// The types that its fields have had.
    pub types: Arc<FieldTypes>,
    /// Its branches and tags, which `TableMetadata` does not list.
    pub refs: Arc<BTreeMap<String, SnapshotReference>>,
    /// Where the metadata is stored; empty if the catalog does not say.
    pub metadata_location: String,
    /// The bearer token that the catalog has issued for commits to this table.
    pub(super) token: Option<Secret>,
    /// Present if a write may copy what it reads here.
    pub(super) ownership: Option<Arc<Ownership>>,
    /// Known only for a table that was loaded for a write.
    pub(crate) claim: Arc<Claim>,
    /// The branch that is read and written, unless it is `main`.
    pub(super) branch: Option<String>,
    files: TableFiles,
}

/// What reading a table's files needs. Clones are cheap, and can move into the task of a shared load.
#[derive(Clone)]
struct TableFiles {
    store: TableStore,
    caches: Arc<FileCaches>,
    name: Arc<TableName>,
    uuid: uuid::Uuid,
}

impl Table {
    pub(super) fn new(
        name: TableName,
        parsed: &ParsedMetadata,
        metadata_location: String,
        store: TableStore,
        caches: Arc<FileCaches>,
    ) -> Table {
        let ParsedMetadata { metadata, format_version, refs, types, .. } = parsed.clone();
        let files =
            TableFiles { store, caches, name: Arc::new(name.clone()), uuid: metadata.uuid() };
        Table {
            name,
            metadata,
            format_version,
            types,
            refs,
            metadata_location,
            token: None,
            ownership: None,
            claim: Arc::default(),
            branch: None,
            files,
        }
    }

    /// The same files under metadata that has not been committed, and has no branch or tag.
    pub(crate) fn with_metadata(&self, metadata: iceberg::spec::TableMetadata) -> Table {
        let (format_version, types) =
            (metadata.format_version(), FieldTypes::new(&metadata).into());
        let parsed = ParsedMetadata {
            metadata: metadata.into(),
            format_version,
            refs: Arc::default(),
            types,
            members: None,
        };
        let TableFiles { store, caches, .. } = self.files.clone();
        Table::new(self.name.clone(), &parsed, String::new(), store, caches)
    }

    /// The table's files, by [`Table::path`]. It checks the caller's access, and bypasses the caches. Its errors have
    /// a `QueryError` as their source.
    pub(crate) fn store(&self) -> Arc<dyn ObjectStore> {
        Arc::new(self.files.store.clone())
    }

    /// The path `bucket/key` of a file's location, or of the table's own.
    pub(crate) fn path(&self, location: &str) -> Result<Path> {
        let is_own = location == self.metadata.location();
        self.files.store.path(if is_own { location.trim_end_matches('/') } else { location })
    }

    /// Known only for a table that was loaded for a write.
    pub(crate) fn is_in_built_in_catalog(&self) -> bool {
        self.ownership.is_some()
    }

    /// Fails unless the caller's credentials cover the file at `location`. The origin may still refuse it.
    pub(crate) fn permit(&self, location: &str) -> Result<()> {
        self.files.store.permitted_path(location).map(drop)
    }

    /// Fails unless the origin also lets the caller read the file. It makes no request soon after a read.
    pub(crate) async fn authorise(&self, location: &str) -> Result<()> {
        self.files.store.authorise(&self.path(location)?).await.map(drop)
    }

    /// The same for several files. `set` must differ for any other list of this table's files.
    pub(crate) async fn authorise_all(&self, set: impl Hash, locations: &[String]) -> Result<()> {
        locations.iter().try_for_each(|location| self.permit(location))?;
        let set = digest((&self.name, self.files.uuid, set));
        self.files.store.authorise_all(&set, locations).boxed().await
    }

    /// Makes sure that the node does not serve an earlier file of the same path for an entry. Reads do so by
    /// themselves, but [`Table::version`] does not know the entry.
    pub(crate) async fn revalidate(&self, entry: &ManifestEntry) -> Result<()> {
        self.files.revalidate(&self.path(entry.file_path())?, added_by(entry)).await
    }

    /// The version of a file that this query reads. It makes a request only once, and none for a write-once file.
    pub(crate) async fn version(&self, location: &str) -> Result<FileVersion> {
        self.files.store.version(&self.path(location)?, Authority::Node).await
    }

    /// The same for several files, in their order.
    pub(crate) fn versions<'a>(
        &'a self,
        locations: &'a [String],
    ) -> BoxStream<'a, Result<FileVersion>> {
        let version = move |index: usize| self.version(&locations[index]);
        stream::iter(0..locations.len()).map(version).buffered(CHECKS_IN_FLIGHT_MAX).boxed()
    }

    /// The path of a file with rows or their bounds, if the caller may read it through this table.
    async fn own_path(&self, location: &str) -> Result<Path> {
        let path = self.files.store.permitted_path(location)?;
        if let Some(ownership) = &self.ownership {
            ownership.check(&self.name, &path).boxed().await?;
        }
        Ok(path)
    }

    pub(super) fn derived_cache(&self) -> &DerivedCache {
        &self.files.caches.derived
    }

    pub(crate) fn column_cache(&self) -> &Arc<ColumnCache> {
        &self.files.caches.columns
    }

    /// A data file's name in the column cache, unless that is off. `etag` comes from [`Table::tagged_footer`], which
    /// has checked that the caller may read the file.
    pub(crate) async fn file_identity(
        &self,
        entry: &ManifestEntry,
        etag: &str,
    ) -> Result<Option<Arc<FileIdentity>>> {
        if !self.column_cache().is_enabled() {
            return Ok(None);
        }
        let path = self.files.store.permitted_path(entry.file_path())?;
        Ok(Some(Arc::new(FileIdentity {
            footer: self.files.footer_key(&path, entry).await?,
            etag: etag.to_owned(),
        })))
    }

    /// The sequence number of the next snapshot.
    pub(crate) fn next_sequence_number(&self) -> i64 {
        match self.format_version {
            FormatVersion::V1 => 0,
            _ => self.metadata.last_sequence_number() + 1,
        }
    }

    /// A snapshot's manifest list.
    pub(crate) async fn manifest_list(&self, snapshot: &Snapshot) -> Result<Arc<ManifestList>> {
        if snapshot.encryption_key_id().is_some() {
            return Err(metadata::unsupported(&self.name, "encryption"));
        }
        let path = self.files.store.permitted_path(snapshot.manifest_list())?;
        let content = Content::ManifestList {
            snapshot_id: snapshot.snapshot_id(),
            timestamp_ms: snapshot.timestamp_ms(),
        };
        let load = || {
            let (files, path, snapshot) = (self.files.clone(), path.clone(), snapshot.clone());
            async move { ManifestList::parse(&files.read(&path, None).await?, &snapshot) }
        };
        let key = self.files.key(&path, content).await?;
        let found = self.files.caches.manifests.get(key, load).await?;
        self.files.store.authorise(&path).await?;
        Ok(found)
    }

    /// A manifest, with the snapshot IDs, sequence numbers and row IDs that its entries inherit.
    pub(crate) async fn manifest(&self, file: &ManifestFile) -> Result<Arc<Manifest>> {
        if file.key_metadata.as_ref().is_some_and(|key| !key.is_empty()) {
            return Err(metadata::unsupported(&self.name, "encryption"));
        }
        let path = self.own_path(&file.manifest_path).await?;
        let content = Content::Manifest {
            length: file.manifest_length,
            snapshot_id: file.added_snapshot_id,
            sequence_number: file.sequence_number,
            first_row_id: file.first_row_id,
            schema_id: self.metadata.current_schema_id(),
        };
        let load = || {
            let (files, path, file) = (self.files.clone(), path.clone(), file.clone());
            let table = ParsedMetadata {
                metadata: self.metadata.clone(),
                format_version: self.format_version,
                refs: self.refs.clone(),
                types: self.types.clone(),
                members: None,
            };
            async move { manifest::parse(&files.read(&path, None).await?, &file, &table) }
        };
        let key = self.files.key(&path, content).await?;
        let found = self.files.caches.manifests.get(key, load).await?;
        self.files.store.authorise(&path).await?;
        Ok(found)
    }

    /// A metadata file, or a range of it, through the `file` cache.
    pub(crate) async fn read(&self, location: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        self.files.read(&self.files.store.permitted_path(location)?, range).await
    }

    /// The same for a delete file.
    pub(crate) async fn read_entry(
        &self,
        entry: &ManifestEntry,
        range: Option<Range<u64>>,
    ) -> Result<Bytes> {
        let path = self.files.store.permitted_path(entry.file_path())?;
        self.files.read_version(&path, range, added_by(entry)).await
    }

    /// The footer and page indexes of a Parquet file of `size` bytes. It bypasses the caches.
    pub(crate) async fn footer(&self, location: &str, size: u64) -> Result<Arc<ParquetMetaData>> {
        let path = self.own_path(location).await?;
        Ok(footer::load(self.files.store.clone(), path, size).boxed().await?.0.metadata)
    }

    /// The same through the `footer` cache, with the file's ETag.
    pub(crate) async fn tagged_footer(&self, entry: &ManifestEntry) -> Result<Arc<Footer>> {
        let path = self.own_path(entry.file_path()).await?;
        let (key, size) = (self.files.footer_key(&path, entry).await?, entry.file_size_in_bytes());
        let load = || footer::load(self.files.store.clone(), path.clone(), size);
        let footer = self.files.caches.footers.get(key, load).await?;
        self.files.store.authorise(&path).await?;
        Ok(footer)
    }

    /// A range of a data file, and the file's ETag. It bypasses the caches.
    pub(crate) async fn read_tagged(
        &self,
        path: &Path,
        range: Range<u64>,
    ) -> object_store::Result<(Bytes, String)> {
        self.files.store.read_tagged(path, range).await
    }

    /// Drops the footer of a file that was overwritten. The next one has another ETag, and so finds no old columns.
    pub(crate) async fn forget_footer(&self, path: &Path, entry: &ManifestEntry) {
        if let Ok(key) = self.files.footer_key(path, entry).await {
            self.files.caches.footers.remove(&key).await;
        }
    }

    /// The error of a scan that has used cached columns of an overwritten file. All the table's columns are dropped,
    /// so that the next attempt does not fail at another file.
    pub(crate) fn reject_cached_columns(&self, path: &Path) -> QueryError {
        self.column_cache().evict_table(&self.files.name);
        overwritten(path)
    }

    /// The positions that `compare` finds in the files at `locations`, which `digest` identifies. Unlike a load, it
    /// is not shared while it runs, so it ends with its query.
    pub(crate) async fn comparison(
        &self,
        digest: [u8; 32],
        locations: &[String],
        compare: impl Future<Output = Result<Vec<RoaringTreemap>>>,
    ) -> Result<Arc<Vec<RoaringTreemap>>> {
        let versions: Vec<FileVersion> = self.versions(locations).try_collect().await?;
        let key = FileKey {
            table: Arc::clone(&self.files.name),
            uuid: self.files.uuid,
            location: String::new(),
            version: FileVersion::Tagged(super::digest(versions)),
            content: Content::Comparison { digest },
        };
        if let Some(found) = self.files.caches.manifests.find(&key).await {
            self.authorise_all(digest, locations).await?;
            return Ok(found);
        }
        let positions = Arc::new(compare.await?);
        // A bitmap that has grown takes up to twice its serialised size.
        let bytes = positions.iter().map(|set| size_of_val(set) + 2 * set.serialized_size()).sum();
        self.files.caches.manifests.insert(key, positions.clone(), bytes).await;
        Ok(positions)
    }
}

fn added_by(entry: &ManifestEntry) -> AddedBy {
    (entry.snapshot_id(), entry.sequence_number())
}

impl TableFiles {
    async fn footer_key(&self, path: &Path, entry: &ManifestEntry) -> Result<FileKey> {
        let length = entry.file_size_in_bytes();
        self.key(path, Content::Footer { length, added_by: added_by(entry) }).await
    }

    /// Has the origin confirm a file's version, unless it did so for the same entry in an earlier query.
    async fn revalidate(&self, path: &Path, added_by: AddedBy) -> Result<()> {
        if has_write_once_name(path.as_ref()) {
            return Ok(());
        }
        let entry = digest((&self.name, self.uuid, path, added_by));
        if self.caches.revalidated.get(&entry).boxed().await.is_none() {
            self.store.version(path, Authority::Origin).boxed().await?;
            self.caches.revalidated.insert(entry, ()).boxed().await;
        }
        Ok(())
    }

    async fn key(&self, path: &Path, content: Content) -> Result<FileKey> {
        self.revalidate(path, content.added_by()).await?;
        let version = self.store.version(path, Authority::Node).await?;
        Ok(FileKey {
            table: Arc::clone(&self.name),
            uuid: self.uuid,
            location: path.to_string(),
            version,
            content,
        })
    }

    async fn read(&self, path: &Path, range: Option<Range<u64>>) -> Result<Bytes> {
        self.read_version(path, range, (None, None)).await
    }

    async fn read_version(
        &self,
        path: &Path,
        range: Option<Range<u64>>,
        added_by: AddedBy,
    ) -> Result<Bytes> {
        let cache = &self.caches.files;
        if !cache.is_enabled() {
            self.revalidate(path, added_by).await?;
            return self.store.read(path, range).await;
        }
        let key = self.key(path, Content::Raw { range: range.clone(), added_by }).await?;
        let load = || {
            let (store, path, range) = (self.store.clone(), path.clone(), range.clone());
            async move { store.read(&path, range).await.map(|bytes| (bytes.clone(), bytes.len())) }
        };
        let bytes = cache.get(key.clone(), load).await?;
        if bytes.len() > CACHED_FILE_BYTES_MAX {
            cache.remove(&key).await;
        }
        self.store.authorise(path).await?;
        Ok(Bytes::clone(&bytes))
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Table({} at {})", self.name, self.metadata_location)
    }
}
