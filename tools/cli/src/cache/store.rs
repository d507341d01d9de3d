//! `nilas inspect` for a write-back store: its superblock, and what a node would recover from each lane.
//! The file is neither locked nor written, so a lane of a running node can look damaged for a moment.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_ec::log::Replica;
use nilas_ec::store::{FORMAT_VERSION, Key, PAGE_BYTES, Recovery, Superblock, SuperblockError};
use nilas_engine::startup::STORE_FILE_NAME;
use nilas_shards::device::FILE_NAME;
use serde::Serialize;

use super::device::{PageBuffer, open_direct};
use crate::output::{escape, size_text, table};

#[cfg(test)]
mod tests;

/// A store that is open for reading.
pub(super) struct Store {
    path: PathBuf,
    file: File,
    superblock: Superblock,
}

/// All that is shown.
#[derive(Serialize)]
pub(super) struct StoreReport {
    path: String,
    /// The length of the file or block device.
    bytes: u64,
    superblock: SuperblockReport,
    lanes: Vec<LaneReport>,
}

#[derive(Serialize)]
struct SuperblockReport {
    format: u32,
    store: String,
    cluster: String,
    bytes: u64,
    lanes: u16,
    batch_bytes: u32,
}

#[derive(Serialize)]
struct LaneReport {
    lane: u16,
    ring_bytes: u64,
    /// From the tail to the head.
    used_bytes: u64,
    /// The values in the index, including those that the node has yet to find unneeded.
    live_bytes: u64,
    replicas: Vec<ReplicaReport>,
    /// The records that the replicas have not released.
    records: u64,
    blobs: usize,
    chunks: u64,
    chunk_bytes: u64,
    damage: Option<String>,
}

/// One log's copy of one term.
#[derive(Serialize)]
struct ReplicaReport {
    log: u64,
    term: u64,
    fence: u64,
    first_position: u64,
    records: u64,
}

impl Store {
    /// Opens the store at a path. Returns `None` for anything else, including a directory with a cache file.
    pub(super) fn open(path: &Path) -> Result<Option<Store>, String> {
        let is_store_directory = path.is_dir() && !path.join(FILE_NAME).exists();
        let path = if is_store_directory { path.join(STORE_FILE_NAME) } else { path.to_owned() };
        let kind = path.metadata().map(|it| it.file_type());
        if !kind.is_ok_and(|it| it.is_file() || it.is_block_device()) {
            return Ok(None);
        }
        let file = open_direct(&path, 0)
            .map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
        let Ok(page) = read(&file, ByteRange::new(0, PAGE_BYTES)) else { return Ok(None) };
        match Superblock::decode(&page) {
            Ok(superblock) => Ok(Some(Store { path, file, superblock })),
            Err(SuperblockError::Foreign) if !path.ends_with(STORE_FILE_NAME) => Ok(None),
            Err(error) => Err(format!("{} cannot be inspected: {error}", path.display())),
        }
    }

    /// Reads every lane. The contents of chunks are not verified.
    pub(super) async fn inspect(&self) -> Result<StoreReport, String> {
        let Superblock { store, cluster, bytes, lanes, batch_bytes } = self.superblock;
        let mut reports = Vec::new();
        for lane in 0..lanes {
            let area = self.superblock.lane(lane);
            let recovery = Recovery::run(area, async |range| read(&self.file, range)).await;
            reports.push(LaneReport::new(lane, area.ring_bytes, recovery));
        }
        let path = self.path.display().to_string();
        let length = (&self.file).seek(SeekFrom::End(0));
        Ok(StoreReport {
            bytes: length.map_err(|error| format!("{path} cannot be read: {error}"))?,
            path,
            superblock: SuperblockReport {
                format: FORMAT_VERSION,
                store: store.to_string(),
                cluster: hex::encode(cluster),
                bytes,
                lanes,
                batch_bytes,
            },
            lanes: reports,
        })
    }
}

fn read(file: &File, range: ByteRange) -> io::Result<Bytes> {
    let length = range.len() as usize;
    let mut buffer = PageBuffer::new(length);
    file.read_exact_at(buffer.get_mut(length), range.start)?;
    Ok(Bytes::copy_from_slice(buffer.get(length)))
}

impl LaneReport {
    fn new(lane: u16, ring_bytes: u64, recovery: Recovery) -> LaneReport {
        let Recovery { ring, headers, mut damage } = recovery;
        let mut replicas = Vec::new();
        for (key, header) in &headers {
            let Key::Replica(log) = *key else { continue };
            let has_record = |term, position| ring.get(&Key::Record(log, term, position)).is_some();
            let Some(Replica { fence, copies }) = Replica::recover(header, has_record) else {
                damage.get_or_insert(format!("the header of log {} is unreadable", log.0));
                continue;
            };
            replicas.extend(copies.into_iter().map(|(term, positions)| ReplicaReport {
                log: log.0,
                term,
                fence,
                first_position: positions.start,
                records: positions.end - positions.start,
            }));
        }
        let (mut blobs, mut chunks, mut chunk_bytes) = (BTreeSet::new(), 0, 0);
        for (key, location) in ring.range(..) {
            if let Key::Chunk(chunk) = key {
                blobs.insert(chunk.blob);
                chunks += 1;
                chunk_bytes += u64::from(location.length);
            }
        }
        LaneReport {
            lane,
            ring_bytes,
            used_bytes: ring.used_bytes(),
            live_bytes: ring.live_bytes(),
            records: replicas.iter().map(|it| it.records).sum(),
            replicas,
            blobs: blobs.len(),
            chunks,
            chunk_bytes,
            damage,
        }
    }

    fn row(&self) -> [String; 9] {
        [
            self.lane.to_string(),
            size_text(self.ring_bytes),
            size_text(self.used_bytes),
            size_text(self.live_bytes),
            self.replicas.len().to_string(),
            self.records.to_string(),
            self.chunks.to_string(),
            size_text(self.chunk_bytes),
            self.damage.as_deref().map_or("none".to_owned(), escape),
        ]
    }
}

impl StoreReport {
    pub(super) fn text(&self) -> String {
        let StoreReport { path, bytes, superblock, lanes } = self;
        let heads =
            ["LANE", "SIZE", "USED", "LIVE", "LOGS", "RECORDS", "CHUNKS", "CHUNK BYTES", "DAMAGE"];
        let mut lines = vec![
            format!("path      {} ({})", escape(path), size_text(*bytes)),
            format!("format    write-back store, version {}", superblock.format),
            format!("store     {} ({})", superblock.store, size_text(superblock.bytes)),
            format!("cluster   {}\n", superblock.cluster),
            table(heads, lanes.iter().map(LaneReport::row)),
        ];
        if *bytes < superblock.bytes {
            lines.push("\nThe file is shorter than the store: it was truncated.".to_owned());
        }
        if lanes.iter().any(|lane| lane.damage.is_some()) {
            let advice = "\nIf a node is using the store, inspect it again. Otherwise keep the file \
                          until `nilas write-back status` shows complete redundancy without it.";
            lines.push(advice.to_owned());
        }
        lines.join("\n")
    }
}
