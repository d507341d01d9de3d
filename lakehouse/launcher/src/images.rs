//! The cache of unpacked images. All sandboxes of an image share its root file system, read-only.
//!
//! Each digest has a directory, which several processes may use. Whoever needs it holds a shared lock on it, and
//! removing it takes the exclusive one. A fetch has a lock of its own, and ends with a rename.

mod source;
mod unpack;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use self::source::Source;
pub(crate) use self::unpack::Process;
use crate::files;

/// The unpacked image. The number is the version of its layout.
const UNPACKED: &str = "unpacked-1";
const FETCH_LOCK: &str = "fetch.lock";
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A pulled image is kept this long even if nothing refers to it, because its deploy may not have finished.
const KEPT_MIN: Duration = Duration::from_secs(600);

/// An image, pinned to its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// As the user wrote it: a name in a registry, `oci:PATH` or `docker-archive:PATH`.
    pub reference: String,
    /// That of its manifest, or of its index if it has several architectures.
    pub digest: String,
    /// Its `USER`, if that is a number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<u32>,
}

impl Image {
    /// `REPOSITORY@DIGEST`, unless it is a file.
    pub fn pinned(&self) -> Option<String> {
        let source = Source::parse(&self.reference).ok()?;
        Some(format!("{}@{}", source.repository()?, self.digest))
    }
}

/// What a sandbox needs of an image.
#[derive(Serialize, Deserialize)]
pub(crate) struct Unpacked {
    pub(crate) root: PathBuf,
    pub(crate) process: Process,
}

/// Fetches images. Credentials and certificates for registries are those that `skopeo` is configured with.
#[derive(Clone)]
pub struct Images {
    pub(crate) directory: PathBuf,
}

impl Images {
    /// Pins an image and unpacks it for this machine.
    pub async fn pull(&self, reference: &str) -> io::Result<Image> {
        let pinning = async { pin(reference, &Source::parse(reference)?).await };
        let image = pinning.await.map_err(|error| unusable(reference, error))?;
        self.ensure(&image).await?;
        Ok(image)
    }

    /// Fetches a pinned image unless it is in the cache.
    pub async fn ensure(&self, image: &Image) -> io::Result<()> {
        let (_, entry) = self.open(image).await?;
        let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
        let times = rustix::fs::Timestamps { last_access: now, last_modification: now };
        Ok(rustix::fs::futimens(entry, &times)?)
    }

    /// Pins an image that other machines will pull, without fetching its layers.
    pub async fn resolve(&self, reference: &str) -> io::Result<Image> {
        let pinning = async {
            let source = Source::parse(reference)?;
            if source.repository().is_none() {
                return Err(io::Error::other(
                    "a cluster cannot pull a file; push it to a registry",
                ));
            }
            pin(reference, &source).await
        };
        pinning.await.map_err(|error| unusable(reference, error))
    }

    /// Removes the images that have none of these digests, unless they are in use or were just pulled.
    pub async fn retain(&self, digests: BTreeSet<String>) {
        let directory = self.directory.clone();
        let removing = spawn_blocking(move || {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let digest = format!("sha256:{}", entry.file_name().display());
                if source::hash_of(&digest).is_ok()
                    && !digests.contains(&digest)
                    && let Err(error) = remove_if_unused(&entry.path())
                {
                    tracing::warn!(digest, %error, "cannot remove an unused image");
                }
            }
        });
        let _ = removing.await;
    }

    /// Fetches the image if the cache lacks it. It stays there while the returned file is open.
    pub(crate) async fn open(&self, image: &Image) -> io::Result<(Unpacked, File)> {
        let entry = self.directory.join(source::hash_of(&image.digest)?);
        // The task continues if the caller gives up, or an image that takes longer than a start would never arrive.
        let opening = tokio::spawn(open_entry(entry, image.clone()));
        opening.await?.map_err(|error| unusable(&image.reference, error))
    }
}

fn unusable(reference: &str, error: io::Error) -> io::Error {
    io::Error::other(format!("cannot use the image {reference}: {error}"))
}

async fn pin(reference: &str, source: &Source) -> io::Result<Image> {
    let digest = source.digest().await?;
    let settings = source.at(&digest).configuration().await?.config;
    let user = settings.user.and_then(|user| user.split(':').next()?.parse().ok());
    Ok(Image { reference: reference.to_owned(), digest, user })
}

async fn open_entry(entry: PathBuf, image: Image) -> io::Result<(Unpacked, File)> {
    let (path, target) = (entry.clone(), entry.join(UNPACKED));
    let in_use = spawn_blocking(move || lock_shared(&path)).await??;
    if let Ok(unpacked) = unpack::read(&target) {
        return Ok((unpacked, in_use));
    }
    let lock = File::create(entry.join(FETCH_LOCK))?;
    // The holder's fetch has a time limit.
    while !files::try_lock(&lock)? {
        tokio::time::sleep(LOCK_RETRY_DELAY).await;
    }
    if unpack::read(&target).is_err() {
        let path = entry.clone();
        spawn_blocking(move || clear(&path)).await??;
        let work = tempfile::tempdir_in(&entry)?.keep();
        let fetched = unpack::fetch(&image, &work, &target).await;
        spawn_blocking(move || files::remove_tree(&work)).await??;
        fetched?;
    }
    Ok((unpack::read(&target)?, in_use))
}

/// This repeats at most once, since a new entry is not removed.
fn lock_shared(entry: &Path) -> io::Result<File> {
    loop {
        files::create_private(entry)?;
        let Some(file) = files::unless_missing(File::open(entry))? else { continue };
        file.lock_shared()?;
        if file.metadata()?.nlink() > 0 {
            return Ok(file);
        }
    }
}

/// Removes all but the lock. If this is interrupted, the rest does not look like an image.
fn clear(entry: &Path) -> io::Result<()> {
    files::unless_missing(fs::remove_file(entry.join(UNPACKED).join(unpack::PROCESS_FILE)))?;
    for item in fs::read_dir(entry)? {
        let item = item?;
        if item.file_type()?.is_dir() {
            files::remove_tree(&item.path())?;
        }
    }
    Ok(())
}

fn remove_if_unused(entry: &Path) -> io::Result<()> {
    let file = File::open(entry)?;
    if files::try_lock(&file)?
        && file.metadata()?.modified()?.elapsed().is_ok_and(|age| age > KEPT_MIN)
    {
        clear(entry)?;
        files::remove_tree(entry)?;
    }
    Ok(())
}

/// That of this machine, as images and Kubernetes name it.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_old_images_that_nobody_needs_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let entries = ["a", "b", "c", "d"].map(|it| directory.path().join(it.repeat(64)));
        let [deployed, running, _new, unused] = &entries;
        entries.iter().for_each(|entry| files::create_private(&entry.join(UNPACKED)).unwrap());
        for entry in [deployed, running, unused] {
            File::open(entry).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        let _in_use = lock_shared(running).unwrap();
        let images = Images { directory: directory.path().to_owned() };
        images.retain([format!("sha256:{}", "a".repeat(64))].into()).await;
        assert_eq!(entries.map(|entry| entry.exists()), [true, true, true, false]);
    }
}
