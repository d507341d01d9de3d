//! Finds other users of a table's location, by the metadata files that the table does not know.
//! They can belong to a table in a subfolder, to one with the same location, or to later versions of this table that
//! its catalog has not seen. The files of all three would look like orphans.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use flate2::read::MultiGzDecoder;
use futures::{StreamExt, TryStreamExt, stream};
use memchr::memmem;
use object_store::path::Path;

use super::folders::Folders;
use super::lists::File;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Table, is_missing_file};

/// The start of each is read before it is deleted.
const OLD_FILES_MAX: usize = 10_000;
/// Of the files that stay, only the newest are read.
const KEPT_FILES_MAX: usize = 1000;
const READS_IN_FLIGHT_MAX: usize = 16;
/// Most writers put the table's UUID first.
const START_BYTES: u64 = 4096;
const JSON_BYTES_MAX: u64 = 16 << 20;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The metadata files in a table's location that are not in its log.
pub(crate) struct Neighbours {
    metadata_folder: String,
    version: Option<u64>,
    /// The folders of the tables within the location.
    nested: BTreeSet<String>,
    /// Those that can be deleted, if they are this table's.
    pub old: Vec<File>,
    /// Whether there are more of them.
    pub is_partial: bool,
    /// The time, path and size of the others.
    kept: BTreeSet<(i64, Path, u64)>,
    /// The one with the highest version.
    latest: Option<(u64, Path)>,
}

impl Neighbours {
    pub(crate) fn new(table: &Table, folders: &Folders) -> Self {
        Self {
            metadata_folder: format!("{}metadata", folders.location),
            version: version(&table.metadata_location),
            nested: BTreeSet::new(),
            old: Vec::new(),
            is_partial: false,
            kept: BTreeSet::new(),
            latest: None,
        }
    }

    pub(crate) fn add(&mut self, file: File, written_ms: i64, is_old: bool) {
        let folder = file.path.as_ref().rsplit_once('/').map_or("", |(folder, _)| folder);
        if folder != self.metadata_folder {
            self.nested.insert(format!("{}/", folder.strip_suffix("/metadata").unwrap_or(folder)));
            return;
        }
        let version = version(file.path.as_ref());
        self.latest = self.latest.take().max(version.map(|it| (it, file.path.clone())));
        // A later version may be on its way into the catalog.
        if !is_old || version.is_none() || version > self.version {
            self.kept.insert((written_ms, file.path, file.bytes));
            if self.kept.len() > KEPT_FILES_MAX {
                self.kept.pop_first();
            }
        } else if self.old.len() < OLD_FILES_MAX {
            self.old.push(file);
        } else {
            self.is_partial = true;
        }
    }

    pub(crate) fn is_in_nested_table(&self, path: &Path) -> bool {
        let text: &str = path.as_ref();
        text.match_indices('/').any(|(end, _)| self.nested.contains(&text[..=end]))
    }

    fn files(&self) -> Vec<File> {
        let kept = self.kept.iter().cloned().map(|(_, path, bytes)| File { path, bytes });
        kept.chain(self.old.iter().cloned()).collect()
    }

    /// Describes the evidence that another table has the same location.
    pub(crate) async fn find_other_table(&self, table: &Table) -> Result<Option<String>> {
        let files = self.files();
        let check = move |file: File| async move {
            let uuid = format!("\"{}\"", table.metadata.uuid());
            let is_foreign = mentions(table, &file, &uuid).await? == Some(false);
            Ok::<_, QueryError>(is_foreign.then_some(file.path))
        };
        let mut checks = stream::iter(files).map(check).buffered(READS_IN_FLIGHT_MAX).boxed();
        while let Some(foreign) = checks.try_next().await? {
            if let Some(path) = foreign {
                return Ok(Some(format!(
                    "another table shares its location, as {path} shows; delete that table's \
                     metadata files if it is no longer used"
                )));
            }
        }
        Ok(None)
    }

    /// `current` was loaded after the listing. A commit that has failed, or is in flight, is one version ahead of it.
    pub(crate) fn check_versions(&self, current: &Table) -> Result<()> {
        match (&self.latest, version(&current.metadata_location)) {
            (Some((latest, path)), Some(known)) if latest.saturating_sub(known) > 1 => {
                Err(ErrorKind::Internal.error(format!(
                    "no file of {} is deleted, because {path} is a later version than its catalog \
                     has, as after a restore or when another catalog has the table too; register \
                     that file, or delete the later metadata files",
                    current.name
                )))
            }
            _ => Ok(()),
        }
    }

    /// Commits, also those of maintenance, catch up with the numbers of later versions. Those then show as a file that
    /// the log of the surveyed `table` skips, and that another file continues, as none does after a failed commit.
    pub(crate) async fn check_forks(&self, table: &Table) -> Result<()> {
        let oldest =
            table.metadata.metadata_log().first().and_then(|it| version(&it.metadata_file));
        let (Some(oldest), Some(newest)) = (oldest, self.version) else { return Ok(()) };
        let mut by_version = BTreeMap::<u64, Vec<File>>::new();
        for file in self.files() {
            if let Some(number) = version(file.path.as_ref()) {
                by_version.entry(number).or_default().push(file);
            }
        }
        let mut pairs = Vec::new();
        for (number, skipped) in by_version.iter().filter(|it| (oldest..=newest).contains(it.0)) {
            for next in by_version.get(&number.saturating_add(1)).into_iter().flatten() {
                pairs.extend(skipped.iter().map(|it| (it.path.clone(), next.clone())));
            }
        }
        for (skipped, next) in pairs {
            if mentions(table, &next, skipped.filename().unwrap_or_default()).await? == Some(true) {
                return Err(ErrorKind::Internal.error(format!(
                    "no file of {} is deleted, because {} has commits that its catalog lacks, as \
                     after a restore or when another catalog has the table too; delete the metadata \
                     files of those commits if nobody needs them",
                    table.name, next.path
                )));
            }
        }
        Ok(())
    }
}

/// The number in `00007-UUID.metadata.json` or `v7.metadata.json`.
fn version(location: &str) -> Option<u64> {
    let name = location.rsplit('/').next()?.trim_start_matches('v');
    name.split(['-', '.']).next()?.parse().ok()
}

/// Whether a metadata file contains `text`. None if it is empty or gone.
async fn mentions(table: &Table, file: &File, text: &str) -> Result<Option<bool>> {
    if file.bytes == 0 {
        return Ok(None);
    }
    let location = format!("s3://{}", file.path);
    for length in [START_BYTES, JSON_BYTES_MAX] {
        let mut json = match table.read(&location, Some(0..length.min(file.bytes))).await {
            Err(error) if is_missing_file(&error) => return Ok(None),
            content => content?,
        };
        if json.starts_with(&GZIP_MAGIC) {
            let mut inflated = Vec::new();
            // The stream is cut off, so it ends with an error.
            _ = MultiGzDecoder::new(&json[..]).take(JSON_BYTES_MAX).read_to_end(&mut inflated);
            json = inflated.into();
        }
        if memmem::find(&json, text.as_bytes()).is_some() {
            return Ok(Some(true));
        }
    }
    Ok(Some(false))
}
