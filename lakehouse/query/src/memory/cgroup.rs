//! How much of its control group's memory limit this process can use. The node, Postgres and workers may be in the same
//! group, or below the same parent, and what they hold is not available. The page cache is, since the kernel reclaims it.

use std::path::Path;

/// Control groups between this one and the root.
const GROUP_DEPTH_MAX: usize = 64;
/// Version 1 shows a number above this for a group without a limit.
const LIMIT_BYTES_MAX: u64 = 1 << 60;

/// The names in one version of control groups.
struct Version {
    mount: &'static str,
    limit: &'static str,
    /// The lines of `memory.stat` for what a group and its descendants hold, and the kernel cannot drop.
    held: [&'static str; 2],
}

const V1: Version = Version {
    mount: "sys/fs/cgroup/memory",
    limit: "memory.limit_in_bytes",
    held: ["total_rss", "total_shmem"],
};
const V2: Version =
    Version { mount: "sys/fs/cgroup", limit: "memory.max", held: ["anon", "shmem"] };

/// The least that other processes leave of any limit, by the files below `root`. This process holds `own_bytes`.
pub(super) fn share_bytes(root: &Path, own_bytes: u64) -> Option<u64> {
    let groups = std::fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let shares = groups.lines().filter_map(|line| {
        let (version, group) = match line.split_once(':')?.1.split_once(':')? {
            ("", group) => (&V2, group),
            ("memory", group) => (&V1, group),
            _ => return None,
        };
        let mount = root.join(version.mount);
        let group = mount.join(group.trim_start_matches('/'));
        let levels =
            group.ancestors().take(GROUP_DEPTH_MAX).take_while(|it| it.starts_with(&mount));
        levels.filter_map(|level| share_of(level, version, own_bytes)).min()
    });
    shares.min()
}

fn share_of(group: &Path, version: &Version, own_bytes: u64) -> Option<u64> {
    let read = |name: &str| std::fs::read_to_string(group.join(name)).unwrap_or_default();
    let limit_bytes =
        read(version.limit).trim().parse::<u64>().ok().filter(|&it| it < LIMIT_BYTES_MAX)?;
    let statistics = read("memory.stat");
    let lines = statistics.lines().filter_map(|line| line.split_once(' '));
    let held = lines.filter(|(name, _)| version.held.contains(name));
    let held_bytes: u64 = held.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
    Some(limit_bytes.saturating_sub(held_bytes.saturating_sub(own_bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_other_processes_hold_is_taken_from_each_limit() {
        for (version, line) in [(V1, "4:memory:/pod/own"), (V2, "0::/pod/own")] {
            let root = tempfile::tempdir().unwrap();
            let write = |path: &str, text: &str| {
                let path = root.path().join(path);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            };
            let Version { mount, limit, held: [private, shared] } = version;
            write("proc/self/cgroup", line);
            write(&format!("{mount}/{limit}"), "max\n");
            assert_eq!(share_bytes(root.path(), 100), None);
            write(&format!("{mount}/pod/own/{limit}"), "800\n");
            write(&format!("{mount}/pod/{limit}"), "1000\n");
            assert_eq!(share_bytes(root.path(), 100), Some(800));
            let statistics = format!("{private} 600\n{private}_thp 9\nfile 300\n{shared} 50\n");
            write(&format!("{mount}/pod/memory.stat"), &statistics);
            assert_eq!(share_bytes(root.path(), 100), Some(450));
        }
    }
}
