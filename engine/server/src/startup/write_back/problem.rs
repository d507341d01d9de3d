//! Why a write-back store cannot be used, and what to change.
//! Every problem stops the start: a node without its store would look like a lost replica to its peers.

use std::io::{self, ErrorKind};
use std::path::Path;

use nilas_base::MIB;
use nilas_ec::store::FORMAT_VERSION;
use nilas_shards::Finding;

use crate::startup::fatal;

const NO_ROOM_CURE: &str =
    "Free some space, lower write_back.bytes, or choose another write_back.path.";
const REPLACE_CURE: &str = "To start with an empty store, which counts as losing this node, move \
    the file away, or erase the block device with `blkdiscard --zeroout`.";

/// What is wrong. Each message continues "The write-back store PATH".
#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("does not exist, and is not the name of a new file in an existing directory")]
    Missing,
    #[error("is not a file, a directory or a block device")]
    Unsuitable,
    #[error("is inside a bucket of a local origin, which would serve it as an object")]
    Served,
    #[error("is in use by another process, or is mounted")]
    InUse,
    #[error("cannot be {tried}: {cause}")]
    Failed { tried: &'static str, cause: io::Error },
    #[error("cannot be matched with the origin of write_back.layout: {0}")]
    Origin(String),
    #[error("needs {} MiB more, but its filesystem has {} MiB free", missing.div_ceil(MIB), free / MIB)]
    NoRoom { missing: u64, free: u64 },
    #[error("has {length} bytes, but write_back.bytes needs {bytes}")]
    TooSmall { length: u64, bytes: u64 },
    #[error("contains other data: it does not start with the superblock of a store")]
    Foreign,
    #[error("has no superblock but is not blank: it is a damaged store, or contains other data")]
    NotBlank,
    #[error("has format version {0}, but this program supports version {known}", known = FORMAT_VERSION)]
    Version(u32),
    #[error("has a damaged superblock")]
    Damaged,
    #[error("is truncated: it has {length} of its {bytes} bytes")]
    Truncated { length: u64, bytes: u64 },
    #[error("belongs to another cluster: it was formatted for another layout object or origin")]
    OtherCluster,
}

impl Problem {
    /// The finding for the store at `path`.
    pub(super) fn finding(&self, path: &Path) -> Finding {
        let cause = format!("The write-back store {} {self}.", path.display());
        fatal(cause, "The node does not start, and erases nothing.", self.cure())
    }

    fn cure(&self) -> String {
        match self {
            Problem::Missing => "Mount the disk or create the directory, or correct write_back.path.",
            Problem::Unsuitable | Problem::Served => "Choose another write_back.path.",
            Problem::InUse => {
                "Stop the other process or unmount the device; each node needs a store of its own."
            }
            Problem::Failed { cause, .. } => match cause.kind() {
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                    "Give this user the file and write access to it, or choose another write_back.path."
                }
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => NO_ROOM_CURE,
                _ => "Check write_back.path, and the kernel log (dmesg) for disk errors.",
            },
            Problem::Origin(_) => "Correct that origin's settings.",
            Problem::NoRoom { .. } => NO_ROOM_CURE,
            Problem::TooSmall { .. } => "Lower write_back.bytes, or use a larger device.",
            Problem::Version(_) => "Run the version of Nilas that formatted it.",
            Problem::Foreign | Problem::NotBlank | Problem::Damaged | Problem::Truncated { .. } => {
                return format!("Check that write_back.path is right. {REPLACE_CURE}");
            }
            Problem::OtherCluster => {
                return format!(
                    "Restore write_back.layout and the endpoint and addressing of its origin; \
                     change them only after `nilas write-back drain`. {REPLACE_CURE}"
                );
            }
        }
        .to_owned()
    }
}

/// Turns the error of an operation into a problem. `tried` continues "cannot be".
pub(super) fn failed(tried: &'static str) -> impl Fn(io::Error) -> Problem {
    move |cause| Problem::Failed { tried, cause }
}
