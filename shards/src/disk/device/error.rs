//! Why a cache device cannot be used, and what the operator should change.
//! [`DeviceProblem::may_be_failure`] decides whether a node may start without the device.

use std::io;
use std::path::PathBuf;

use nilas_base::MIB;

use crate::disk::format::{AreaKind, FORMAT_VERSION};

const NO_SPACE_REMEDY: &str = "Free some space, lower the disk budgets, or choose another path.";

/// An unusable device. The message has no final full stop, and [`DeviceError::cure`] gives the
/// remedy.
#[derive(Debug, thiserror::Error)]
#[error("the cache device {} {problem}", path.display())]
pub struct DeviceError {
    /// The directory, file or block device.
    pub path: PathBuf,
    pub problem: DeviceProblem,
}

#[derive(Debug, thiserror::Error)]
pub enum DeviceProblem {
    /// A budget is too small for the shards.
    #[error(
        "has too small a {} budget: {bytes} bytes, but a shard count of {shards} needs at least \
         {bytes_min} ({} MiB)",
        budget_name(*kind), bytes_min.div_ceil(MIB)
    )]
    BudgetTooSmall { kind: AreaKind, shards: u16, bytes: u64, bytes_min: u64 },
    /// The path does not exist.
    #[error("does not exist")]
    Missing,
    /// The path is not a suitable directory, file or block device.
    #[error("is neither a directory nor a block device")]
    Unsuitable,
    /// A system call failed.
    #[error("cannot be {tried}: {cause}")]
    Failed {
        /// The operation, as in "cannot be opened".
        tried: &'static str,
        cause: io::Error,
    },
    /// Another process has the device locked or mounted.
    #[error("is in use by another process, or is mounted")]
    InUse,
    /// The filesystem has too little room left for the file.
    #[error("needs {} MiB more, but its filesystem has {} MiB free", missing_bytes.div_ceil(MIB), free_bytes / MIB)]
    NoRoom {
        /// The space that the file needs in addition to what it already has.
        missing_bytes: u64,
        free_bytes: u64,
    },
    /// The block device is smaller than its areas.
    #[error("has {has_bytes} bytes, but the disk budgets need {wanted_bytes}")]
    TooSmall {
        has_bytes: u64,
        /// The size that the budgets require.
        wanted_bytes: u64,
    },
    /// The block device holds data that Nilas did not write.
    #[error("contains other data: its first MiB is neither blank nor a Nilas header")]
    Foreign,
    /// The file in the directory was not created by Nilas.
    #[error("contains other data: it does not start with a Nilas header")]
    ForeignFile,
    /// A newer version formatted the device, and may have stored the only copy of some data on it.
    #[error("has format version {0}, but this program supports version {known}", known = FORMAT_VERSION)]
    Newer(u16),
    /// The device has an unknown kind of area, which may hold the only copy of some data.
    #[error("has an area of kind {0}, which this program does not support")]
    UnknownArea(u16),
    /// It has the ID of another of the node's devices.
    #[error("is a copy of the cache device {}", .0.display())]
    Duplicate(PathBuf),
}

impl DeviceProblem {
    /// Whether a dead or unmounted drive can look like this. A node with other devices then starts without it.
    pub fn may_be_failure(&self) -> bool {
        use DeviceProblem::{Failed, Foreign, ForeignFile, Missing, NoRoom, TooSmall, Unsuitable};
        matches!(
            self,
            Missing
                | Unsuitable
                | Failed { .. }
                | NoRoom { .. }
                | TooSmall { .. }
                | Foreign
                | ForeignFile
        )
    }
}

impl DeviceError {
    /// A sentence that tells the operator what to change.
    pub fn cure(&self) -> String {
        let path = self.path.display();
        match &self.problem {
            DeviceProblem::BudgetTooSmall { kind, .. } => {
                format!("Raise its {} budget, or run fewer shards.", budget_name(*kind))
            }
            DeviceProblem::Missing => {
                format!("Mount or create it (mkdir -p {path}), or choose another path.")
            }
            DeviceProblem::Unsuitable => {
                "Choose a directory for the cache file, or a block device.".to_owned()
            }
            DeviceProblem::Failed { cause, .. } => self.remedy_for_failure(cause),
            DeviceProblem::InUse => {
                "Stop the other process or unmount it, or give each node a device of its own."
                    .to_owned()
            }
            DeviceProblem::NoRoom { .. } => NO_SPACE_REMEDY.to_owned(),
            DeviceProblem::TooSmall { .. } => {
                "Lower the disk budgets, or use a larger device.".to_owned()
            }
            DeviceProblem::Foreign => format!(
                "Choose another device or, if its data is no longer needed, wipe it: wipefs --all \
                 {path}; dd if=/dev/zero of={path} bs=1M count=1 conv=fsync."
            ),
            DeviceProblem::ForeignFile => format!(
                "Choose another directory, move the file away or, if it is no longer needed, \
                 remove it: rm {path}."
            ),
            DeviceProblem::UnknownArea(_) | DeviceProblem::Newer(_) => {
                "Run the newer version that formatted it, or choose another device.".to_owned()
            }
            DeviceProblem::Duplicate(_) => "Wipe one of the two, or do not list it.".to_owned(),
        }
    }

    fn remedy_for_failure(&self, cause: &io::Error) -> String {
        let path = self.path.display();
        match cause.kind() {
            io::ErrorKind::ReadOnlyFilesystem => {
                format!("Remount the filesystem of {path} read-write, or choose another path.")
            }
            io::ErrorKind::PermissionDenied => {
                format!(
                    "Give this user permission to read and write {path}, or choose another path."
                )
            }
            io::ErrorKind::NotADirectory => {
                format!("Choose a directory: a component of {path} is a file.")
            }
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => NO_SPACE_REMEDY.to_owned(),
            _ => "Check the kernel log (dmesg) for disk errors, or choose another path.".to_owned(),
        }
    }
}

/// Wraps the error of the operation `tried`.
pub(super) fn failed(tried: &'static str) -> impl Fn(io::Error) -> DeviceProblem {
    move |cause| DeviceProblem::Failed { tried, cause }
}

fn budget_name(kind: AreaKind) -> &'static str {
    match kind {
        AreaKind::Data => "data",
        AreaKind::Metadata => "metadata",
        AreaKind::Mappings => "mapping",
    }
}
