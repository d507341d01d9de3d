//! Gets what planning needs: a file's footer, and the files that follow it.

use std::sync::Arc;

use nilas_cache::object::identity::NameRef;
use nilas_cache::port::scan::{ScanPort, Skipped};
use nilas_iceberg::footer::{FooterRead, read_footer};
use nilas_iceberg::manifest::{Content, File, Format};
use nilas_iceberg::mapper::TableNumber;
use nilas_origin::Signer;

use super::Name;
use super::dataset::LoadedFooter;
use super::order::{Listed, folder_of};
use crate::Tables;
use crate::read::blocking;

/// The footer's length and the magic number. Reading no more than engines do avoids origin requests.
const TRAILER_BYTES: u64 = 8;
/// Files with a larger footer are not followed. It holds about 20,000 chunks.
const FOOTER_BYTES_MAX: u64 = 2 << 20;
/// Files that one search of a table's manifests returns.
const TABLE_FILES_MAX: usize = 256;
/// From this size on, one wait for the origin at a partition's start is small beside the time to read it.
const LARGE_PARTITION_BYTES: u64 = 64 << 20;

pub(super) async fn footer(
    port: &ScanPort,
    name: &Name,
    signer: Signer,
) -> Result<LoadedFooter, Skipped> {
    let trailer = port.read_end(Arc::clone(name), TRAILER_BYTES, signer.clone()).await?;
    let needed = read_footer(&trailer.bytes, trailer.mapping.length, None);
    let Ok(FooterRead::Needs(count @ ..=FOOTER_BYTES_MAX)) = needed else {
        return Err(Skipped::Failed);
    };
    let end = port.read_end(Arc::clone(name), count, signer).await?;
    let (version, cost_bytes) = (end.mapping.version, trailer.cost_bytes + end.cost_bytes);
    match blocking(move || read_footer(&end.bytes, end.mapping.length, None)).await {
        Ok(FooterRead::Whole(footer)) => Ok(LoadedFooter { version, footer, cost_bytes }),
        Ok(FooterRead::Needs(_)) | Err(_) => Err(Skipped::Failed),
    }
}

/// The next files of a folder, by name.
pub(super) async fn folder_files_after(
    port: &ScanPort,
    name: &Name,
    signer: Signer,
) -> Result<Vec<Listed>, Skipped> {
    let folder = folder_of(&name.key);
    let keys = port.list_after(Arc::clone(name), folder.to_owned(), signer).await?;
    let keys = keys.iter().filter(|key| folder_of(key) == folder);
    Ok(keys.map(|key| NameRef { bucket: &name.bucket, key }.to_name().into()).collect())
}

/// The next data files of a table's current snapshot, in the order of its manifests. Blocks.
pub(super) fn table_files_after(
    tables: &Tables,
    table: TableNumber,
    name: &Name,
) -> Option<Vec<Listed>> {
    let id = tables.find(tables.index().table(table)?.0).ok()?;
    let state = tables.registry.with(&id, |table| table.state.clone())??;
    let name_of = |file: &File<'_>| {
        let location = file.path.to_string();
        tables.places.object(&location).map(|(bucket, key)| NameRef { bucket, key }.to_name())
    };
    let files = state.current_files();
    let data = files.filter(|file| file.content == Content::Data && file.format == Format::Parquet);
    let (mut partition, mut partition_bytes) = (None, 0u64);
    let mut marked = data.map(|file| {
        let is_first = partition.replace(file.partition) != Some(file.partition);
        let ended_bytes = if is_first { std::mem::take(&mut partition_bytes) } else { 0 };
        partition_bytes = partition_bytes.saturating_add(file.size);
        (file, ended_bytes >= LARGE_PARTITION_BYTES)
    });
    marked.find(|(file, _)| {
        name.key.ends_with(file.path.name) && name_of(file).as_ref() == Some(name)
    })?;
    let listed = marked.take(TABLE_FILES_MAX).filter_map(|(file, follows_large_partition)| {
        Some(Listed { name: name_of(&file)?, follows_large_partition })
    });
    Some(listed.collect())
}
