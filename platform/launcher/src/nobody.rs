//! The user that sandboxes and Postgres servers run as when the launcher is root: `nobody`, unless an image names one.

use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use serde::{Deserialize, Serialize};

pub(crate) const NOBODY: u32 = 65534;

/// As in the configuration of an OCI bundle.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct User {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl User {
    pub(crate) const NOBODY: User = User { uid: NOBODY, gid: NOBODY };
    pub(crate) const ROOT: User = User { uid: 0, gid: 0 };
}

/// Changes the owner of a new or copied tree. A directory comes after its content, so its owner shows that all is done.
pub(crate) fn give_to(user: User, path: &Path) -> io::Result<()> {
    let metadata = path.symlink_metadata()?;
    if metadata.uid() == user.uid {
        return Ok(());
    }
    if metadata.is_dir() {
        for entry in path.read_dir()? {
            give_to(user, &entry?.path())?;
        }
    }
    lchown(path, Some(user.uid), Some(user.gid)).map_err(|error| {
        let (path, id) = (path.display(), user.uid);
        io::Error::other(format!(
            "cannot give {path} to user {id}: {error}; run as an ordinary user"
        ))
    })
}

pub(crate) fn give_to_nobody(path: &Path) -> io::Result<()> {
    give_to(User::NOBODY, path)
}
