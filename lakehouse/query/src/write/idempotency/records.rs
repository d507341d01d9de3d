//! The files that hold the idempotency keys of expired snapshots: records of 64 bytes, sorted by the key's hash.
//! A record has the first 16 bytes of the key's SHA-256 and of the request's digest, and then the snapshot's sequence
//! number, time, ID and row count as big-endian 64-bit integers. A count of -1 stands for a malformed summary.

use iceberg::spec::Snapshot;
use nilas_iceberg::idempotency::KEY;
use sha2::{Digest, Sha256};

use super::{DIGEST, ROWS};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;

pub(crate) const RECORD_BYTES: usize = 64;
/// What a lookup reads at once. Hashes are uniform, so its first guess is rarely off by more than one block.
const BLOCK_RECORDS: usize = 1024;

/// Orders the snapshots of one history: the sequence number, which format version 1 lacks, and the time.
pub(crate) type Position = (i64, i64);

pub(crate) fn position(snapshot: &Snapshot) -> Position {
    (snapshot.sequence_number(), snapshot.timestamp_ms())
}

/// One commit with an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub hash: u128,
    pub digest: u128,
    pub position: Position,
    pub snapshot_id: i64,
    pub rows: i64,
}

pub(crate) fn hash(key: &str) -> u128 {
    shortened(&Sha256::digest(key))
}

/// The first 16 bytes, or 0 if there are fewer.
pub(crate) fn shortened(digest: &[u8]) -> u128 {
    digest.first_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes))
}

impl Record {
    /// None for a commit without a key.
    pub(crate) fn of(snapshot: &Snapshot) -> Option<Self> {
        let summary = &snapshot.summary().additional_properties;
        let digest = summary.get(DIGEST).and_then(|text| hex::decode(text).ok());
        Some(Self {
            hash: hash(summary.get(KEY)?),
            digest: shortened(&digest.unwrap_or_default()),
            position: position(snapshot),
            snapshot_id: snapshot.snapshot_id(),
            rows: summary.get(ROWS).and_then(|rows| rows.parse().ok()).unwrap_or(-1),
        })
    }
}

/// The file with the latest record of each key.
pub(crate) fn encode(mut records: Vec<Record>) -> Vec<u8> {
    records.sort_unstable_by_key(|it| (it.hash, std::cmp::Reverse(it.position)));
    records.dedup_by_key(|it| it.hash);
    let mut file = Vec::with_capacity(records.len() * RECORD_BYTES);
    for Record { hash, digest, position, snapshot_id, rows } in records {
        file.extend([hash, digest].map(u128::to_be_bytes).as_flattened());
        file.extend(
            [position.0, position.1, snapshot_id, rows].map(i64::to_be_bytes).as_flattened(),
        );
    }
    file
}

/// None if the hashes do not ascend, as in a file that is zeroed or overwritten.
fn decode(bytes: &[u8]) -> Option<Vec<Record>> {
    let records = bytes.as_chunks::<RECORD_BYTES>().0.iter().map(|record| {
        let number = |index: usize| i64::from_be_bytes(record.as_chunks::<8>().0[index]);
        Record {
            hash: shortened(record),
            digest: shortened(&record[16..]),
            position: (number(4), number(5)),
            snapshot_id: number(6),
            rows: number(7),
        }
    });
    let records: Vec<Record> = records.collect();
    let hashes = [0].into_iter().chain(records.iter().map(|it| it.hash));
    hashes.is_sorted_by(|left, right| left < right).then_some(records)
}

/// The records from `start` to `end`.
pub(crate) async fn read(
    table: &Table,
    file: &str,
    start: usize,
    end: usize,
) -> Result<Vec<Record>> {
    let offset = |index: usize| index.saturating_mul(RECORD_BYTES) as u64;
    let bytes = table.read(file, Some(offset(start)..offset(end))).await?;
    decode(&bytes).ok_or_else(|| ErrorKind::Internal.error(format!("the file {file} is damaged")))
}

/// Searches a file of `count` records.
pub(crate) async fn find(
    table: &Table,
    file: &str,
    count: usize,
    hash: u128,
) -> Result<Option<Record>> {
    table.permit(file)?;
    let mut blocks = 0..count.div_ceil(BLOCK_RECORDS);
    let guess = (((hash >> 64) * count as u128) >> 64) as usize / BLOCK_RECORDS;
    while !blocks.is_empty() {
        let block = guess.clamp(blocks.start, blocks.end - 1);
        let start = block * BLOCK_RECORDS;
        let end = count.min(start.saturating_add(BLOCK_RECORDS));
        let load = async {
            let records = read(table, file, start, end).await?;
            Ok::<_, QueryError>((records, (end - start) * RECORD_BYTES))
        };
        // The key needs no version, since `Draft::add_file` names the file by a random UUID.
        let records = table.cached((file, start, end), load).await?;
        table.authorise(file).await?;
        match records.binary_search_by_key(&hash, |it| it.hash) {
            Ok(index) => return Ok(Some(records[index])),
            Err(0) => blocks.end = block,
            Err(index) if index == records.len() => blocks.start = block + 1,
            Err(_) => break,
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_file_has_the_latest_record_of_each_key(
            commits in prop::collection::vec(("[a-e]", any::<u128>(), any::<[i64; 3]>()), 0..12),
        ) {
            let records = (0..).zip(commits).map(|(sequence, (key, digest, [time, snapshot_id, rows]))| {
                Record { hash: hash(&key), digest, position: (sequence, time), snapshot_id, rows }
            });
            let records: Vec<Record> = records.collect();
            let latest = std::collections::BTreeMap::from_iter(records.iter().map(|it| (it.hash, *it)));
            prop_assert_eq!(decode(&encode(records)), Some(Vec::from_iter(latest.into_values())));
        }
    }
}
