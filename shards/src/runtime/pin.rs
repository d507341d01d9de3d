//! Threads and cores: which cores this process may use, a thread's place on one of them, and who goes
//! first where several threads want one.

use crate::sys::{affinity, scheduling};
use std::io;
use std::time::Duration;

/// The slices in which a shard asks for its core: the shortest that the kernel knows.
const SLICE: Duration = Duration::from_micros(100);

/// Keeps the calling thread on one core. An error names a core that this process may not use.
pub fn pin_to_core(core: usize) -> io::Result<()> {
    affinity::pin(core)
}

/// The cores this process may use, in order.
pub fn usable_cores() -> io::Result<Vec<usize>> {
    affinity::usable()
}

/// The whole cores that the CPU quota of this process's control group pays for: rounded down, and at least one.
/// `None` unless that is fewer than the calling thread's [`usable_cores`]. Covers cgroup v1 and v2 and parent groups.
pub fn cpu_quota_cores() -> Option<usize> {
    let cores = std::thread::available_parallelism().ok()?.get();
    (cores < usable_cores().ok()?.len()).then_some(cores)
}

/// How many threads can run at once without being throttled: the usable cores, or fewer under a CPU quota.
pub fn available_cores() -> usize {
    cpu_quota_cores().unwrap_or_else(|| usable_cores().map_or(1, |cores| cores.len().max(1)))
}

/// Has the calling thread go before others that become ready on its core, for short turns each time; its share of the
/// core stays what it was.
pub fn go_first() -> io::Result<()> {
    scheduling::take_short_slices(SLICE)
}

/// How long the calling thread has been on a core since it began.
pub fn processor_time() -> io::Result<Duration> {
    scheduling::processor_time()
}

/// How long the calling thread has wanted a core since it began: on one, or in line for one. Where the kernel keeps no
/// `schedstat`, the first alone.
pub fn runnable_time() -> io::Result<Duration> {
    let counts = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let waited_ns = counts.split(' ').nth(1).and_then(|count| count.parse().ok());
    Ok(processor_time()? + Duration::from_nanos(waited_ns.unwrap_or(0)))
}

/// Has the calling thread, and those that it starts, interrupt nobody who runs on their core; their share of it stays
/// what it was.
pub fn give_way() -> io::Result<()> {
    scheduling::give_way()
}
