//! The work on cgroups that runc leaves to its caller.
//! runc itself creates, limits and removes the cgroup of each sandbox.

use std::fs;
use std::io;
use std::path::Path;

const ROOT: &str = "/sys/fs/cgroup";
const LEAF: &str = "platform";

pub(super) fn is_v2() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// Makes room for the cgroups of sandboxes within a cgroup that systemd has delegated to this process.
///
/// In cgroup v2, a cgroup has either processes or limited children. So runc creates a sandbox's cgroup beside its own,
/// which is within the delegated one only if this process has moved down a level.
///
/// Does nothing with cgroup v1, or in a cgroup that has other processes, such as a shell's.
pub(super) fn move_to_leaf() -> io::Result<()> {
    let membership = fs::read_to_string("/proc/self/cgroup")?;
    let Some(name) = membership.lines().find_map(|line| line.strip_prefix("0::/")) else {
        return Ok(());
    };
    let (own, process) = (Path::new(ROOT).join(name), std::process::id().to_string());
    // Beside v1 hierarchies, that of v2 is not mounted at the root.
    if !fs::read_to_string(own.join("cgroup.procs")).is_ok_and(|all| all.trim_end() == process) {
        return Ok(());
    }
    let leaf = own.join(LEAF);
    fs::create_dir_all(&leaf)?;
    fs::write(leaf.join("cgroup.procs"), process)
}

/// Moves this process to the cgroup that it is in.
///
/// The first move after a pause waits about 10 ms for an RCU grace period, and those soon after it do not. So a thread
/// that calls this while runc loads spares runc that wait.
pub(super) fn prepare_for_moves() -> io::Result<()> {
    let controller = if is_v2() { "" } else { "pids" };
    let membership = fs::read_to_string("/proc/self/cgroup")?;
    let entry = membership.lines().find_map(|line| line.split_once(&format!(":{controller}:/")));
    let (_, name) = entry.ok_or(io::ErrorKind::NotFound)?;
    let members = Path::new(ROOT).join(controller).join(name).join("cgroup.procs");
    let process = std::process::id().to_string();
    // In a container, the path can be that of another cgroup.
    if fs::read_to_string(&members)?.lines().any(|member| member == process) {
        fs::write(members, process)?;
    }
    Ok(())
}
