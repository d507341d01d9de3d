//! The limits that the system sets for this process, and how much of each is left for allocations.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nilas_base::MIB;
use nilas_service::memory::meminfo_bytes;
use tokio::runtime::Builder;

use super::{accounts, allocator, cgroup};

/// The stack of a thread that runs queries. Plans are trees that are walked recursively, and `sql` limits their depth.
/// Only pages in use take memory, but all of them count towards `RLIMIT_DATA` and `RLIMIT_AS`.
pub(crate) const STACK_BYTES: usize = 128 << 20;
/// Code, sockets, page tables and the other threads' stacks.
const OVERHEAD_BYTES: u64 = 64 * MIB;
const DATA_LIMIT: &str = "its RLIMIT_DATA";
const ADDRESS_LIMIT: &str = "its RLIMIT_AS";

static STACKS: AtomicU64 = AtomicU64::new(0);

/// Makes a runtime report its threads, each of which has a stack of [`STACK_BYTES`].
pub(crate) fn count_stacks(runtime: &mut Builder) -> &mut Builder {
    runtime
        .on_thread_start(|| {
            STACKS.fetch_add(1, Relaxed);
        })
        .on_thread_stop(|| {
            STACKS.fetch_sub(1, Relaxed);
        })
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    pub(super) name: &'static str,
    pub(super) bytes: u64,
    /// The part that allocations can use.
    pub(super) capacity_bytes: u64,
}

impl Limit {
    fn new(name: &'static str, bytes: u64, lost_bytes: u64) -> Self {
        // Without a minimum, a passing peak of overhead would cancel every query.
        let capacity_bytes = bytes.saturating_sub(lost_bytes + OVERHEAD_BYTES).max(bytes / 3);
        Self { name, bytes, capacity_bytes }
    }
}

/// The limit with the least capacity. The allocator is adapted to it.
pub(super) fn tightest_limit() -> Limit {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let (status, limits) = (read("/proc/self/status"), read("/proc/self/limits"));
    let own = |name: &str| meminfo_bytes(&status, name).unwrap_or(0);
    let resident_bytes = own("RssAnon:");
    let wasted_bytes = resident_bytes.saturating_sub(accounts::total_bytes().max(0) as u64);
    let stacks_bytes = STACKS.load(Relaxed) * STACK_BYTES as u64;
    let mapped_bytes = own("VmSize:").saturating_sub(own("VmData:"));
    let free_bytes = meminfo_bytes(&read("/proc/meminfo"), "MemAvailable:");
    let group_bytes = cgroup::share_bytes(Path::new("/"), resident_bytes);
    let all = [
        ("the machine's available memory", free_bytes.map(|it| it + resident_bytes), wasted_bytes),
        ("its share of the memory limit of its cgroup", group_bytes, wasted_bytes),
        (DATA_LIMIT, soft_limit(&limits, "Max data size"), stacks_bytes),
        (ADDRESS_LIMIT, soft_limit(&limits, "Max address space"), stacks_bytes + mapped_bytes),
    ];
    let known = all.iter().filter_map(|&(name, bytes, lost)| Some(Limit::new(name, bytes?, lost)));
    let tightest = known.min_by_key(|limit| limit.capacity_bytes);
    let tightest = tightest.unwrap_or(Limit::new("the system's memory limit", u64::MAX, 0));
    if [DATA_LIMIT, ADDRESS_LIMIT].contains(&tightest.name) {
        allocator::save_address_space();
    }
    if wasted_bytes > tightest.bytes / 8 {
        allocator::release_free_memory();
    }
    tightest
}

/// A limit in `/proc/self/limits`, unless it is `unlimited`.
fn soft_limit(limits: &str, name: &str) -> Option<u64> {
    let values = limits.lines().find_map(|line| line.strip_prefix(name))?;
    values.split_whitespace().next()?.parse().ok()
}
