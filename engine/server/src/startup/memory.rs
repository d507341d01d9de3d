//! Memory: the budgets and the fixed overhead against what the control group and the machine
//! allow. More than the hard limit is refused, because the kernel would kill the node under load;
//! more than is free now is a warning.

use std::path::Path;

use nilas_base::MIB;
use nilas_cache::s3::connection::connection_bytes_max;
use nilas_config::{CacheConfig, LimitsConfig, size_text};
use nilas_service::memory::{group_limit_bytes, meminfo_bytes, usable_bytes};
use nilas_shards::{Finding, RECEIVE_BACKLOG_BYTES_MAX};

use super::{fatal, warning};

/// What the process needs beside the budgets: code, stacks, control runtime, origin connections,
/// and what the allocator keeps. Measured by `engine/server/tests/ceilings/memory.rs`.
const PROCESS_OVERHEAD_BYTES: u64 = 48 * MIB;
/// What a shard needs beside its share of the budgets: its ring's buffers, its pools, and pipelined requests.
const SHARD_OVERHEAD_BYTES: u64 = 8 * MIB + RECEIVE_BACKLOG_BYTES_MAX as u64;
/// Threads of the control runtime on a small machine, which the process's overhead includes.
const CONTROL_THREADS_MIN: u16 = 2;
/// What each further one needs: its stack, and what its allocator arena keeps.
const CONTROL_THREAD_BYTES: u64 = 6 * MIB;

/// Threads of the control runtime: one for every two shards, which follow the cores. Uploads and reads from Azure
/// and GCS spend almost half of their CPU time there.
pub fn control_threads(shard_count: u16) -> u16 {
    shard_count.div_ceil(2).max(CONTROL_THREADS_MIN)
}

/// Compares the budgets with this machine.
pub(super) fn probe(
    cache: &CacheConfig,
    limits: &LimitsConfig,
    other_bytes: u64,
    shard_count: u16,
) -> Option<Finding> {
    let needed = needed_bytes(cache, limits, shard_count).saturating_add(other_bytes);
    judge(needed, &Memory::of(Path::new("/")))
}

/// What the budgets leave of the memory that is free now, and of the control group's limit.
pub(super) fn left_bytes(
    cache: &CacheConfig,
    limits: &LimitsConfig,
    other_bytes: u64,
    shard_count: u16,
) -> u64 {
    let memory = Memory::of(Path::new("/"));
    let usable = memory.available_bytes.min(usable_bytes(Path::new("/"))).unwrap_or(0);
    usable.saturating_sub(needed_bytes(cache, limits, shard_count).saturating_add(other_bytes))
}

fn needed_bytes(cache: &CacheConfig, limits: &LimitsConfig, shard_count: u16) -> u64 {
    let budgets =
        [cache.data_bytes, cache.metadata_bytes, cache.mapping_bytes, limits.buffer_bytes];
    let connections = limits.connections_per_shard_max as u64;
    let shard_bytes = SHARD_OVERHEAD_BYTES + connections * connection_bytes_max();
    let threads = u64::from(control_threads(shard_count) - CONTROL_THREADS_MIN);
    let overhead = PROCESS_OVERHEAD_BYTES
        + threads * CONTROL_THREAD_BYTES
        + shard_bytes * u64::from(shard_count);
    budgets.into_iter().fold(overhead, u64::saturating_add)
}

/// What there is; `None` where the kernel does not say.
#[derive(Debug, Default, PartialEq, Eq)]
struct Memory {
    total_bytes: Option<u64>,
    available_bytes: Option<u64>,
    /// The least limit of this control group and those above it.
    group_limit_bytes: Option<u64>,
}

impl Memory {
    /// What the files below `root` say.
    fn of(root: &Path) -> Memory {
        let facts = std::fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
        Memory {
            total_bytes: meminfo_bytes(&facts, "MemTotal:"),
            available_bytes: meminfo_bytes(&facts, "MemAvailable:"),
            group_limit_bytes: group_limit_bytes(root),
        }
    }
}

fn judge(needed_bytes: u64, memory: &Memory) -> Option<Finding> {
    let needed = rounded(needed_bytes);
    let sum = "cache.data_bytes, cache.metadata_bytes, cache.mapping_bytes, limits.buffer_bytes, \
         tls.buffer_bytes_per_shard (with [tls]), tables.memory_bytes, tables.footer_bytes and \
         heat.memory_bytes (with [[catalog]]), block.dirty_bytes (with [block]), and the node's \
         overhead (which grows with limits.connections_per_shard_max, write_back.bytes and [[wal]])";
    let lower = "Lower cache.data_bytes or cache.metadata_bytes";
    if let Some(limit) = memory.group_limit_bytes.filter(|limit| needed_bytes > *limit) {
        return Some(fatal(
            format!("{sum} add up to {needed}, but the control group allows {}.", rounded(limit)),
            "The kernel would kill the node once its cache fills.",
            format!("{lower}, or raise the container's memory limit."),
        ));
    }
    if let Some(total) = memory.total_bytes.filter(|total| needed_bytes > *total) {
        return Some(fatal(
            format!("{sum} add up to {needed}, but the machine has {}.", rounded(total)),
            "The kernel would kill the node once its cache fills.",
            format!("{lower}."),
        ));
    }
    let available = memory.available_bytes.filter(|available| needed_bytes > *available)?;
    Some(warning(
        format!("{sum} add up to {needed}, but {} are free now.", rounded(available)),
        "The machine may swap or kill a process once the cache fills.",
        format!("{lower}, or stop other processes on this machine."),
    ))
}

/// Whole MiB: enough to choose a budget by.
fn rounded(bytes: u64) -> String {
    size_text(bytes.div_ceil(MIB).saturating_mul(MIB))
}

#[cfg(test)]
mod tests {
    use nilas_base::GIB;
    use nilas_shards::Severity;

    use super::*;

    fn machine(files: &[(&str, &str)]) -> Memory {
        let root = tempfile::tempdir().expect("a temporary directory can be made");
        for (name, text) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().expect("it has one")).expect("it can be made");
            std::fs::write(path, text).expect("it can be written");
        }
        Memory::of(root.path())
    }

    /// The manual and the defaults that grow with the machine both assume this figure.
    #[test]
    fn a_connection_takes_at_most_28_kib() {
        assert!(connection_bytes_max() <= 28 << 10, "{}", connection_bytes_max());
    }

    #[test]
    fn control_threads_follow_the_shards() {
        assert_eq!([1, 4, 5, 64].map(control_threads), [2, 2, 3, 32]);
    }

    #[test]
    fn the_tightest_control_group_counts() {
        let memory = machine(&[
            ("proc/meminfo", "MemTotal:       8388608 kB\nMemAvailable:   4194304 kB\n"),
            ("proc/self/cgroup", "0::/pod/node\n"),
            ("sys/fs/cgroup/memory.max", "max\n"),
            ("sys/fs/cgroup/pod/memory.max", "1073741824\n"),
            ("sys/fs/cgroup/pod/node/memory.max", "max\n"),
        ]);
        let expected = Memory {
            total_bytes: Some(8 * GIB),
            available_bytes: Some(4 * GIB),
            group_limit_bytes: Some(GIB),
        };
        assert_eq!(memory, expected);
    }

    #[test]
    fn version_one_control_groups_are_read_in_and_out_of_a_container() {
        let limit = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n");
        let memory = machine(&[("proc/self/cgroup", "5:cpu:/x\n4:memory:/docker/abc\n"), limit]);
        assert_eq!(memory.group_limit_bytes, Some(GIB / 2));
    }

    #[test]
    fn a_machine_that_says_nothing_stops_nobody() {
        assert_eq!(machine(&[]), Memory::default());
        assert_eq!(judge(u64::MAX, &Memory::default()), None);
    }

    #[test]
    fn budgets_beyond_a_limit_are_refused_and_beyond_the_free_memory_warned_of() {
        let memory = |group_limit_bytes| Memory {
            total_bytes: Some(8 * GIB),
            available_bytes: Some(2 * GIB),
            group_limit_bytes,
        };
        let cases = [
            (GIB, None, None),
            (3 * GIB, None, Some((Severity::Warning, "2GiB are free now"))),
            (9 * GIB, None, Some((Severity::Fatal, "the machine has 8GiB"))),
            (2 * GIB, Some(GIB), Some((Severity::Fatal, "the control group allows 1GiB"))),
            (u64::MAX / 2, Some(GIB), Some((Severity::Fatal, "the control group allows 1GiB"))),
        ];
        for (needed, group_limit, expected) in cases {
            let finding = judge(needed, &memory(group_limit));
            assert_eq!(
                finding.as_ref().map(|it| it.severity),
                expected.map(|(severity, _)| severity),
                "{needed} {group_limit:?}"
            );
            if let (Some(finding), Some((_, part))) = (finding, expected) {
                assert!(finding.cause.contains(part), "{finding}");
                assert!(finding.cure.contains("cache.data_bytes"), "{finding}");
            }
        }
    }
}
