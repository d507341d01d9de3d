//! The place of the cache that `paths` measures, and the guard against destroying data there.
//! A folder's own files are never opened. No test can prove that a device holds nothing, so a device
//! is written only with `--overwrite`.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nilas_base::MIB;
use rustix::fs::OFlags;
use tempfile::TempDir;

use crate::disk_read::disk_folder;
use crate::error::{Doing, Error, Result};

/// A node formats a device that begins with so many zeros.
const BLANK_BYTES: usize = MIB as usize;

pub(super) enum Disk {
    /// A new folder inside the one that was named.
    Folder(TempDir),
    Device(PathBuf),
}

impl Disk {
    /// Writes nothing to a device yet.
    pub(super) fn choose(path: &Path, may_overwrite: bool) -> Result<Disk> {
        let name = path.display();
        let kind = path.metadata().doing(format!("reading --disk {name}"))?.file_type();
        if kind.is_dir() {
            return disk_folder(Some(path)).map(Disk::Folder);
        }
        if !kind.is_block_device() {
            return Err(Error::Failed(format!(
                "{name} is neither a folder nor a block device, and was not changed: give --disk a \
                 folder on the drive"
            )));
        }
        if !may_overwrite {
            return Err(Error::Failed(format!(
                "the run would destroy all data on {name}, which was not changed: add --overwrite, \
                 or give --disk a folder on the drive"
            )));
        }
        Ok(Disk::Device(path.to_owned()))
    }

    /// The value of `disk.path`.
    pub(super) fn path(&self) -> &Path {
        match self {
            Disk::Folder(folder) => folder.path(),
            Disk::Device(path) => path,
        }
    }

    /// Makes the first node start with an empty cache.
    pub(super) fn erase(&self) -> Result<()> {
        let Disk::Device(path) = self else { return Ok(()) };
        // With O_EXCL the kernel refuses a device that is mounted, or that a node has open.
        let exclusive = OFlags::EXCL.bits().cast_signed();
        let opened = File::options().write(true).custom_flags(exclusive).open(path);
        let name = path.display();
        let mut device = opened.doing(format!("opening {name}, which must not be in use"))?;
        let erased = device.write_all(&vec![0; BLANK_BYTES]).and_then(|()| device.sync_all());
        erased.doing(format!("erasing {name}"))
    }
}
