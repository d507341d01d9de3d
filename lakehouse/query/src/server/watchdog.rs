//! Limits the harm of a thread that stalls in the allocator, from a thread that needs neither runtime to be running.
//! The stalled thread may be a worker, so a worker that was held in reserve takes over its tasks. It may also hold a lock
//! that keeps `renewal` from finishing, so after a deadline the process is replaced without a drain.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use tokio::runtime::Handle;

use super::renewal::{self, POLL_INTERVAL, POSTPONEMENT_MAX};
use crate::memory;

/// By how much an orderly restart may be late.
const MARGIN: Duration = Duration::from_secs(10);

/// Watches until the result is dropped, which must happen before `workers` shuts down.
pub(super) fn start(workers: &Handle, drain_timeout: Duration) -> std::io::Result<Sender<()>> {
    let (stop, stopped) = mpsc::channel();
    let reserve = hold_worker(workers);
    // The logger and `stderr()` take locks.
    let mut log = File::from(std::io::stderr().as_fd().try_clone_to_owned()?);
    let deadline = POSTPONEMENT_MAX + drain_timeout + MARGIN;
    std::thread::Builder::new().name("watchdog".into()).spawn(move || {
        if outlasts(deadline, || memory::stalls().threads > 0, reserve, &stopped) {
            let _ =
                writeln!(log, "a query that ran out of memory blocks the process; restarting now");
            let _ = writeln!(log, "{}", renewal::execute(None));
            std::process::abort();
        }
    })?;
    Ok(stop)
}

/// Blocks one worker until the result is dropped, so that there are normally no more busy threads than cores.
fn hold_worker(workers: &Handle) -> Sender<()> {
    let (release, released) = mpsc::channel();
    workers.spawn(async move { released.recv() });
    release
}

/// Returns true once a stall has lasted for `deadline`, and false when stopped. Drops `reserve` at the first stall.
fn outlasts(
    deadline: Duration,
    is_stalled: impl Fn() -> bool,
    reserve: Sender<()>,
    stopped: &Receiver<()>,
) -> bool {
    let (mut reserve, mut waited) = (Some(reserve), Duration::ZERO);
    while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if !is_stalled() {
            waited = Duration::ZERO;
            continue;
        }
        drop(reserve.take());
        waited += POLL_INTERVAL;
        if waited >= deadline {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_that_never_ends_reaches_the_deadline() {
        let (_stop, stopped) = mpsc::channel();
        assert!(outlasts(2 * POLL_INTERVAL, || true, mpsc::channel().0, &stopped));
    }

    #[test]
    fn tasks_run_while_every_other_worker_is_stalled() {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let (reserve, _stalled) = (hold_worker(runtime.handle()), hold_worker(runtime.handle()));
        let (stop, stopped) = mpsc::channel();
        runtime.spawn(async move { stop.send(()) });
        assert!(!outlasts(Duration::from_secs(60), || true, reserve, &stopped));
    }
}
