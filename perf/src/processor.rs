//! Processor time and placement: which cores a server or the load may use, and what a process
//! has used so far, read from `/proc/<pid>/task/*/schedstat` (nanoseconds, not clock ticks).

use std::fs;
use std::process::{Child, Command};

use nilas_base::{HashMap, KIB};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::error::{Doing, Error, Result};

/// Child processes read of one process; nginx with one worker has one.
const CHILDREN_MAX: usize = 64;

/// The cores this process may use, ascending.
pub(crate) fn usable_cores() -> Result<Vec<usize>> {
    let set = sched_getaffinity(None).doing("asking which cores are usable")?;
    Ok((0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect())
}

/// Moves the calling thread to `cores`.
pub(crate) fn pin_to(cores: &[usize]) -> Result<()> {
    let mut set = CpuSet::new();
    for core in cores {
        set.set(*core);
    }
    sched_setaffinity(None, &set).doing(format!("moving a thread to cores {cores:?}"))
}

/// Starts `command` on `cores`. A thread is moved there to start it, because a child inherits
/// the cores of the thread that made it, before it has threads of its own.
pub(crate) fn spawn_on(cores: &[usize], command: &mut Command) -> Result<Child> {
    std::thread::scope(|scope| {
        scope
            .spawn(|| {
                pin_to(cores)?;
                let program = command.get_program().to_string_lossy().into_owned();
                crate::cleanup::unless_interrupted(|| command.spawn())
                    .doing(format!("starting {program}"))
            })
            .join()
            .expect("starting a child does not panic")
    })
}

/// Processor time by thread, nanoseconds: one moment of one server.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProcessorTime(HashMap<u32, u64>);

impl ProcessorTime {
    /// What `process` and its children have used by now.
    pub(crate) fn of_server(process: u32) -> Result<ProcessorTime> {
        let mut times = ProcessorTime::default();
        times.add_process(process)?;
        for child in children(process)? {
            // A child may end between being listed and being read; the server itself may not.
            let _ = times.add_process(child);
        }
        Ok(times)
    }

    /// What the calling thread has used by now.
    pub(crate) fn of_this_thread() -> Result<u64> {
        let time = nilas_shards::processor_time().doing("asking for a thread's processor time")?;
        Ok(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
    }

    /// Nanoseconds used since `earlier`; a thread that ended in between is not counted.
    pub(crate) fn since_ns(&self, earlier: &ProcessorTime) -> u64 {
        self.0
            .iter()
            .map(|(thread, now)| now.saturating_sub(earlier.0.get(thread).copied().unwrap_or(0)))
            .sum()
    }

    /// The same without the threads whose names begin with `prefix`.
    pub(crate) fn without_threads(mut self, prefix: &str) -> ProcessorTime {
        let name = |thread| fs::read_to_string(format!("/proc/{thread}/comm")).unwrap_or_default();
        self.0.retain(|thread, _| !name(*thread).starts_with(prefix));
        self
    }

    fn add_process(&mut self, process: u32) -> Result<()> {
        let threads = fs::read_dir(format!("/proc/{process}/task"))
            .doing(format!("listing the threads of process {process}"))?;
        for thread in threads.flatten() {
            let Some(number) = thread.file_name().to_str().and_then(|name| name.parse().ok())
            else {
                continue;
            };
            if let Ok(line) = fs::read_to_string(thread.path().join("schedstat")) {
                self.0.insert(number, parse_schedstat(&line)?);
            }
        }
        Ok(())
    }
}

/// The most memory that `process` has held, bytes: `VmHWM`.
pub(crate) fn resident_bytes_max(process: u32) -> Result<u64> {
    let path = format!("/proc/{process}/status");
    let status = fs::read_to_string(path).doing("reading a server's memory")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kibibytes =
        line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    let kibibytes = kibibytes.ok_or_else(|| Error::Failed("no VmHWM of a server".to_owned()))?;
    Ok(kibibytes * KIB)
}

/// The share of the anonymous memory of `process` that is on huge pages, if the kernel says.
pub(crate) fn huge_page_share(process: u32) -> Option<f64> {
    let rollup = fs::read_to_string(format!("/proc/{process}/smaps_rollup")).ok()?;
    let kibibytes = |field: &str| {
        let line = rollup.lines().find_map(|line| line.strip_prefix(field))?;
        line.split_whitespace().next()?.parse::<f64>().ok()
    };
    Some(kibibytes("AnonHugePages:")? / kibibytes("Anonymous:")?)
}

/// The time that all cores have spent in programs, the kernel and interrupts, in steps of 10 ms.
pub(crate) fn machine_busy_ns() -> Result<u64> {
    /// The columns of `user`, `nice`, `system`, `irq` and `softirq`.
    const BUSY: [usize; 5] = [1, 2, 3, 6, 7];
    let stat = fs::read_to_string("/proc/stat").doing("reading the machine's CPU time")?;
    let columns = BUSY.iter().filter_map(|column| stat.split_whitespace().nth(*column));
    Ok(columns.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * 10_000_000)
}

/// Bytes that `process` has sent to disks: `write_bytes`, to the moment.
pub(crate) fn written_bytes(process: u32) -> Result<u64> {
    io_count(process, "write_bytes")
}

/// Bytes that `process` has read from disks.
pub(crate) fn read_bytes(process: u32) -> Result<u64> {
    io_count(process, "read_bytes")
}

fn io_count(process: u32, field: &str) -> Result<u64> {
    let path = format!("/proc/{process}/io");
    let counts = fs::read_to_string(path).doing("reading a server's I/O counts")?;
    let line = counts.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let bytes = line.and_then(|line| line.trim().parse().ok());
    bytes.ok_or_else(|| Error::Failed(format!("no {field} of a server")))
}

/// CPU time of `process` including its threads that have ended, in steps of 10 ms (`USER_HZ`).
pub(crate) fn process_time(process: u32) -> Result<std::time::Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).doing("reading a CPU time")?;
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let user_and_system = fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok());
    Ok(std::time::Duration::from_millis(user_and_system.sum::<u64>() * 10))
}

pub(crate) fn children(process: u32) -> Result<Vec<u32>> {
    let listed = fs::read_to_string(format!("/proc/{process}/task/{process}/children"))
        .doing(format!("listing the children of process {process}"))?;
    Ok(listed.split_whitespace().take(CHILDREN_MAX).filter_map(|pid| pid.parse().ok()).collect())
}

fn parse_schedstat(line: &str) -> Result<u64> {
    line.split_whitespace()
        .next()
        .and_then(|used_ns| used_ns.parse().ok())
        .ok_or_else(|| Error::Failed("this kernel keeps no schedstat: no time to compare".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedstat_gives_its_first_number() {
        assert_eq!(parse_schedstat("123456 789 10\n").expect("well formed"), 123_456);
        assert!(parse_schedstat("\n").is_err());
    }

    #[test]
    fn time_is_counted_by_thread_and_new_threads_whole() {
        let earlier = ProcessorTime([(1, 100), (2, 50)].into_iter().collect());
        let later = ProcessorTime([(1, 160), (3, 7)].into_iter().collect());
        assert_eq!(later.since_ns(&earlier), 67);
    }

    #[test]
    fn this_process_is_seen_to_use_time() {
        let before = ProcessorTime::of_server(std::process::id()).expect("own threads are seen");
        let mut sum = 0_u64;
        for number in 0..20_000_000_u64 {
            sum = std::hint::black_box(sum.wrapping_add(number));
        }
        let after = ProcessorTime::of_server(std::process::id()).expect("own threads are seen");
        assert!(after.since_ns(&before) > 0);
    }

    #[test]
    fn a_child_starts_on_the_cores_it_is_given() {
        let core = usable_cores().expect("a mask")[0];
        let mut command = Command::new("cat");
        command.arg("/proc/self/status").stdout(std::process::Stdio::piped());
        let child = spawn_on(&[core], &mut command).expect("cat is everywhere");
        let output = child.wait_with_output().expect("cat ends");
        let status = String::from_utf8(output.stdout).expect("text");
        let line = format!("Cpus_allowed_list:\t{core}\n");
        assert!(status.contains(&line), "{status}");
    }
}
