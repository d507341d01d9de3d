//! Refuses a commit that names a file which maintenance is deleting, or has deleted.
//!
//! Maintenance stores a list of files, and names it in a table property. It then spares what that version of the table
//! reaches, deletes the rest, and removes the property. A commit is checked against the version that it replaces, and is
//! stored only if that version is still current. So, with any number of processes, one of three cases holds:
//! - It comes before the list. Maintenance sees its files, and spares them.
//! - It comes while the list is registered, and is checked against the list.
//! - It comes afterwards. The files are gone by then, so it is enough to check that its files exist.
//!
//! Only files that a snapshot does not share with its parent are checked, so the cost follows the size of the commit.
//! The checks run while the metadata file is written. A table that has never had a list is not checked at all.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{try_join, try_join_all};
use moka::future::Cache;
use moka::policy::EvictionPolicy;
use nilas_iceberg::manifest::{FileStatus, Manifest, ManifestList};
use object_store::ObjectStoreExt;

use crate::error::{Error, Kind, Result, bad_request, storage_failure};
use crate::location::Location;
use crate::metadata::{AddedFiles, AddedList};
use crate::storage::Storage;
use crate::table_files::{self, TableFiles};

/// Eight million files.
const CACHE_BYTES_MAX: u64 = 64 << 20;
const CACHE_IDLE_MAX: Duration = Duration::from_secs(3600);
/// What a cached list takes apart from its lines.
const CACHE_ENTRY_BYTES: usize = 4096;
const READS_IN_FLIGHT_MAX: usize = 8;
const CHECKS_IN_FLIGHT_MAX: usize = 64;

/// The sorted hashes of a list's files. A collision would only refuse a commit.
type Hashes = Arc<[u64]>;

/// Lists never change, so they are cached by their location.
pub(crate) struct DeletionLists(Cache<Location, Hashes>);

struct Check<'a> {
    files: TableFiles<'a>,
    lists: Vec<Hashes>,
}

impl DeletionLists {
    pub(crate) fn new() -> Self {
        let weight = |_: &Location, hashes: &Hashes| {
            u32::try_from(CACHE_ENTRY_BYTES + size_of_val(&**hashes)).unwrap_or(u32::MAX)
        };
        let cache = Cache::builder().max_capacity(CACHE_BYTES_MAX).weigher(weight);
        Self(cache.time_to_idle(CACHE_IDLE_MAX).eviction_policy(EvictionPolicy::lru()).build())
    }

    pub(crate) async fn check(&self, files: TableFiles<'_>, added: &AddedFiles) -> Result<()> {
        if added.manifest_lists.is_empty() && added.statistics.is_empty() {
            return Ok(());
        }
        let mut check = Check { files, lists: Vec::new() };
        let lists = Vec::from_iter(added.deletion_lists.iter().filter_map(|it| check.own(it)));
        for lists in lists.chunks(READS_IN_FLIGHT_MAX) {
            let reads = Vec::from_iter(lists.iter().map(|list| self.hashes(files.storage, list)));
            check.lists.extend(try_join_all(reads).await?);
        }
        for list in &added.manifest_lists {
            check.snapshot(list).await?;
        }
        check.all_usable(&added.statistics).await
    }

    /// A list that is missing has been carried out.
    async fn hashes(&self, storage: &Storage, list: &Location) -> Result<Hashes> {
        let read = async {
            let text = table_files::read(storage, list).await?.unwrap_or_default();
            let hashes: BTreeSet<u64> = listed_files(&text).map(|it| hash(&it)).collect();
            Ok::<Hashes, Error>(hashes.into_iter().collect())
        };
        self.0.try_get_with_by_ref(list, read).await.map_err(Arc::unwrap_or_clone)
    }
}

impl Check<'_> {
    async fn snapshot(&self, added: &AddedList) -> Result<()> {
        self.unlisted(&added.list)?;
        let of_parent = async {
            let Some(list) = &added.parent_list else { return Ok(BTreeSet::new()) };
            Ok(unless_damaged(self.manifests(list).await)?.unwrap_or_default())
        };
        let (after, before) = try_join(self.manifests(&added.list), of_parent).await?;
        let new = Vec::from_iter(after.difference(&before).cloned());
        let mut carried = BTreeSet::new();
        for paths in new.chunks(READS_IN_FLIGHT_MAX) {
            paths.iter().try_for_each(|path| self.unlisted(path))?;
            let reads = Vec::from_iter(paths.iter().map(|path| self.manifest(path)));
            let mut added = Vec::new();
            for manifest in try_join_all(reads).await? {
                for (_, file) in manifest.live_files() {
                    if file.status == FileStatus::Added {
                        added.push(file.path.to_string());
                    } else {
                        carried.insert(file.path.to_string());
                    }
                }
            }
            self.all_usable(&added).await?;
        }
        // Existing entries usually come from the manifests that were replaced, which are far fewer than the files.
        let replaced = Vec::from_iter(before.difference(&after).cloned());
        for paths in replaced.chunks(READS_IN_FLIGHT_MAX) {
            if carried.is_empty() {
                break;
            }
            let reads = Vec::from_iter(paths.iter().map(|path| self.manifest(path)));
            for manifest in unless_damaged(try_join_all(reads).await)?.unwrap_or_default() {
                for (_, file) in manifest.live_files() {
                    carried.remove(&file.path.to_string());
                }
            }
        }
        self.all_usable(&Vec::from_iter(carried)).await
    }

    async fn manifests(&self, list: &str) -> Result<BTreeSet<Arc<str>>> {
        let list =
            ManifestList::parse(list, &self.files.require(list).await?).map_err(unreadable)?;
        Ok(list.manifests.iter().map(|it| Arc::clone(&it.path)).collect())
    }

    async fn manifest(&self, path: &Arc<str>) -> Result<Manifest> {
        Manifest::parse(path, &self.files.require(path).await?).map_err(unreadable)
    }

    async fn all_usable(&self, files: &[String]) -> Result<()> {
        for files in files.chunks(CHECKS_IN_FLIGHT_MAX) {
            let checks = Vec::from_iter(files.iter().map(|file| self.usable(file)));
            try_join_all(checks).await?;
        }
        Ok(())
    }

    async fn usable(&self, file: &str) -> Result<()> {
        self.unlisted(file)?;
        let Some(file) = self.own(file) else { return Ok(()) };
        match self.files.storage.client(&file).head(file.path()).await {
            Ok(_) => Ok(()),
            Err(object_store::Error::NotFound { .. }) => Err(table_files::missing(&file)),
            Err(error) => Err(storage_failure(&format!("look for {file}"), &error)),
        }
    }

    fn unlisted(&self, file: &str) -> Result<()> {
        let Some(hash) = self.own(file).as_ref().map(hash) else { return Ok(()) };
        if self.lists.iter().any(|list| list.binary_search(&hash).is_ok()) {
            return Err(bad_request(format!(
                "the commit names {file}, which maintenance is deleting as unused; write the data \
                 again, to a file with another name"
            )));
        }
        Ok(())
    }

    /// Maintenance deletes only in the table's folders.
    fn own(&self, file: &str) -> Option<Location> {
        Location::parse(file).ok().filter(|it| self.files.table.owns(it))
    }
}

/// Each line begins with a file, with or without its scheme. A tab ends the name.
pub(crate) fn listed_files(list: &[u8]) -> impl Iterator<Item = Location> {
    list.split(|byte| *byte == b'\n').filter_map(|line| {
        let file = str::from_utf8(line).ok()?.split('\t').next()?;
        Location::parse(file).or_else(|_| Location::parse(&format!("s3://{file}"))).ok()
    })
}

fn hash(file: &Location) -> u64 {
    let mut hasher = DefaultHasher::new();
    (file.bucket(), file.path()).hash(&mut hasher);
    hasher.finish()
}

/// A damaged parent must not prevent the commit that repairs the table.
fn unless_damaged<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if error.kind == Kind::BadRequest => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn unreadable(fault: nilas_iceberg::fault::Fault) -> Error {
    bad_request(format!("the commit names a file that cannot be read; write it again: {fault}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_listed_file_is_found_under_every_scheme(
            key in "[ab%# é]{1,4}(/[ab%=:]{1,3}){0,2}", scheme in "(s3://|s3a://|)", rest in "(\t[0-9\t]{0,4}|)",
        ) {
            let list = format!("# s3://lake/other\n\n{scheme}lake/{key}{rest}\n");
            let expected = Location::parse(&format!("s3n://lake/{key}")).unwrap();
            let found = Vec::from_iter(listed_files(list.as_bytes()).map(|it| hash(&it)));
            prop_assert_eq!(found, [hash(&expected)]);
        }
    }
}
