//! Recognises what a store holds, and formats one that is blank or has never held data. Anything else is left
//! untouched, because it may be the only copy of acknowledged writes.
//! Formatting first writes a marker that the superblock later replaces, so an interrupted run can be told from a
//! store whose superblock was lost.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use nilas_base::MIB;
use nilas_ec::store::{PAGE_BYTES, Superblock, SuperblockError};

use super::ClusterIds;
use super::problem::{Problem, failed};
use super::unused::is_unused;

/// How much of the start must be zero. It covers the headers of common filesystems and partition tables.
const BLANK_BYTES: u64 = MIB;
const MARKER: &[u8] = b"This Nilas write-back store is being formatted and holds no data.\n";

/// The superblock of a usable store, or `None` if the file may be formatted as `wanted`. Its cluster must be one of `ids`.
/// With `renews_id`, an unused store is formatted even if it fits the settings.
pub(super) fn recognise(
    file: &File,
    wanted: &Superblock,
    ids: &ClusterIds,
    renews_id: bool,
) -> Result<Option<Superblock>, Problem> {
    let length = length(file)?;
    let read = |offset: u64, bytes: u64| {
        let mut buffer = vec![0; bytes as usize];
        let present = length.saturating_sub(offset).min(bytes) as usize;
        file.read_exact_at(&mut buffer[..present], offset).map_err(failed("read")).map(|()| buffer)
    };
    let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let first = read(0, PAGE_BYTES)?;
    if first == marker_page() {
        return Ok(None);
    }
    if is_zero(&first) {
        let pages = wanted.initial_pages().into_iter();
        let ranges = pages.map(|(offset, page)| (offset, page.len() as u64));
        for (offset, bytes) in ranges.chain([(0, BLANK_BYTES)]) {
            if !is_zero(&read(offset, bytes)?) {
                return Err(Problem::NotBlank);
            }
        }
        return Ok(None);
    }
    let differs = |it: &Superblock| renews_id || !ids.has(it.cluster) || it.bytes != wanted.bytes;
    match Superblock::decode(&first) {
        Ok(found) if differs(&found) && length >= found.bytes && is_unused(file, &found) => {
            Ok(None)
        }
        Ok(found) if !ids.has(found.cluster) => Err(Problem::OtherCluster),
        Ok(found) if length < found.bytes => Err(Problem::Truncated { length, bytes: found.bytes }),
        Ok(found) => Ok(Some(found)),
        Err(SuperblockError::Foreign) => Err(Problem::Foreign),
        Err(SuperblockError::Version(version)) => Err(Problem::Version(version)),
        Err(SuperblockError::Damaged) => Err(Problem::Damaged),
    }
}

/// Whether the file starts as a store does.
pub(super) fn has_superblock(file: &File) -> bool {
    let mut first = vec![0; PAGE_BYTES as usize];
    file.read_exact_at(&mut first, 0).is_ok() && Superblock::decode(&first).is_ok()
}

/// Writes the marker. It must be durable before [`finish_formatting`].
pub(super) fn begin_formatting(file: &File) -> Result<(), Problem> {
    file.write_all_at(&marker_page(), 0).map_err(failed("written"))
}

/// Writes the lane headers, and the superblock once they are durable.
pub(super) fn finish_formatting(file: &File, superblock: &Superblock) -> Result<(), Problem> {
    let pages = superblock.initial_pages();
    let (headers, last) = pages.split_at(pages.len() - 1);
    for step in [headers, last] {
        for (offset, page) in step {
            file.write_all_at(page, *offset).map_err(failed("written"))?;
        }
        file.sync_all().map_err(failed("synced"))?;
    }
    Ok(())
}

/// The length of a file or a block device.
pub(super) fn length(mut file: &File) -> Result<u64, Problem> {
    file.seek(SeekFrom::End(0)).map_err(failed("measured"))
}

fn marker_page() -> Vec<u8> {
    let mut page = MARKER.to_vec();
    page.resize(PAGE_BYTES as usize, 0);
    page
}
