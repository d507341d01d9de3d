//! Finds the rows that hold given keys, without reading any other column.
//! The sorted digests of each data file's keys are cached, so a write reads the keys of new files only.

use datafusion::arrow::array::AsArray;
use sha2::{Digest, Sha256};

use super::index::KEY;
use crate::error::Result;
use crate::search::Source;
use crate::write::reservation;

/// Keys that are read at a time. The longest take 4 KiB.
const STEP_ROWS: usize = 16 << 10;

/// An index into the files of a [`Source`], and a position in that file.
pub(crate) type Row = (usize, u32);

/// Each key's digest with its position, sorted. Deleted rows are included, so deletes invalidate nothing.
struct FileKeys(Vec<([u8; 16], u32)>);

/// Half of the SHA-256, which is long enough to stand for the key.
pub(crate) fn digest(key: &str) -> [u8; 16] {
    *Sha256::digest(key).first_chunk().expect("SHA-256 has 32 bytes")
}

/// Every live row that holds one of `keys`, after the index of that key.
pub(crate) async fn find(source: &Source, keys: &[&str]) -> Result<Vec<(usize, Row)>> {
    let digests: Vec<[u8; 16]> = keys.iter().map(|key| digest(key)).collect();
    let mut found = Vec::new();
    for file in 0..source.files().len() {
        let identity = (source.schema_key, source.file_key(file).content);
        let stored = source.table().cached(identity, Box::pin(load(source, file))).await?;
        let mut matches = Vec::new();
        for (key, wanted) in digests.iter().enumerate() {
            let rest = &stored.0[stored.0.partition_point(|(digest, _)| digest < wanted)..];
            let equal = rest.iter().take_while(|(digest, _)| digest == wanted);
            matches.extend(equal.map(|&(_, position)| (key, (file, position))));
        }
        if !matches.is_empty()
            && let Some(live) = source.selection(file, None).await?
        {
            matches.retain(|&(_, (_, position))| live.contains(position));
        }
        found.append(&mut matches);
    }
    Ok(found)
}

async fn load(source: &Source, file: usize) -> Result<(FileKeys, usize)> {
    let count = source.files()[file].data.entry.record_count() as usize;
    let (bytes, memory) =
        (count * size_of::<([u8; 16], u32)>(), reservation(&source.query, "the keys of a file"));
    memory.try_grow(bytes)?;
    let mut digests = Vec::with_capacity(count);
    for start in (0..count).step_by(STEP_ROWS) {
        let positions = start as u32..count.min(start + STEP_ROWS) as u32;
        let rows: Vec<Row> = positions.clone().map(|position| (file, position)).collect();
        let keys = source.take(&rows, &[KEY]).await?;
        let keys = keys.column(0).as_string_view().iter();
        digests.extend(keys.map(|key| digest(key.unwrap_or_default())).zip(positions));
    }
    digests.sort_unstable();
    Ok((FileKeys(digests), bytes))
}
