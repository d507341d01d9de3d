//! The user that sandboxes and Postgres servers run as when the launcher is root: `nobody`, unless an image names one.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use rustix::thread::{CapabilitySet, CapabilitySets, UnshareFlags, set_capabilities};
use serde::{Deserialize, Serialize};

pub(crate) const NOBODY: u32 = 65534;
/// Tells a command that user 0 is the only one in its sandbox, and that it may call [`rename_root`].
pub(crate) const ONLY_ROOT_VARIABLE: &str = "NILAS_ONLY_ROOT";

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
/// It follows no link, and enters nothing that is mounted below `path`.
pub(crate) fn give_to(user: User, path: &Path) -> io::Result<()> {
    let metadata = path.symlink_metadata()?;
    if metadata.uid() == user.uid {
        return Ok(());
    }
    if metadata.is_dir() {
        for entry in path.read_dir()? {
            let child = entry?.path();
            if !is_mount_point(&child) {
                give_to(user, &child)?;
            }
        }
    }
    lchown(path, Some(user.uid), Some(user.gid)).map_err(|error| {
        let (path, id) = (path.display(), user.uid);
        io::Error::other(format!(
            "cannot give {path} to user {id}: {error}; run as an ordinary user"
        ))
    })
}

/// Linux reports this since 5.8.
fn is_mount_point(path: &Path) -> bool {
    let status = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    status.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

pub(crate) fn give_to_nobody(path: &Path) -> io::Result<()> {
    give_to(User::NOBODY, path)
}

/// Enters a user namespace in which user 0 and its files appear as `nobody`'s. The process must have only one thread.
#[expect(deprecated, reason = "unshare is unsound only with the flag FILES")]
pub(crate) fn rename_root() -> io::Result<()> {
    rustix::thread::unshare(UnshareFlags::NEWUSER)?;
    for map in ["/proc/self/uid_map", "/proc/self/gid_map"] {
        fs::write(map, format!("{NOBODY} 0 1"))?;
    }
    // The seccomp filter still allows the call above. This limit belongs to the new namespace, and makes it fail.
    fs::write("/proc/sys/user/max_user_namespaces", "0")?;
    let none = CapabilitySet::empty();
    let sets = CapabilitySets { effective: none, permitted: none, inheritable: none };
    Ok(set_capabilities(None, sets)?)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    /// Builds the tree in memory, and keeps its mount namespace until the end of the input.
    const SETUP: &str = r#"mount -t tmpfs none "$0" && cd "$0" && mkdir -p other own/mount &&
        touch other/file own/file && ln -s ../other own/link && mount --bind other own/mount &&
        echo && read line"#;

    #[test]
    fn files_behind_links_and_mounts_keep_their_owner() {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation=private", "sh", "-c", SETUP]).arg(directory.path());
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let may_mount = shell.stdout.as_mut().unwrap().read_exact(&mut [0]).is_ok();
        if may_mount {
            let tree = Path::new("/proc").join(shell.id().to_string()).join("cwd");
            give_to_nobody(&tree.join("own")).unwrap();
            let owners = ["own", "own/file", "other", "other/file"]
                .map(|name| tree.join(name).metadata().unwrap().uid());
            assert_eq!(owners, [NOBODY, NOBODY, 0, 0]);
        }
        shell.wait().unwrap();
    }
}
