//! The commit barrier: an Iceberg commit waits until the origin has the files that it names.
//!
//! All owners are asked whether any object is dirty, and start to upload those in the table's folders first. If none is,
//! the commit passes, and nothing is read. Otherwise `files` finds the files that the commit adds, in its metadata,
//! manifest lists and manifests, and the owners of those files wait until the origin has them. A commit whose files are
//! not all found waits for more; see [`Knowledge`].

mod files;
mod parts;
mod read;

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use nilas_ec::StreamId;
use nilas_ec::partition::{Call, Name, Reply, Selector};
use nilas_net::copy_source::parse_copy_source;
use nilas_net::operation::Operation;
use nilas_origin::OriginRequest;
use tokio::sync::Semaphore;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::call::{CallV2, ReplyV2};
use crate::overlay::Failure;
use crate::owner::FLUSH_TIME_MAX;
use crate::service::Service;
use crate::{Error, request, status};
use files::{Files, Knowledge};

pub(crate) use parts::{PartId, upload_part};

/// The bytes of request bodies that a shard holds for commits, and again those of the files that it reads for them.
const HELD_BYTES_MAX: usize = 64 << 20;
/// How long a commit's files are searched for. The rest of the barrier's time is left for the uploads.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);
/// The hashes in one call, which must fit into a message.
const HASHES_PER_CALL_MAX: usize = 1 << 16;

/// What a commit through a catalog says about its files. All are locations, such as `s3://bucket/key`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Commit {
    /// The manifest list of each new snapshot, with the snapshot's ID.
    pub manifest_lists: Vec<(String, Option<i64>)>,
    /// The metadata files of tables that are registered.
    pub metadata_files: Vec<String>,
    /// Files that name no others, such as statistics.
    pub other_files: Vec<String>,
    /// The folders of its tables, as far as they are known.
    pub folders: Vec<String>,
    /// Whether it may add files other than those above.
    pub is_partial: bool,
}

/// What one shard holds for commits.
pub(crate) struct Memory {
    /// A permit for each byte. A commit holds its body while it reads files, so the two cannot share a limit.
    bodies: Semaphore,
    files: Semaphore,
    pub(crate) parts: parts::Kept,
}

impl Default for Memory {
    fn default() -> Memory {
        let (bodies, files) = (Semaphore::new(HELD_BYTES_MAX), Semaphore::new(HELD_BYTES_MAX));
        Memory { bodies, files, parts: parts::Kept::default() }
    }
}

/// What stands for a file between nodes. A collision only makes a commit wait for one more file.
pub(crate) fn file_hash(bucket: &str, key: &str) -> u64 {
    xxh3_64_with_seed(key.as_bytes(), xxh3_64(bucket.as_bytes()))
}

/// The barrier for a PUT, copy or multipart completion of a manifest list or a table's metadata.
pub(crate) async fn before_write(
    service: &Rc<Service>,
    name: &Name,
    request: &mut OriginRequest,
    operation: Operation,
) -> Result<(), Failure> {
    let table = Name::new(&name.bucket, request::committed_table(&name.key).unwrap_or_default());
    let files = Files::new(service, vec![table]);
    let partitions = prepare(service, files.folders()).await;
    if partitions.is_empty() {
        return Ok(());
    }
    let (content, _permit) = match operation {
        Operation::PutObject => {
            read::peek(service, &mut request.body, read::FILE_BYTES_MAX).await?
        }
        Operation::CompleteMultipartUpload => (parts::content(service, name, request).await?, None),
        _ => {
            let source = request.headers.get("x-amz-copy-source");
            match source.and_then(|it| parse_copy_source(it.as_bytes()).ok()) {
                Some(source) if source.version_id.is_none() => {
                    // Its permit is not kept, because it is parsed before any other file is read.
                    let source = Name { bucket: source.bucket, key: source.key };
                    (read::fetch(service, &source).await.0, None)
                }
                _ => (Err(Knowledge::Interrupted), None),
            }
        }
    };
    let search = files.add_commit_file(&name.key, content);
    Ok(wait(service, &files, &partitions, search).await?)
}

/// See [`crate::WriteBack::commit_barrier`].
pub(crate) async fn before_catalog_commit(
    service: &Rc<Service>,
    commit: Commit,
) -> Result<bool, Error> {
    let files = Files::new(service, Vec::new());
    commit.folders.iter().for_each(|folder| files.add_folder(folder));
    let partitions = prepare(service, files.folders()).await;
    if partitions.is_empty() {
        return Ok(true);
    }
    wait(service, &files, &partitions, files.add_commit(&commit)).await?;
    Ok(files.knowledge() == Knowledge::Complete)
}

/// Returns the partitions that may have dirty objects. One that does not respond holds up only the commits that need it.
async fn prepare(service: &Service, folders: Vec<Name>) -> Vec<StreamId> {
    let call = &CallV2::PrepareCommit(folders);
    let partitions = status::partitions(&service.local.view());
    let calls = partitions.map(|partition| async move {
        match service.call_partition_v2(partition, call, Service::BRIEF_PATIENCE).await {
            Ok(ReplyV2::HasObjects(false) | ReplyV2::NoLog) => None,
            _ => Some(partition),
        }
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// Runs the search for a commit's files, and then waits for them.
async fn wait(
    service: &Service,
    files: &Files<'_>,
    partitions: &[StreamId],
    search: impl Future<Output = ()>,
) -> Result<(), Error> {
    let reactor = &service.shard.reactor;
    let waiting = async {
        if reactor.timeout(SEARCH_TIME_MAX, Box::pin(search)).await.is_err() {
            files.lower(Knowledge::Interrupted);
        }
        try_join_all(partitions.iter().map(|it| flush(service, files, *it))).await.map(drop)
    };
    reactor.timeout(FLUSH_TIME_MAX, waiting).await.unwrap_or(Err(Error::Timeout))
}

async fn flush(service: &Service, files: &Files<'_>, partition: StreamId) -> Result<(), Error> {
    let (knowledge, mut hashes) = (files.knowledge(), files.take_hashes(partition));
    let mut folders = if knowledge == Knowledge::Complete { Vec::new() } else { files.folders() };
    let mut needs_wide_flush = knowledge == Knowledge::Interrupted;
    let patience = Service::patience(&Call::Flush(Selector::All));
    while !hashes.is_empty() || !folders.is_empty() {
        let batch = hashes.split_off(hashes.len().saturating_sub(HASHES_PER_CALL_MAX));
        let call = CallV2::FlushCommit(batch, std::mem::take(&mut folders));
        match service.call_partition_v2(partition, &call, patience).await? {
            ReplyV2::Plain(Reply::Done) | ReplyV2::NoLog => {}
            // An owner of release 28b3ed13.
            _ => needs_wide_flush = true,
        }
    }
    if needs_wide_flush {
        let folders = files.folders();
        let everywhere = folders.is_empty().then_some(None);
        for folder in folders.into_iter().map(Some).chain(everywhere) {
            let call = Call::Flush(Selector::Commit(folder));
            service.call_partition(partition, &call, patience).await?;
        }
    }
    Ok(())
}
