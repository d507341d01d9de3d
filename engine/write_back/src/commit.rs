//! The commit barrier: a commit waits until the origin has the files that it publishes.
//!
//! All owners are asked whether any object is dirty. If none is, nothing is read. Otherwise `files` finds the files that
//! an Iceberg commit adds, in its metadata, manifest lists and manifests, and their owners upload them first. The `marker`
//! of another format waits for its folder. A table can keep a file anywhere and under any name, so a commit whose files
//! are not all found waits for all objects.

mod files;
pub(crate) mod keep_alive;
mod marker;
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
use crate::service::Service;
use crate::{Error, request, status};
use files::Files;
use marker::Kind;

pub(crate) use marker::Marker;
pub(crate) use parts::{PartId, upload_part};

/// The bytes of request bodies that a shard holds for commits, and again those of the files that it reads for them.
const HELD_BYTES_MAX: usize = 64 << 20;
/// How long a commit's files are searched for.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a commit waits for uploads that make progress.
const WAIT_TIME_MAX: Duration = Duration::from_secs(300);
/// The hashes in one call, which must fit into a message.
const HASHES_PER_CALL_MAX: usize = 1 << 16;

/// What a commit through a catalog says about its files. All are locations, such as `s3://bucket/key`.
#[derive(Clone, Debug, Default)]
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

/// Whether a write of this key passes the barrier.
pub(crate) fn is_commit_file(key: &str) -> bool {
    request::committed_table(key).is_some() || Marker::of(key).is_some()
}

/// The barrier for a PUT, copy or multipart completion of such a key.
pub(crate) async fn before_write(
    service: &Rc<Service>,
    name: &Name,
    request: &mut OriginRequest,
    operation: Operation,
) -> Result<(), Failure> {
    let Some(table) = request::committed_table(&name.key) else {
        return before_marker(service, name, request, operation).await;
    };
    let arrived_at = service.local.now();
    let partitions = prepare(service).await;
    if !partitions.is_empty() {
        let files = Files::new(service);
        let (content, _permit) = content(service, name, request, operation).await?;
        search(service, &files, files.add_commit_file(&name.key, content)).await;
        wait(service, &files, None, &partitions).await?;
    }
    service.shared.folders.note_commit(
        &Name::new(&name.bucket, table),
        arrived_at,
        service.local.now(),
    );
    Ok(())
}

async fn before_marker(
    service: &Rc<Service>,
    name: &Name,
    request: &mut OriginRequest,
    operation: Operation,
) -> Result<(), Failure> {
    let Marker { folder, kind } = Marker::of(&name.key).expect("the key is a commit file");
    let folder = Some(Name::new(&name.bucket, &folder))
        .filter(|folder| service.overlaps_policy(&folder.bucket, &folder.key));
    if folder.is_none() && kind != Kind::DeltaActions {
        return Ok(());
    }
    let arrived_at = service.local.now();
    let partitions = prepare(service).await;
    let (files, mut _permit) = (Files::new(service), None);
    if kind == Kind::DeltaActions && !partitions.is_empty() {
        let actions;
        (actions, _permit) = content(service, name, request, operation).await?;
        files.add_delta_actions(actions);
    }
    wait(service, &files, folder.as_ref(), &partitions).await?;
    if let Some(folder) = folder {
        if kind == Kind::Listing {
            // This adds the deletes.
            service.flush_prefix(&folder.bucket, &folder.key).await?;
        }
        service.shared.folders.note_commit(&folder, arrived_at, service.local.now());
    }
    Ok(())
}

/// The bytes of the file that a request writes.
async fn content<'a>(
    service: &'a Rc<Service>,
    name: &Name,
    request: &mut OriginRequest,
    operation: Operation,
) -> Result<read::Held<'a>, Failure> {
    Ok(match operation {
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
                _ => (None, None),
            }
        }
    })
}

/// See [`crate::WriteBack::commit_barrier`].
pub(crate) async fn before_catalog_commit(
    service: &Rc<Service>,
    commit: Commit,
) -> Result<(), Error> {
    let arrived_at = service.local.now();
    let partitions = prepare(service).await;
    if !partitions.is_empty() {
        let files = Files::new(service);
        search(service, &files, files.add_commit(&commit)).await;
        wait(service, &files, None, &partitions).await?;
    }
    for location in &commit.folders {
        if let Some(folder) = files::name_of(&format!("{}/", location.trim_end_matches('/'))) {
            service.shared.folders.note_commit(&folder, arrived_at, service.local.now());
        }
    }
    Ok(())
}

/// Returns the partitions that may have dirty objects. One that does not respond holds up only the commits that need it.
async fn prepare(service: &Service) -> Vec<StreamId> {
    let call = &CallV2::PrepareCommit(Vec::new());
    let partitions = status::partitions(&service.local.view());
    let calls = partitions.map(|partition| async move {
        match service.call_partition_v2(partition, call, Service::BRIEF_PATIENCE).await {
            Ok(ReplyV2::HasObjects(false) | ReplyV2::NoLog) => None,
            _ => Some(partition),
        }
    });
    join_all(calls).await.into_iter().flatten().collect()
}

async fn search(service: &Service, files: &Files<'_>, adding: impl Future<Output = ()>) {
    if service.shard.reactor.timeout(SEARCH_TIME_MAX, Box::pin(adding)).await.is_err() {
        files.set_partial();
    }
}

/// Waits for a commit's files, and for the objects in its folder.
async fn wait(
    service: &Service,
    files: &Files<'_>,
    folder: Option<&Name>,
    partitions: &[StreamId],
) -> Result<(), Error> {
    let mut folders: Vec<Name> = folder.into_iter().cloned().collect();
    if files.is_partial() {
        let view = service.local.view();
        folders.extend(view.layout.policies.iter().map(|policy| Name::new(&policy.bucket, "")));
        folders.dedup();
    }
    let flushes =
        partitions.iter().map(|it| flush(service, *it, files.take_hashes(*it), folders.clone()));
    let flushed = service.shard.reactor.timeout(WAIT_TIME_MAX, try_join_all(flushes)).await;
    flushed.unwrap_or(Err(Error::Timeout)).map(drop)
}

async fn flush(
    service: &Service,
    partition: StreamId,
    mut hashes: Vec<u64>,
    mut folders: Vec<Name>,
) -> Result<(), Error> {
    let patience = Service::patience(&Call::Flush(Selector::All));
    while !hashes.is_empty() || !folders.is_empty() {
        let batch = hashes.split_off(hashes.len().saturating_sub(HASHES_PER_CALL_MAX));
        let call = CallV2::FlushCommit(batch, std::mem::take(&mut folders));
        loop {
            match service.call_partition_v2(partition, &call, patience).await? {
                ReplyV2::Plain(Reply::Done) | ReplyV2::NoLog => break,
                ReplyV2::Advancing => {}
                _ => {
                    let message = "a write-back partition did not confirm its flush; try again";
                    return Err(Error::Unavailable(message.to_owned()));
                }
            }
        }
    }
    Ok(())
}
