//! Deletion lists: text files with `bucket/key`, a tab and a size on each line, which table properties name.
//! A list only proposes. It may be old, copied from another lake, or written by anyone who can write the table, so a
//! file goes only if it lies in the table's folders and a version of the table that has the list does not reach it.

use std::sync::Arc;

use datafusion::execution::memory_pool::MemoryReservation;
use nilas_iceberg::maintenance::DELETION_LIST_PREFIX;
use object_store::ObjectStoreExt;
use object_store::path::Path;

use super::draft::Draft;
use super::folders::Folders;
use super::reach::{MEMBER_BYTES, Reach};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::service::Query;
use crate::write::memory::reservation;
use crate::write::uncommitted::{Uncommitted, delete_files};
use crate::write::{random_uuid, update_metadata};

/// The deletion of this many is recorded at once, well within a query's time limit.
pub(crate) const FILES_PER_LIST_MAX: usize = 10_000;
const LIST_BYTES_MAX: u64 = 64 << 20;
/// How the name of a list of orphans ends.
const ORPHANS_EXTENSION: &str = "orphans.deletions";

/// A file that may be deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct File {
    pub path: Path,
    /// 0 if it is unknown, as for a manifest list.
    pub bytes: u64,
}

/// Files, charged to a query's memory.
pub(crate) struct Files {
    pub all: Vec<File>,
    memory: MemoryReservation,
}

impl Files {
    pub(crate) fn new(query: &Query) -> Self {
        Self { all: Vec::new(), memory: reservation(query, "files to delete") }
    }

    pub(crate) fn push(&mut self, file: File) -> Result<()> {
        // The text is also needed for a list.
        self.memory.try_grow(MEMBER_BYTES + 2 * file.path.as_ref().len())?;
        self.all.push(file);
        Ok(())
    }
}

/// A stored list.
pub(crate) struct List {
    property: String,
    pub location: String,
    pub listed_ms: i64,
    /// The size of its files.
    pub bytes: u64,
}

/// What has been deleted.
#[derive(Clone, Copy, Default)]
pub(crate) struct Deleted {
    pub files: u64,
    pub bytes: u64,
}

/// Why files are deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Expiry,
    Orphan,
    OldMetadata,
    Purge,
}

impl Cause {
    /// As the journal says it.
    fn reason(self) -> &'static str {
        match self {
            Self::Expiry => "only expired snapshots used it",
            Self::Orphan => "an orphan, which no snapshot names",
            Self::OldMetadata => "left the metadata log",
            Self::Purge => "a drop with a purge",
        }
    }
}

impl Deleted {
    /// Records files in the journal, deletes them, and counts them.
    pub(crate) async fn delete(
        &mut self,
        query: &Query,
        table: &Table,
        mut files: Vec<File>,
        cause: Cause,
    ) -> Result<()> {
        Folders::of(table)?.spare_earlier_files(table, &mut files).await?;
        let entry = |it: &File| (format!("s3://{}", it.path), Some(it.bytes).filter(|it| *it > 0));
        for files in files.chunks(FILES_PER_LIST_MAX) {
            let (entries, lakehouse) =
                (Vec::from_iter(files.iter().map(entry)), &query.service.lakehouse);
            Box::pin(lakehouse.record_deletion(&query.caller, table, &entries, cause.reason()))
                .await?;
        }
        self.files += files.len() as u64;
        self.bytes = self.bytes.saturating_add(total_bytes(&files));
        delete_files(table.store(), files.into_iter().map(|it| it.path).collect()).await
    }
}

fn total_bytes(files: &[File]) -> u64 {
    files.iter().map(|it| it.bytes).fold(0, u64::saturating_add)
}

/// The table's lists, oldest first.
pub(crate) fn registered(table: &Table) -> Vec<List> {
    let properties = table.metadata.properties().iter();
    let mut lists: Vec<_> = properties.filter_map(|(name, it)| List::parse(name, it)).collect();
    lists.sort_by_key(|it| it.listed_ms);
    lists
}

/// Writes lists with `files`, and adds them to a commit. The result removes them again, unless it is protected.
/// None if the storage refuses them: the table buckets of some catalogs accept only Iceberg's own kinds of file.
pub(crate) async fn stage(
    query: &Query,
    table: &Table,
    files: &[File],
    cause: Cause,
    commit: &mut Draft,
) -> Result<Option<Uncommitted>> {
    let (mut draft, now_ms) = (Draft::default(), super::now_ms(query));
    for files in files.chunks(FILES_PER_LIST_MAX) {
        let extension = if cause == Cause::Orphan { ORPHANS_EXTENSION } else { "deletions" };
        let location = draft.add_file(table, extension, encode(files).into_bytes())?;
        let (bytes, random) = (total_bytes(files), random_uuid()?.as_fields().0);
        draft
            .set_property(format!("{DELETION_LIST_PREFIX}{now_ms}-{bytes}-{random:08x}"), location);
    }
    let staged = match draft.stage(table).await {
        Err(error) if error.kind == ErrorKind::Forbidden && !table.is_in_built_in_catalog() => {
            return Ok(None);
        }
        staged => staged?,
    };
    commit.set.append(&mut draft.set);
    Ok(Some(staged))
}

/// Commits lists with the orphans `files`, and updates `table`. Returns whether it has them.
pub(crate) async fn register(
    query: &Query,
    table: &mut Arc<Table>,
    files: &[File],
) -> Result<bool> {
    let mut draft = Draft::default();
    let Some(mut staged) = stage(query, table, files, Cause::Orphan, &mut draft).await? else {
        return Ok(false);
    };
    staged.protect();
    *table = commit(query, table, &draft).await?;
    Ok(draft.is_applied(table))
}

/// Returns the table as it is afterwards.
async fn commit(query: &Query, table: &Arc<Table>, draft: &Draft) -> Result<Arc<Table>> {
    if draft.is_empty() {
        return Ok(Arc::clone(table));
    }
    update_metadata(query, table, draft.updates(), &|now| draft.is_applied(now)).await
}

/// Deletes the files of the first `lists`, about as many as one list can have, and then those lists.
/// `used` must be complete for a version of the table that has them. Returns the table as it is afterwards.
pub(crate) async fn carry_out_some(
    query: &Query,
    table: &Arc<Table>,
    lists: &mut Vec<List>,
    used: &Reach,
    deleted: &mut Deleted,
) -> Result<Arc<Table>> {
    super::require_gc(table)?;
    let (folders, enough) = (Folders::of(table)?, deleted.files + FILES_PER_LIST_MAX as u64);
    let (mut draft, mut finished) = (Draft::default(), Vec::new());
    while !lists.is_empty() && deleted.files < enough {
        let list = lists.remove(0);
        let mut files = list.read(table, &folders).await?;
        files.retain(|it| !used.contains(&it.path));
        let is_orphans = list.location.ends_with(ORPHANS_EXTENSION);
        let cause = if is_orphans { Cause::Orphan } else { Cause::Expiry };
        deleted.delete(query, table, files, cause).await?;
        finished.extend(list.own_path(table, &folders));
        draft.remove_property(list.property);
    }
    let table = commit(query, table, &draft).await?;
    delete_files(table.store(), finished).await?;
    Ok(table)
}

impl List {
    fn parse(property: &str, location: &str) -> Option<Self> {
        let mut parts = property.strip_prefix(DELETION_LIST_PREFIX)?.split('-');
        let (listed_ms, bytes) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(Self {
            property: property.to_owned(),
            location: location.to_owned(),
            listed_ms,
            bytes,
        })
    }

    fn own_path(&self, table: &Table, folders: &Folders) -> Option<Path> {
        let path = table.path(&self.location).ok()?;
        (folders.contains(&path) && path.extension() == Some("deletions")).then_some(path)
    }

    /// Its files in the table's folders. A list that is missing, or is another table's, has none.
    pub(crate) async fn read(&self, table: &Table, folders: &Folders) -> Result<Vec<File>> {
        let Some(path) = self.own_path(table, folders) else { return Ok(Vec::new()) };
        let content = match table.store().get(&path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(Vec::new()),
            Ok(response) if response.meta.size > LIST_BYTES_MAX => return Ok(Vec::new()),
            response => response?.bytes().await?,
        };
        let mut files = decode(&String::from_utf8_lossy(&content));
        files.retain(|it| folders.contains(&it.path));
        Ok(files)
    }
}

/// A path has no control characters.
fn encode(files: &[File]) -> String {
    let lines: Vec<_> = files.iter().map(|it| format!("{}\t{}\n", it.path, it.bytes)).collect();
    lines.concat()
}

/// A line needs its tab, since a path that is cut off could name another file.
fn decode(text: &str) -> Vec<File> {
    let file = |line: &str| {
        let (path, bytes) = line.split_once('\t')?;
        Some(File { path: Path::parse(path).ok()?, bytes: bytes.parse().ok()? })
    };
    text.lines().filter_map(file).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_list_that_is_cut_off_names_no_other_file(
            names in prop::collection::vec(("b/[a%#= é]{1,6}", any::<u64>()), 0..5),
            length in 0..100_usize,
        ) {
            let files = names.into_iter().map(|(name, bytes)| File { path: Path::parse(name).unwrap(), bytes });
            let files: Vec<File> = files.collect();
            let text = encode(&files);
            prop_assert_eq!(&decode(&text), &files);
            let cut = decode(&text.chars().take(length).collect::<String>());
            prop_assert!(cut.iter().zip(&files).all(|(read, written)| read.path == written.path));
        }
    }
}
