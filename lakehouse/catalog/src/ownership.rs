//! Records which tables and folders this catalog owns, and so what maintenance may do without being asked.
//!
//! A table owns a folder that was empty when it got it. Unused files there can only be its own. A table that was
//! registered, or that got a folder with files in it, gets no automatic commit until its owner adopts it. Even then only
//! files that its snapshots have named are deleted, and none that were in the folder before.
//!
//! The proof that a folder was empty is one of these:
//! - The catalog has listed the folder, in the commit that gave it to the table.
//! - The catalog has made up its name, which ends with the random part of the table's UUID. This also holds for the
//!   tables of earlier releases, so most entries need no record.
//! - The catalog has listed it when it staged the table. The engine then writes files before it commits, perhaps through
//!   another process, so the result of the listing travels in the UUID that the table was given.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::TableName;
use nilas_iceberg::maintenance::PriorContent;
use nilas_service::access::Mode;
use object_store::ObjectStore;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::access::check_table;
use crate::error::{Result, bad_request, storage_failure};
use crate::files::MetadataFile;
use crate::location::Location;
use crate::metadata::Metadata;
use crate::state::{Entry, State, Swap};
use crate::tables::Table;
use crate::{Catalog, names};

/// One page of a listing.
const LISTED_FILES_MAX: usize = 1000;

impl Entry {
    /// What each of its folders held when it got it. `metadata` is absent if the table is damaged.
    pub(crate) fn prior_content(
        &self,
        metadata: Option<&Metadata>,
    ) -> impl Iterator<Item = (&Location, PriorContent)> {
        self.folders().map(move |folder| {
            (folder, self.recorded_content(folder).unwrap_or_else(|| derive(folder, metadata)))
        })
    }

    fn recorded_content(&self, folder: &Location) -> Option<PriorContent> {
        self.prior_content.get(self.position(folder)?).copied()
    }

    fn position(&self, folder: &Location) -> Option<usize> {
        self.folders().position(|it| it.contains(folder) && folder.contains(it))
    }

    /// Takes over the records of the folders that `previous` had too.
    pub(crate) fn inherit_content(&mut self, previous: &Entry, metadata: &Metadata) {
        let content = self.folders().map(|folder| {
            previous.recorded_content(folder).unwrap_or_else(|| derive(folder, Some(metadata)))
        });
        self.record_content(content.collect(), metadata);
    }

    fn record_content(&mut self, content: Vec<PriorContent>, metadata: &Metadata) {
        let derived = self.folders().map(|folder| derive(folder, Some(metadata)));
        let is_derivable = derived.eq(content.iter().copied());
        self.prior_content = if is_derivable { Vec::new() } else { content };
    }
}

/// What a table's history shows about a folder. No file of a table is older than its UUID. Where the origin rounds times
/// down to the second, the table's first files may seem to be, and then stay.
fn derive(folder: &Location, metadata: Option<&Metadata>) -> PriorContent {
    let Some(metadata) = metadata else { return PriorContent::UNKNOWN };
    if is_named_after(folder, metadata) {
        return PriorContent::Empty;
    }
    metadata.created_ms().map_or(PriorContent::UNKNOWN, PriorContent::FilesUntilMs)
}

/// Whether a catalog has made up the folder's name for this table.
pub(crate) fn is_named_after(folder: &Location, metadata: &Metadata) -> bool {
    let name: &str = folder.path().as_ref();
    metadata.uuid().is_some_and(|uuid| name.ends_with(&names::folder_suffix(uuid)))
}

/// `uuid` with a checksum of the table's folders in 26 bits that hold neither its time nor the name of a folder.
fn sealed(uuid: Uuid, root: &Location, table: &Entry) -> Uuid {
    let (mut bytes, mut hash) = (uuid.into_bytes(), Sha256::new());
    hash.update([&bytes[..6], &bytes[10..]].concat());
    for folder in std::iter::once(root).chain(table.folders()) {
        hash.update(format!("{}/{}\n", folder.bucket(), folder.prefix()));
    }
    bytes[6..10].copy_from_slice(&hash.finalize()[..4]);
    let builder = uuid::Builder::from_bytes(bytes).with_variant(uuid::Variant::RFC4122);
    builder.with_version(uuid::Version::SortRand).into_uuid()
}

impl Catalog {
    /// Records what the folders hold that a commit gives to a table. With files in one, the table needs adopting.
    pub(crate) async fn inspect_new_folders(
        &self,
        swap: &mut Swap,
        metadata: &Metadata,
    ) -> Result<()> {
        let (root, previous) = (&self.storage.root, swap.expected.as_deref());
        let was_staged_empty = previous.is_none()
            && metadata.uuid().is_some_and(|uuid| uuid == sealed(uuid, root, &swap.next));
        let (mut content, mut has_foreign_files) = (Vec::new(), false);
        for (folder, known) in swap.next.prior_content(Some(metadata)) {
            let is_default = previous.is_none()
                && root.join("tables").contains(folder)
                && is_named_after(folder, metadata);
            if previous.is_some_and(|it| it.position(folder).is_some()) {
                content.push(known);
            } else if was_staged_empty || is_default {
                content.push(PriorContent::Empty);
            } else {
                let found = self.list_content(folder).await?;
                has_foreign_files |= found != PriorContent::Empty;
                content.push(found);
            }
        }
        let next = Arc::make_mut(&mut swap.next);
        next.record_content(content, metadata);
        if has_foreign_files {
            next.registered = Some(true);
        }
        Ok(())
    }

    /// Objects without content, such as the markers of folders, do not count.
    async fn list_content(&self, folder: &Location) -> Result<PriorContent> {
        let now_ms = i64::try_from(self.clock.wall().0).unwrap_or(i64::MAX);
        let listing = self.storage.client(folder).list(Some(folder.path()));
        let objects: Vec<_> = match listing.take(LISTED_FILES_MAX).try_collect().await {
            Ok(objects) => objects,
            Err(error) if error.to_string().contains("NoSuchBucket") => Vec::new(),
            Err(error) if is_unlistable(&error) => return Ok(PriorContent::FilesUntilMs(now_ms)),
            Err(error) => return Err(storage_failure(&format!("list {folder}"), &error)),
        };
        let files = objects.iter().filter(|it| it.size > 0);
        let newest_ms = files.map(|it| it.last_modified.timestamp_millis().max(1)).max();
        let unlisted_ms = (objects.len() == LISTED_FILES_MAX).then_some(now_ms);
        Ok(newest_ms.max(unlisted_ms).map_or(PriorContent::Empty, PriorContent::FilesUntilMs))
    }

    /// Puts the proof that its folders are empty into the UUID of a staged table.
    pub(crate) fn seal_staged(&self, table: Table) -> Table {
        let Table { entry, file } = &table;
        let is_empty =
            entry.prior_content(Some(&file.metadata)).all(|(_, it)| it == PriorContent::Empty);
        let Some(uuid) = file.metadata.uuid().filter(|_| is_empty) else { return table };
        let metadata = file.metadata.with_uuid(sealed(uuid, &self.storage.root, entry));
        Table { file: MetadataFile::encode(metadata), ..table }
    }

    /// The owner declares that no other catalog uses the table, so that it is maintained from now on.
    pub(crate) async fn adopt(&self, key: &NodeKey, name: &TableName) -> Result<()> {
        let Table { entry, file } = self.load(key, name).await?;
        check_table(key, name, &entry, Mode::Admin)?;
        if !entry.is_registered(&self.storage.root) {
            return Ok(());
        }
        if let Some(fork) = self.find_fork(&entry, Some(&file.metadata)).await? {
            return Err(bad_request(format!(
                "{name} is not adopted, because another catalog seems to commit to it, as {fork} \
                 shows; drop it there without a purge, and register its latest metadata file here"
            )));
        }
        let next = Arc::new(Entry { registered: Some(false), ..(*entry).clone() });
        let swaps = [Swap { name: name.clone(), expected: Some(entry), next }];
        self.change_tables(vec![name.clone()], move |state: &mut State| state.swap(&swaps)).await
    }
}

/// Whether the listing would fail again: the catalog's key may not list the folder, or a name in it is malformed.
fn is_unlistable(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::InvalidPath { .. })
        || error.to_string().contains("AccessDenied")
}
