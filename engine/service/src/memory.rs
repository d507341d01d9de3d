//! The memory of the machine and of this process's control group,
//! as `/proc` and `/sys` report it.

use std::path::{Path, PathBuf};

/// Control groups between this one and the root.
const GROUP_DEPTH_MAX: usize = 64;

/// The size after `name` in the text of `/proc/meminfo` or `/proc/self/status`.
pub fn meminfo_bytes(facts: &str, name: &str) -> Option<u64> {
    let line = facts.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// The memory that budgets may take, from the files below `root`: the machine's, or less if the control group would
/// be killed (`memory.max`) or throttled (`memory.high`) before that.
pub fn usable_bytes(root: &Path) -> Option<u64> {
    let facts = std::fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let limits = [group_limit_bytes(root), least_group_limit(root, "memory.high")];
    Some(limits.into_iter().flatten().fold(meminfo_bytes(&facts, "MemTotal:")?, u64::min))
}

/// The memory limit beyond which this process is killed, from the files below `root`.
pub fn group_limit_bytes(root: &Path) -> Option<u64> {
    least_group_limit(root, "memory.max")
}

/// Both versions of control groups are looked at, each from this process's group up to the root
/// of what is mounted; in a container that is the container's own group. Version 1 has only the hard limit.
fn least_group_limit(root: &Path, version_2_file: &str) -> Option<u64> {
    let groups = std::fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let limits = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        match controllers {
            "" => least_limit(&root.join("sys/fs/cgroup"), group, version_2_file),
            "memory" => {
                least_limit(&root.join("sys/fs/cgroup/memory"), group, "memory.limit_in_bytes")
            }
            _ => None,
        }
    });
    limits.min()
}

fn least_limit(mount: &Path, group: &str, file: &str) -> Option<u64> {
    let group: PathBuf = mount.join(group.trim_start_matches('/'));
    group
        .ancestors()
        .take(GROUP_DEPTH_MAX)
        .take_while(|directory| directory.starts_with(mount))
        // Without a limit version 2 says `max`, version 1 a number that no machine has.
        .filter_map(|directory| std::fs::read_to_string(directory.join(file)).ok())
        .filter_map(|text| text.trim().parse().ok())
        .min()
}
