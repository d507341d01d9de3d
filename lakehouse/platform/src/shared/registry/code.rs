//! Archives of code in the bucket. Each is named by its SHA-256, which is checked whenever it is read.

use std::io;
use std::path::Path;

use bytes::Bytes;
use object_store::ObjectStoreExt;
use sha2::{Digest, Sha256};

use super::Revision;
use super::archive::Archive;
use super::retention::{KEPT_DAYS, KEPT_VERSIONS};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::platform::Platform;
use crate::shared::record::FILE_NAME;

pub(super) const FOLDER: &str = "_nilas/code";

/// Stores an archive and returns its digest. An existing object is replaced, so deploying again repairs it.
pub(super) async fn store(platform: &Platform, archive: Archive) -> Result<String> {
    let pack = move || archive.pack().map(|tar| (digest(&tar), tar));
    let (sha256, tar) = blocking("pack", pack).await?;
    let stored = platform.storage.store().put(&object(platform, &sha256), tar.into()).await;
    stored
        .map_err(|error| ErrorKind::Unavailable.error(format!("cannot store the code: {error}")))?;
    Ok(sha256)
}

/// The digest of the code alone, which stays the same when only the record changes.
pub(super) async fn files_digest(archive: &Archive) -> Result<String> {
    let files = archive.without(FILE_NAME);
    blocking("pack", move || files.pack().map(|tar| digest(&tar))).await
}

/// Whether two revisions have the same files, apart from the record and the name of the main file. Lost code differs.
pub(crate) async fn is_same_program(
    platform: &Platform,
    one: &Revision,
    other: &Revision,
) -> Result<bool> {
    let mut programs = Vec::new();
    for Revision { code, record, .. } in [one, other] {
        let archive = match fetch(platform, code).await {
            Err(error) if error.kind == ErrorKind::Conflict => return Ok(false),
            archive => archive?.without(FILE_NAME),
        };
        programs.push((archive.file(&record.main).cloned(), archive.without(&record.main)));
    }
    Ok(programs[0] == programs[1])
}

pub(super) async fn fetch(platform: &Platform, sha256: &str) -> Result<Archive> {
    let path = object(platform, sha256);
    let lost = || {
        let message = format!("the code in {path} is missing or damaged; deploy it again");
        ErrorKind::Conflict.error(message)
    };
    let read = async { platform.storage.store().get(&path).await?.bytes().await };
    let tar = read.await.map_err(|error| match error {
        object_store::Error::NotFound { .. } => lost(),
        error => ErrorKind::Unavailable.error(format!("cannot fetch the code: {error}")),
    })?;
    let (found, archive) =
        blocking("read", move || Ok((digest(&tar), Archive::read(&tar)))).await?;
    archive.ok().filter(|_| found == sha256).ok_or_else(lost)
}

/// Fails if the archive has been deleted. Under the registry's lock, it cannot be deleted afterwards.
pub(super) async fn require(platform: &Platform, sha256: &str) -> Result<()> {
    if !platform.settings.maintenance {
        return Ok(());
    }
    match platform.storage.uncached().head(&object(platform, sha256)).await {
        Ok(_) => Ok(()),
        Err(object_store::Error::NotFound { .. }) => Err(ErrorKind::Conflict.error(format!(
            "the code is no longer stored, since maintenance keeps only the last {KEPT_VERSIONS} \
             versions and those of the last {KEPT_DAYS} days; deploy it again"
        ))),
        Err(error) => Err(ErrorKind::Unavailable.error(format!("cannot find the code: {error}"))),
    }
}

/// Writes the code into a directory that is empty or missing.
pub(crate) async fn unpack(platform: &Platform, sha256: &str, into: &Path) -> Result<()> {
    let archive = fetch(platform, sha256).await?;
    let directory = into.to_owned();
    let unpack =
        move || std::fs::create_dir_all(&directory).and_then(|()| archive.unpack(&directory));
    blocking("unpack", unpack).await
}

pub(super) fn object(platform: &Platform, sha256: &str) -> object_store::path::Path {
    platform.storage.path(FOLDER).join(format!("{sha256}.tar"))
}

fn digest(tar: &Bytes) -> String {
    hex::encode(Sha256::digest(tar))
}

async fn blocking<T: Send + 'static>(
    verb: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    result.map_err(|error| ErrorKind::Internal.error(format!("cannot {verb} the code: {error}")))
}
