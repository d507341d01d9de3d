//! Open files, real or simulated. Operations in flight share ownership of their file, so its
//! descriptor cannot be closed and reused during an operation. Each ring accepts only its own kind
//! of file, and returns an error for the other.

use crate::ring::simulated::DiskId;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

/// An open file. Clones refer to the same file.
#[derive(Clone, Debug)]
pub struct File(Backend);

#[derive(Clone, Debug)]
enum Backend {
    Real(Arc<std::fs::File>),
    Simulated(DiskId),
}

impl File {
    /// The underlying file, for calls that need no ring. Fails with `InvalidInput` for a simulated
    /// file.
    pub fn as_std(&self) -> io::Result<&std::fs::File> {
        match &self.0 {
            Backend::Real(file) => Ok(file),
            Backend::Simulated(_) => Err(wrong_kind("a simulated file is not the system's")),
        }
    }

    pub(crate) fn descriptor(&self) -> io::Result<RawFd> {
        self.as_std().map(AsRawFd::as_raw_fd)
    }

    pub(crate) fn simulated(disk: DiskId) -> File {
        File(Backend::Simulated(disk))
    }

    pub(crate) fn disk(&self) -> io::Result<DiskId> {
        match &self.0 {
            Backend::Simulated(disk) => Ok(*disk),
            Backend::Real(_) => Err(wrong_kind("a real file is not of a simulated world")),
        }
    }
}

impl From<std::fs::File> for File {
    fn from(file: std::fs::File) -> File {
        File(Backend::Real(Arc::new(file)))
    }
}

fn wrong_kind(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}
