//! Finds and decodes a snapshot's index in the table's statistics files.
//! A damaged or missing index is cached as absent, so it is read, logged and counted only once.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use iceberg::spec::StatisticsFile;
use iceberg::util::snapshot::ancestors_of;
use nilas_catalog_client::statistics::{BlobEntry, FOOTER_BYTES_MAX, blob_entries, holds_index};
use nilas_search::vector::Index;

use super::{Definition, Source};
use crate::error::{ErrorKind, QueryError, Result};
use crate::write::is_automatic;

/// An estimate for one entry of a cached footer.
const ENTRY_BYTES: usize = 128;

/// Which snapshots' indexes may be used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// The snapshot's, and those before the automatic compactions that led to it.
    Own,
    Ancestors,
}

/// The newest index of a field within `reach`, if it suits the definition.
pub(super) async fn find(
    source: &Source,
    field_id: i32,
    definition: &Definition,
    reach: Reach,
) -> Result<Option<Arc<Index>>> {
    let (table, Some(snapshot_id)) = (source.table(), source.scan.snapshot_id()) else {
        return Ok(None);
    };
    let compactions = ancestors_of(&table.metadata, snapshot_id).take_while(|it| is_automatic(it));
    let own: Vec<i64> =
        compactions.filter_map(|it| it.parent_snapshot_id()).chain([snapshot_id]).collect();
    let depth = if reach == Reach::Own { own.len() } else { usize::MAX };
    let is_usable = |snapshot: i64| reach == Reach::Ancestors || own.contains(&snapshot);
    for snapshot in ancestors_of(&table.metadata, snapshot_id).take(depth) {
        let Some(file) = table.metadata.statistics_for_snapshot(snapshot.snapshot_id()) else {
            continue;
        };
        let location = &file.statistics_path;
        if !holds_index(location) || table.permit(location).is_err() {
            continue;
        }
        let version = match table.version(location).await {
            // The file has been deleted.
            Err(error) if error.kind == ErrorKind::Internal => continue,
            result => result?,
        };
        let key = (location, file.file_size_in_bytes, version);
        let entries = table.cached(key, or_absent(source, file, read_footer(source, file))).await?;
        let mut entries = entries.iter().flatten();
        let Some(entry) = entries.find(|entry| entry.indexed_field() == Some(field_id)) else {
            continue;
        };
        if !is_usable(entry.snapshot_id) {
            break;
        }
        match table.authorise(location).await {
            // The file has been deleted since its footer was cached.
            Err(error) if error.kind == ErrorKind::Internal => continue,
            result => result?,
        }
        let load = or_absent(source, file, read_index(source, file, entry));
        if let Some(index) = &*table.cached((key, field_id), load).await? {
            return Ok(Some(Arc::clone(index)).filter(|index| definition.can_use(index)));
        }
    }
    Ok(None)
}

/// Turns a fault of the file into an absent value. Other failures, such as an unreachable node, are not cached.
async fn or_absent<T>(
    source: &Source,
    file: &StatisticsFile,
    read: impl Future<Output = Result<(T, usize)>>,
) -> Result<(Option<T>, usize)> {
    match Box::pin(read).await {
        Ok((value, bytes)) => Ok((Some(value), bytes)),
        Err(error) if error.kind == ErrorKind::Internal => {
            source.query.service.searches.counters.damaged_indexes.fetch_add(1, Relaxed);
            tracing::warn!(
                "the vector index of {} in {} cannot be read, so searches are exact until it is \
                 built again: {error}",
                source.table().name,
                file.statistics_path
            );
            Ok((None, 0))
        }
        Err(error) => Err(error),
    }
}

async fn read_footer(source: &Source, file: &StatisticsFile) -> Result<(Vec<BlobEntry>, usize)> {
    let size = file.file_size_in_bytes.max(0) as u64;
    let length = (file.file_footer_size_in_bytes.max(0) as u64).min(FOOTER_BYTES_MAX);
    let range = size.saturating_sub(length)..size;
    let tail = source.table().read(&file.statistics_path, Some(range)).await?;
    let mut entries = blob_entries(&tail).ok_or_else(|| damaged("its footer is damaged"))?;
    entries.retain(|entry| entry.indexed_field().is_some());
    let bytes = entries.len() * ENTRY_BYTES;
    Ok((entries, bytes))
}

async fn read_index(
    source: &Source,
    file: &StatisticsFile,
    entry: &BlobEntry,
) -> Result<(Arc<Index>, usize)> {
    let range = entry.range();
    let length = range.end - range.start;
    if length > source.query.service.search.cache_bytes {
        return Err(damaged("it is larger than search.cache_bytes"));
    }
    let _permit = source.reserve(2 * length).await;
    let blob = source.table().read(&file.statistics_path, Some(range)).await?;
    let index = Index::decode(&blob).map_err(damaged)?;
    if (Some(index.field_id()), index.snapshot_id()) != (entry.indexed_field(), entry.snapshot_id) {
        return Err(damaged("the blob and the footer name different columns or snapshots"));
    }
    let bytes = index.bytes();
    Ok((Arc::new(index), bytes))
}

fn damaged(reason: impl ToString) -> QueryError {
    ErrorKind::Internal.error(reason.to_string())
}
