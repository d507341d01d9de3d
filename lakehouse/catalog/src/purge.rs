//! Finds and deletes the files of a dropped table: those in its location that its metadata reaches.
//! In a location that the catalog has made for the table, all of `data/` and `metadata/` goes too, since nothing else
//! would ever remove the leftovers of failed writes. Files that were in the location before the table always stay.
//!
//! A file is deleted before those that name it, so that an interrupted purge still finds the rest.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use nilas_iceberg::maintenance::{self, PriorContent};
use nilas_iceberg::manifest::{Manifest, ManifestList};
use object_store::ObjectStore;
use object_store::path::Path;

use crate::commit::version_after;
use crate::deletions::listed_files;
use crate::error::{Result, bad_request, storage_failure};
use crate::location::Location;
use crate::metadata::Metadata;
use crate::ownership::is_named_after;
use crate::state::Entry;
use crate::storage::Storage;
use crate::{names, table_files};

/// Their names are held in memory.
const FILES_MAX: usize = 1_000_000;
const READS_IN_FLIGHT_MAX: usize = 8;

/// In the order of deletion.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Content,
    Manifests,
    Lists,
    /// What is found by its folder alone.
    Rest,
    CurrentMetadata,
}

pub(crate) struct Purge<'a> {
    storage: &'a Storage,
    table: &'a Entry,
    /// The objects in the location that are to be deleted, and those that are not.
    own: BTreeMap<Stage, Vec<Path>>,
    others: BTreeSet<Path>,
    /// Why the files should not be deleted unless the owner asks.
    pub(crate) doubt: Option<&'static str>,
}

impl<'a> Purge<'a> {
    /// `metadata` is absent if the table is damaged.
    pub(crate) async fn plan(
        storage: &'a Storage,
        table: &'a Entry,
        metadata: Option<&Metadata>,
    ) -> Result<Self> {
        if metadata.is_some_and(Metadata::shares_files) {
            return Err(bad_request("gc.enabled is false for this table; drop it without a purge"));
        }
        let folder = &table.location;
        let prior = table.prior_content(metadata).next().map_or(PriorContent::UNKNOWN, |it| it.1);
        let is_made_for_table = match metadata {
            Some(metadata) => is_named_after(folder, metadata),
            None => looks_made_for_table(storage, table),
        };
        let (mut others, earlier) = list(storage, folder, prior).await?;
        let (doubt, nested) = (doubt(table, metadata, &others), nested_tables(table, &others));
        others.retain(|file| !earlier.contains(file));
        let mut purge = Self { storage, table, own: BTreeMap::new(), others, doubt };
        purge.claim(Stage::CurrentMetadata, &table.metadata.to_string());
        let mut rest = purge.take_folder(maintenance::FOLDER);
        let lists = rest.iter().filter(|it| it.extension() == Some("deletions"));
        let lists = Vec::from_iter(lists.map(|it| format!("s3://{}/{it}", folder.bucket())));
        if is_made_for_table {
            let is_nested = |file: &Path| nested.iter().any(|it| file.as_ref().starts_with(it));
            for folder in ["data", "metadata"] {
                let (foreign, own): (Vec<_>, Vec<_>) =
                    purge.take_folder(folder).into_iter().partition(is_nested);
                purge.others.extend(foreign);
                rest.extend(own);
            }
        }
        purge.own.insert(Stage::Rest, rest);
        if let Some(metadata) = metadata.filter(|_| !purge.others.is_empty()) {
            purge.claim_reachable(metadata).await?;
            for list in lists {
                let (_, text) = read(storage, table, list).await?;
                listed_files(&text).for_each(|file| purge.claim(Stage::Content, &file.to_string()));
            }
        }
        Ok(purge)
    }

    /// Returns the number of files.
    pub(crate) async fn delete(self) -> Result<usize> {
        let (folder, mut count) = (&self.table.location, 0);
        for files in self.own.into_values() {
            count += files.len();
            let files = stream::iter(files).map(Ok).boxed();
            let mut deletions = self.storage.client(folder).delete_stream(files);
            while let Some(deletion) = deletions.next().await {
                match deletion {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => {
                        return Err(storage_failure(&format!("delete in {folder}"), &error));
                    }
                }
            }
        }
        Ok(count)
    }

    fn claim(&mut self, stage: Stage, file: &str) {
        if let Ok(file) = Location::parse(file)
            && self.table.location.contains(&file)
        {
            self.own.entry(stage).or_default().extend(self.others.take(file.path()));
        }
    }

    fn take_folder(&mut self, relative: &str) -> Vec<Path> {
        let prefix = self.table.location.join(relative).prefix();
        let files = std::mem::take(&mut self.others).into_iter();
        let (taken, others): (Vec<_>, Vec<_>) =
            files.partition(|it| it.as_ref().starts_with(&prefix));
        self.others.extend(others);
        taken
    }

    /// The files behind a missing or damaged manifest stay.
    async fn claim_reachable(&mut self, metadata: &Metadata) -> Result<()> {
        let named = metadata.named_files();
        for file in &named.others {
            self.claim(Stage::Content, file);
        }
        let (storage, table) = (self.storage, self.table);
        let read = |file: String| read(storage, table, file);
        let mut manifests = named.manifests;
        let mut lists =
            stream::iter(named.manifest_lists).map(read).buffer_unordered(READS_IN_FLIGHT_MAX);
        while let Some((file, bytes)) = lists.try_next().await? {
            match ManifestList::parse(&file, &bytes) {
                Ok(list) => manifests.extend(list.manifests.iter().map(|it| it.path.to_string())),
                Err(fault) => tracing::warn!("a purge may leave files behind: {fault}"),
            }
            self.claim(Stage::Lists, &file);
        }
        let mut manifests = stream::iter(manifests).map(read).buffer_unordered(READS_IN_FLIGHT_MAX);
        while let Some((file, bytes)) = manifests.try_next().await? {
            match Manifest::parse(&file.as_str().into(), &bytes) {
                Ok(manifest) => {
                    manifest.files().for_each(|it| self.claim(Stage::Content, &it.path.to_string()))
                }
                Err(fault) => tracing::warn!("a purge may leave files behind: {fault}"),
            }
            self.claim(Stage::Manifests, &file);
        }
        Ok(())
    }
}

/// Without the table's UUID, only the form of a location's name can show that the catalog has made it.
fn looks_made_for_table(storage: &Storage, table: &Entry) -> bool {
    table.prior_content.is_empty()
        && storage.root.join("tables").contains(&table.location)
        && names::has_folder_suffix(table.location.path().as_ref())
}

fn doubt(
    table: &Entry,
    metadata: Option<&Metadata>,
    files: &BTreeSet<Path>,
) -> Option<&'static str> {
    let Some(metadata) = metadata else { return Some("its metadata file is missing or damaged") };
    if metadata.declines_maintenance() {
        return Some("nilas.maintenance.enabled is false");
    }
    if !nested_tables(table, files).is_empty() {
        return Some("a subfolder has the metadata files of another table");
    }
    let last = version_after(table.metadata.path());
    let is_later =
        |file: &Path| file.as_ref().ends_with(".metadata.json") && version_after(file) > last;
    files
        .iter()
        .any(is_later)
        .then_some("it has later metadata files, so another catalog may use it")
}

/// The prefixes of the other tables that have metadata files among `files`.
fn nested_tables(table: &Entry, files: &BTreeSet<Path>) -> BTreeSet<String> {
    let own = [table.location.join("metadata").prefix(), table.metadata.parent().prefix()];
    let folders = files.iter().filter_map(|file| {
        let name = file.filename().filter(|it| it.contains(".metadata.json"))?;
        file.as_ref().strip_suffix(name).filter(|folder| !own.iter().any(|it| it == folder))
    });
    folders.map(|it| it.strip_suffix("metadata/").unwrap_or(it).to_owned()).collect()
}

/// All files, and those of them that were in the folder before the table.
async fn list(
    storage: &Storage,
    folder: &Location,
    prior: PriorContent,
) -> Result<(BTreeSet<Path>, BTreeSet<Path>)> {
    let listing = storage.client(folder).list(Some(folder.path()));
    let files =
        listing.map_ok(|it| (it.location, prior.had_file(it.last_modified.timestamp_millis())));
    let files = files.take(FILES_MAX + 1).try_collect();
    let files: Vec<(Path, bool)> =
        files.await.map_err(|error| storage_failure(&format!("list {folder}"), &error))?;
    if files.len() > FILES_MAX {
        return Err(bad_request(format!(
            "a purge deletes at most {FILES_MAX} files; drop the table without it, and delete \
             its files in {folder} yourself"
        )));
    }
    // The table's first metadata file can seem as old as the table. Only the metadata files that it names are deleted.
    let earlier = files
        .iter()
        .filter(|(file, is_earlier)| *is_earlier && !file.as_ref().ends_with(".metadata.json"));
    let earlier = earlier.map(|it| it.0.clone()).collect();
    // A folder marker is listed without its slash, which names an object outside the folder.
    Ok((files.into_iter().map(|it| it.0).filter(|file| file != folder.path()).collect(), earlier))
}

/// A file that is missing, or is not the table's, counts as empty.
pub(crate) async fn read(
    storage: &Storage,
    table: &Entry,
    file: String,
) -> Result<(String, Bytes)> {
    let Some(location) = Location::parse(&file).ok().filter(|it| table.owns(it)) else {
        return Ok((file, Bytes::new()));
    };
    Ok((file, table_files::read(storage, &location).await?.unwrap_or_default()))
}
