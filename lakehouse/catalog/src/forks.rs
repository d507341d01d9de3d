//! Finds the commits that another catalog has made to a table, by the metadata files that it leaves in the table's folder.
//!
//! A crash during one of our own commits leaves a file that is in no log too. To tell the two apart, the UUID in the
//! name of each file that this catalog writes ends with its mark, and with the version since which it has written all
//! of them. A file from that version on that lacks the mark is not an ancestor, however long ago it was written.

use std::collections::BTreeSet;

use futures::TryStreamExt;
use object_store::ObjectStore;
use object_store::path::Path;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::Catalog;
use crate::commit::version_after;
use crate::error::{Kind, Result, storage_failure};
use crate::location::Location;
use crate::metadata::Metadata;
use crate::state::Entry;

const ENDING: &str = ".metadata.json";

/// Tells this catalog's metadata files from others. It follows from `platform.location`, so a copy has another.
#[derive(Clone, Copy)]
pub(crate) struct Mark(u32);

impl Mark {
    pub(crate) fn of(root: &Location) -> Self {
        let hash = Sha256::digest(format!("{}/{}", root.bucket(), root.prefix()));
        // The first two bits are the variant of the UUID.
        Self(u32::from_be_bytes([0x80 | (hash[0] >> 2), hash[1], hash[2], hash[3]]))
    }

    /// The name of the metadata file that follows `previous`.
    pub(crate) fn next_name(self, previous: Option<&Path>) -> String {
        let version = previous.map_or(0, version_after);
        let since = previous.map_or(0, |it| self.first_own_version(it));
        let end = (u64::from(self.0) << 32) | since.min(u64::from(u32::MAX));
        let uuid = Uuid::from_u64_pair(Uuid::new_v4().as_u64_pair().0, end);
        format!("{version:05}-{uuid}{ENDING}")
    }

    /// Whether this catalog has written a metadata file.
    pub(crate) fn is_on(self, file: &Path) -> bool {
        self.read(file).is_some()
    }

    /// The version in the UUID of a file that has this mark.
    fn read(self, file: &Path) -> Option<u64> {
        let (_, uuid) = file.filename()?.strip_suffix(ENDING)?.split_once('-')?;
        let (_, end) = Uuid::try_parse(uuid).ok()?.as_u64_pair();
        (end >> 32 == u64::from(self.0)).then_some(end & u64::from(u32::MAX))
    }

    /// The version from which all ancestors and successors of `current` have this mark.
    fn first_own_version(self, current: &Path) -> u64 {
        self.read(current).unwrap_or_else(|| version(current) + 1)
    }
}

impl Catalog {
    /// A metadata file of the table that another catalog has written. `metadata` is absent if the table is damaged.
    pub(crate) async fn find_fork(
        &self,
        table: &Entry,
        metadata: Option<&Metadata>,
    ) -> Result<Option<Location>> {
        let (mark, current) = (Mark::of(&self.storage.root), table.metadata.path());
        let logged = metadata.map(Metadata::logged_files).unwrap_or_default();
        let mut known: BTreeSet<Path> =
            logged.iter().flat_map(|it| Location::parse(it)).map(|it| it.path().clone()).collect();
        known.insert(current.clone());
        // The log can show the ancestors from before the first mark.
        let first =
            known.iter().map(|it| version(it) + 1).fold(mark.first_own_version(current), u64::min);
        let mut folders = vec![table.metadata.parent(), table.location.join("metadata")];
        folders.dedup();
        for folder in folders {
            let failure = |error| storage_failure(&format!("list {folder}"), &error);
            let mut listing = self.storage.client(&folder).list(Some(folder.path()));
            while let Some(object) = listing.try_next().await.map_err(failure)? {
                let path = object.location;
                if path.as_ref().trim_end_matches(".gz").ends_with(ENDING)
                    && version(&path) >= first
                    && mark.read(&path).is_none()
                    && !known.contains(&path)
                    && let Ok(file) = Location::parse(&format!("s3://{}/{path}", folder.bucket()))
                    && self.may_belong_to(&file, metadata.and_then(Metadata::uuid)).await?
                {
                    return Ok(Some(file));
                }
            }
        }
        Ok(None)
    }

    /// The file is not parsed, because another catalog may have upgraded its format.
    async fn may_belong_to(&self, file: &Location, table: Option<Uuid>) -> Result<bool> {
        let Some(uuid) = table else { return Ok(true) };
        match self.files.read_json(file).await {
            Ok(json) => Ok(String::from_utf8_lossy(&json).contains(&format!("\"{uuid}\""))),
            Err(error) if error.kind == Kind::DamagedTable => Ok(true),
            Err(error) => Err(error),
        }
    }
}

/// 0 for a name without a number.
fn version(file: &Path) -> u64 {
    version_after(file).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn names_remember_the_first_commit_of_their_catalog(turns in prop::collection::vec(0..2_usize, 1..20)) {
            let marks = ["s3://b/lake", "s3://b/copy"].map(|it| Mark::of(&Location::parse(it).unwrap()));
            let (mut previous, mut since) = (None, 0);
            for (number, &turn) in turns.iter().enumerate() {
                if turns[since] != turn {
                    since = number;
                }
                let file = Path::from(marks[turn].next_name(previous.as_ref()));
                prop_assert_eq!(version(&file), number as u64);
                prop_assert_eq!(marks[turn].read(&file), Some(since as u64));
                prop_assert_eq!(marks[1 - turn].read(&file), None);
                previous = Some(file);
            }
        }
    }
}
