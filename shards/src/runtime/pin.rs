//! CPU affinity and scheduling: the cores that this process may use, pinning a thread to one, and which thread runs
//! first on a shared core.

use crate::sys::{affinity, scheduling};
use std::io;
use std::time::Duration;

/// The time slice that a shard requests: the shortest that the kernel accepts.
const SLICE: Duration = Duration::from_micros(100);

/// Pins the calling thread to one core. Fails if this process may not use that core.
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

/// Requests short time slices, so that the calling thread runs before other runnable threads on its core. Its share of
/// the CPU time does not change.
pub fn go_first() -> io::Result<()> {
    scheduling::take_short_slices(SLICE)
}

/// The CPU time of the calling thread since it started.
pub fn processor_time() -> io::Result<Duration> {
    scheduling::processor_time()
}

/// The time that the calling thread has spent running or waiting in a run queue. If the kernel has no `schedstat`, only
/// the running time counts.
pub fn runnable_time() -> io::Result<Duration> {
    let counts = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let waited_ns = counts.split(' ').nth(1).and_then(|count| count.parse().ok());
    Ok(processor_time()? + Duration::from_nanos(waited_ns.unwrap_or(0)))
}

/// Keeps the calling thread, and the threads that it starts, from preempting others when they wake. Their share of the
/// CPU time does not change.
pub fn give_way() -> io::Result<()> {
    scheduling::give_way()
}
