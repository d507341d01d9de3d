//! Gives a new entry of the local cache the packages of an earlier version, if their [`Manifests`] are the same.
//! The files are hard links, so they take no room, and last as long as any version that is in use.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use sha2::{Digest, Sha256};
use tokio::task::spawn_blocking;

use super::cache::{CODE, LAYOUT_VERSION, PACKAGES};
use super::manifests::Manifests;
use super::{Program, dependencies};
use crate::shared::harness::Failure;

/// In an entry: the key of its packages.
const KEY_FILE: &str = "packages.key";

/// Links or installs the packages of the new entry `root`.
pub(super) async fn provide(program: &Program<'_>, root: &Path) -> Result<(), Failure> {
    let runner = &program.context.runner;
    let mut digest = Sha256::new().chain_update(runner.cache.as_os_str().as_encoded_bytes());
    runner.runtimes().await.versions().for_each(|version| digest.update(version));
    let manifests = Manifests::read(&root.join(CODE));
    let key = manifests.map(|it| it.key(&program.deployed.record.name, digest));
    let mut is_linked = false;
    if let Some(key) = key.clone() {
        let (cache, root) = (runner.cache.clone(), root.to_owned());
        is_linked =
            spawn_blocking(move || link(&cache, &key, &root)).await.map_err(io::Error::from)??;
    }
    if !is_linked {
        dependencies::install(program, root).await?;
    }
    // This fails if an installer has made the file, or a link in its place.
    let mut file = File::create_new(root.join(KEY_FILE))?;
    Ok(io::Write::write_all(&mut file, key.unwrap_or_default().as_bytes())?)
}

/// Returns whether a complete entry has packages with this key.
fn link(cache: &Path, key: &str, root: &Path) -> io::Result<bool> {
    let prefix = format!("v{LAYOUT_VERSION}-");
    let entries = fs::read_dir(cache)?.flatten();
    for entry in entries.filter(|it| it.file_name().to_string_lossy().starts_with(&prefix)) {
        let entry = entry.path();
        let has_key = || fs::read_to_string(entry.join(KEY_FILE)).is_ok_and(|it| it == key);
        if !has_key() || entry.join(CODE).is_symlink() {
            continue;
        }
        // The lock keeps the entry from being removed, unless that has just happened.
        let Ok(held) = File::open(&entry) else { continue };
        let _ = held.lock_shared();
        if !has_key() {
            continue;
        }
        for installer in dependencies::installers(&root.join(CODE)) {
            let folder = match installer.program {
                "npm" => format!("{CODE}/node_modules"),
                _ => PACKAGES.to_owned(),
            };
            if entry.join(&folder).try_exists()? {
                link_tree(&entry.join(&folder), &root.join(&folder))?;
            }
        }
        return Ok(true);
    }
    Ok(false)
}

fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    if metadata.is_dir() {
        fs::create_dir(to)?;
        for child in fs::read_dir(from)? {
            let name = child?.file_name();
            link_tree(&from.join(&name), &to.join(&name))?;
        }
    } else if metadata.is_symlink() {
        std::os::unix::fs::symlink(fs::read_link(from)?, to)?;
    } else if metadata.is_file() && fs::hard_link(from, to).is_err() {
        // Not every file system has hard links.
        fs::copy(from, to)?;
    }
    Ok(())
}
