//! The list of cache devices: the syntax of an item, their sizes together, and whether two paths name the same device.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nilas_base::MIB;
use nilas_shards::device::{DEVICES_MAX, FILE_NAME};

use crate::{ConfigError, DiskConfig, parse_size};

const HEAT_FILE_NAME: &str = "nilas.heat";

/// A cache device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskDevice {
    /// A directory or a block device.
    pub path: PathBuf,
    /// Its own budget for data, if it has one.
    pub data_bytes: Option<u64>,
}

/// Parses `PATH` or `PATH=SIZE`.
pub(crate) fn parse(item: &str) -> Option<DiskDevice> {
    let (path, data_bytes) = match item.rsplit_once('=') {
        Some((path, size)) => {
            let bytes = parse_size(&size.trim().to_ascii_lowercase())?;
            (path.trim_end(), Some((MIB..=1 << 50).contains(&bytes).then_some(bytes)?))
        }
        None => (item, None),
    };
    (!path.is_empty()).then(|| DiskDevice { path: path.into(), data_bytes })
}

impl DiskConfig {
    pub(crate) fn all_data_bytes(&self) -> u64 {
        self.devices.iter().map(|device| device.data_bytes.unwrap_or(self.data_bytes)).sum()
    }

    pub(crate) fn all_metadata_bytes(&self) -> u64 {
        self.metadata_bytes * self.devices.len() as u64
    }

    /// The default place of the heat checkpoint: where one is already, so that the order of the list does not matter.
    pub(crate) fn heat_file(&self) -> Option<PathBuf> {
        // A directory that is not there yet may be made; only a block device has no room beside it.
        let paths = self.devices.iter().map(|device| &device.path);
        let folders = paths.filter(|path| path.is_dir() || !path.exists());
        let best = folders.min_by_key(|it| (!it.join(HEAT_FILE_NAME).exists(), !it.is_dir()));
        best.map(|folder| folder.join(HEAT_FILE_NAME))
    }

    /// Too many devices, or one that is listed twice.
    pub(crate) fn conflict(&self) -> Option<ConfigError> {
        let count = self.devices.len();
        if count > DEVICES_MAX {
            return Some(ConfigError::Conflict {
                problem: format!(
                    "{count} cache devices are configured, but at most {DEVICES_MAX} are supported"
                ),
                cure: "remove some from disk.devices".to_owned(),
            });
        }
        let (one, other) = self.devices.iter().enumerate().find_map(|(number, device)| {
            let earlier = self.devices[..number].iter().find(|it| is_same(&it.path, &device.path));
            Some((earlier?.path.display(), device.path.display()))
        })?;
        Some(ConfigError::Conflict {
            problem: format!("{one} and {other} are the same cache device"),
            cure: "name it only once in disk.path and disk.devices".to_owned(),
        })
    }
}

/// What a path leads to, through any links and mounts.
#[derive(PartialEq, Eq)]
enum Identity {
    BlockDevice(u64),
    Inode(u64, u64),
    Absent(PathBuf),
}

/// Whether two paths are the same, or one is the cache file in the other, or their cache files are the same.
pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    let identities = |path: &Path| [identity(path), identity(&path.join(FILE_NAME))];
    let others = identities(other);
    identities(one).iter().any(|it| others.contains(it))
}

fn identity(path: &Path) -> Identity {
    match std::fs::metadata(path) {
        Ok(facts) if facts.file_type().is_block_device() => Identity::BlockDevice(facts.rdev()),
        Ok(facts) => Identity::Inode(facts.dev(), facts.ino()),
        Err(_) => {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
            let in_directory = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
            Identity::Absent(in_directory().unwrap_or(path))
        }
    }
}
