//! Leaves out the rows that a copy-on-write commit only copied from a removed file to an added one.
//! Rows are compared by a 128-bit digest, as multisets. If the digests exceed half of the query's
//! memory, the files are read several times, each time for a share of the digests. The result is
//! cached, because each page of the commit needs it.

use std::collections::BTreeSet;

use datafusion::arrow::row::{RowConverter, SortField};
use iceberg::spec::TableProperties;
use roaring::RoaringTreemap;
use sha2::{Digest, Sha256};

use super::changes::delete_identity;
use super::cursor::Change;
use super::reader::{Part, Reader, Selection};
use crate::error::Result;

/// Entries by which the list grows, so that its reservation stays close to its use.
const GROWTH_ENTRIES: usize = 8192;

/// One row. The order puts equal rows together, the deleted ones first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    digest: u128,
    change: Change,
    part: u32,
    position: u64,
}

/// Narrows the parts that are whole files to the rows that have no equal on the other side.
pub(crate) async fn exclude(reader: &Reader, parts: &mut Vec<Part>) -> Result<()> {
    let mut files: Vec<_> =
        parts.iter_mut().filter(|part| matches!(part.selection, Selection::All)).collect();
    let has = |change| files.iter().any(|part| part.change == change);
    if !(has(Change::Delete) && has(Change::Insert)) {
        return Ok(());
    }
    let compared: Vec<&Part> = files.iter().map(|part| &**part).collect();
    let locations = locations(&compared);
    let comparison = Box::pin(compare(reader, &compared));
    let changed =
        reader.table.comparison(identity(reader, &compared), &locations, comparison).await?;
    for (file, positions) in files.iter_mut().zip(changed.iter()) {
        file.selection = Selection::Positions(positions.clone());
    }
    parts.retain(|part| !matches!(&part.selection, Selection::Positions(left) if left.is_empty()));
    Ok(())
}

/// Of the data files and their delete files.
fn locations(files: &[&Part]) -> Vec<String> {
    let files = files.iter().flat_map(|part| part.task.deletes.iter().chain([&part.task.data]));
    let distinct: BTreeSet<&str> = files.map(|file| file.entry.file_path()).collect();
    distinct.into_iter().map(str::to_owned).collect()
}

/// Covers all that the result depends on: the columns, and each file with its partition and deletes.
fn identity(reader: &Reader, files: &[&Part]) -> [u8; 32] {
    let names =
        reader.table.metadata.properties().get(TableProperties::PROPERTY_DEFAULT_NAME_MAPPING);
    let mut digest = Sha256::new_with_prefix(format!("{} {names:?}", reader.schema.schema_id()));
    for Part { task, change, .. } in files {
        let deletes: Vec<_> = task.deletes.iter().map(delete_identity).collect();
        let file = task.data.entry.data_file();
        let place = (file.file_path(), task.data.spec_id, file.partition());
        digest.update(format!("{:?}", (change, place, task.data.entry.snapshot_id(), deletes)));
    }
    digest.finalize().into()
}

/// The positions in each file whose rows have no equal on the other side.
async fn compare(reader: &Reader, files: &[&Part]) -> Result<Vec<RoaringTreemap>> {
    let rows: u64 = files.iter().map(|part| part.task.data.entry.record_count()).sum();
    let bytes_max = (reader.query.service.config.query_memory_bytes / 2).max(1);
    let passes = rows.saturating_mul(size_of::<Entry>() as u64).div_ceil(bytes_max).max(1);

    let fields = reader.columns.fields().iter();
    let converter =
        RowConverter::new(fields.map(|field| SortField::new(field.data_type().clone())).collect())?;
    let memory = reader.reservation("the comparison of rewritten files");
    let mut changed = vec![RoaringTreemap::new(); files.len()];
    let mut entries = Vec::new();
    for pass in 0..passes {
        for (part, file) in (0..).zip(files) {
            let mut rows = reader.rows(&file.task, 0).await?;
            while let Some((batch, positions)) = rows.next().await? {
                let encoded = converter.convert_columns(batch.columns())?;
                for (row, position) in encoded.iter().zip(positions.values()) {
                    let digest = digest(row.data());
                    if digest % u128::from(passes) != u128::from(pass) {
                        continue;
                    }
                    if entries.len() == entries.capacity() {
                        memory.try_grow(GROWTH_ENTRIES * size_of::<Entry>())?;
                        entries.reserve_exact(GROWTH_ENTRIES);
                    }
                    let position = position.cast_unsigned();
                    entries.push(Entry { digest, change: file.change, part, position });
                }
            }
        }
        for entry in unpaired(&mut entries) {
            changed[entry.part as usize].insert(entry.position);
        }
        entries.clear();
    }
    Ok(changed)
}

fn digest(row: &[u8]) -> u128 {
    let mut half = [0; 16];
    half.copy_from_slice(&Sha256::digest(row)[..16]);
    u128::from_le_bytes(half)
}

/// What remains after each deleted row has cancelled one equal inserted row. The choice among
/// equal rows depends only on their places, so every page of a commit makes the same one.
fn unpaired(entries: &mut [Entry]) -> impl Iterator<Item = &Entry> {
    entries.sort_unstable();
    entries.chunk_by(|left, right| left.digest == right.digest).flat_map(|equal| {
        let deleted = equal.partition_point(|entry| entry.change == Change::Delete);
        let pairs = deleted.min(equal.len() - deleted);
        &equal[pairs..equal.len() - pairs]
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn unpaired_rows_are_the_difference_of_two_multisets(
            rows in prop::collection::vec((0..5u128, any::<bool>()), 0..40),
        ) {
            let entry = |(position, &(digest, is_insert)): (u64, &(u128, bool))| {
                let change = if is_insert { Change::Insert } else { Change::Delete };
                Entry { digest, change, part: 0, position }
            };
            let mut entries: Vec<_> = (0..).zip(&rows).map(entry).collect();
            let left: Vec<_> = unpaired(&mut entries).copied().collect();
            let count = |entries: &[Entry], digest, change| {
                entries.iter().filter(|each| (each.digest, each.change) == (digest, change)).count()
            };
            for digest in 0..5 {
                let inserted = count(&entries, digest, Change::Insert);
                let deleted = count(&entries, digest, Change::Delete);
                let expected = (inserted.saturating_sub(deleted), deleted.saturating_sub(inserted));
                let found =
                    (count(&left, digest, Change::Insert), count(&left, digest, Change::Delete));
                prop_assert_eq!(found, expected);
            }
        }
    }
}
