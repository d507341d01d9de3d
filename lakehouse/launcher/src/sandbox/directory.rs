//! The directory of one sandbox, which exists for as long as any of its processes may.
//!
//! The parent locks the directory, and removes it at the end. If the parent is killed, whoever gets that lock kills the
//! processes in its place: the container through runc, which also works if it is frozen, and the process group of the
//! parent's child. That child and its descendants inherit a lock on the file `child`. So a process that has left the
//! group is found too, and keeps the directory from being removed even if it is in another PID namespace.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::probe::find_program;
use super::processes::{self, Process};
use crate::files::{self, unless_missing};

/// For the option `--pid-file` of runc.
pub(super) const PID_FILE: &str = "pid";
const CHILD_FILE: &str = "child";
/// Killed processes usually end within milliseconds.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const CHECKS_MAX: usize = 40;

/// The content of [`CHILD_FILE`].
#[derive(Serialize, Deserialize)]
struct Child {
    /// Where the IDs are valid.
    numbering: String,
    process: Process,
    /// The number under which it inherited this file.
    descriptor: RawFd,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
}

impl Directory {
    /// The name of the directory, the container and its cgroups.
    pub(super) fn id(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    /// `runc ARGUMENTS ID`
    pub(super) fn runc(&self, program: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.arg("--root").arg(self.path.join("state")).args(arguments).arg(self.id());
        command
    }

    /// What runc knows about the container.
    pub(super) fn state_file(&self) -> PathBuf {
        self.path.join("state").join(self.id()).join("state.json")
    }

    /// The ID of the container's first process, once runc has started or restored it.
    pub(super) fn first_process(&self) -> Option<u32> {
        fs::read_to_string(self.path.join(PID_FILE)).ok()?.parse().ok()
    }

    /// Starts the parent's child, as the leader of a process group.
    pub(super) fn spawn(&self, command: &mut Command) -> io::Result<std::process::Child> {
        let mut file = File::create(self.path.join(CHILD_FILE))?;
        file.lock_shared()?;
        fcntl_setfd(&file, FdFlags::empty())?;
        let child = command.process_group(0).spawn().map_err(|error| {
            io::Error::other(format!("cannot run {}: {error}", command.get_program().display()))
        })?;
        if let Some(process) = Process::find(child.id()) {
            let record =
                json!(Child { numbering: numbering(), process, descriptor: file.as_raw_fd() })
                    .to_string();
            // On a full disk the child still needs its parent, and the lock alone prevents a second instance.
            let _ = file.write_all(record.as_bytes());
        }
        Ok(child)
    }

    /// Kills and removes the container and its cgroups, unless `runc run` has done so. Returns whether it is gone.
    pub(super) fn delete_container(&self, runc: Option<&Path>) -> bool {
        if let Some(runc) = runc.filter(|_| self.state_file().exists()) {
            let _ = self.runc(runc, &["delete", "--force"]).output();
        }
        !self.state_file().exists()
    }

    /// Ends and removes the sandbox if its parent is dead. Returns whether none of its processes is left.
    pub(super) fn remove_if_abandoned(&self) -> io::Result<bool> {
        let Some(lock) = unless_missing(File::open(&self.path))? else { return Ok(true) };
        if !files::try_lock(&lock)? {
            return Ok(false);
        }
        for _ in 0..CHECKS_MAX {
            if self.kill()? {
                let _ = files::remove_tree(&self.path);
                return Ok(true);
            }
            std::thread::park_timeout(CHECK_INTERVAL);
        }
        Ok(false)
    }

    /// Returns whether nothing is left to kill.
    fn kill(&self) -> io::Result<bool> {
        let path = self.path.join(CHILD_FILE);
        let child = fs::read(&path).ok().and_then(|it| serde_json::from_slice::<Child>(&it).ok());
        let child = child.filter(|it| it.numbering == numbering());
        let survivors = child.as_ref().map(|it| it.survivors(&path)).unwrap_or_default();
        survivors.iter().for_each(|process| process.signal(Signal::KILL));
        // The order matters: while runc lives, it could still create the container.
        let is_unlocked =
            unless_missing(File::open(path))?.map_or(Ok(true), |it| files::try_lock(&it))?;
        // After a reboot there is no container, even if runc cannot read its own files any more.
        let is_deleted = self.delete_container(find_program("runc").as_deref()) || child.is_none();
        Ok(is_unlocked && is_deleted && !survivors.iter().any(Process::is_running))
    }
}

/// A parent locks its directory before it puts anything there, so one with files and without a lock is abandoned.
pub(super) fn remove_abandoned(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if fs::read_dir(&path).is_ok_and(|mut it| it.next().is_some()) {
            Directory { path }.remove_if_abandoned()?;
        }
    }
    Ok(())
}

impl Child {
    /// The members of its group, the processes that inherited its `file`, and their descendants.
    fn survivors(&self, file: &Path) -> Vec<Process> {
        let Process { id, session, start_ticks, .. } = self.process;
        // The kernel does not reuse the ID while the group has members.
        let is_reused = Process::find(id).is_some_and(|it| it.start_ticks != start_ticks);
        processes::trees(|it| {
            (!is_reused && it.group == id && it.session == session)
                || (it.start_ticks >= start_ticks && it.shares_lock(self.descriptor, file))
        })
    }
}

/// Identifies this boot and PID namespace.
fn numbering() -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    format!("{} {}", boot.trim(), namespace.display())
}
