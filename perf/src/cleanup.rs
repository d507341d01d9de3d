//! Clean-up on SIGINT, SIGTERM and SIGHUP, where no destructor runs: stops every descendant
//! process, removes the temporary folders, and then dies of the signal.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{Pid, Signal, getpid, kill_process, set_child_subreaper};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tempfile::TempDir;

use crate::error::{Doing, Result};
use crate::processor::children;
use crate::server::{STOP_MAX, Waiting};

/// The temporary folders that exist. A clean-up never releases the lock.
static FOLDERS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

fn folders() -> MutexGuard<'static, Vec<PathBuf>> {
    FOLDERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work` before any clean-up begins. Never returns if one has begun.
pub fn unless_interrupted<T>(work: impl FnOnce() -> T) -> T {
    let _folders = folders();
    work()
}

/// Makes a temporary folder that is also removed on a signal.
pub(crate) fn tracked(make: impl FnOnce() -> std::io::Result<TempDir>) -> std::io::Result<TempDir> {
    let mut folders = folders();
    folders.retain(|folder| folder.exists());
    make().inspect(|folder| folders.push(folder.path().to_owned()))
}

/// Starts the thread that cleans up. An ignored signal, as under `nohup`, stays ignored.
pub fn watch_signals() -> Result<()> {
    let ignored = status(std::process::id(), "SigIgn:");
    let ignored = ignored.and_then(|mask| u64::from_str_radix(&mask, 16).ok()).unwrap_or(0);
    let watched = [SIGINT, SIGTERM, SIGHUP].into_iter().filter(|it| ignored & (1 << (it - 1)) == 0);
    let mut signals = Signals::new(watched).doing("installing signal handlers")?;
    std::thread::spawn(move || {
        let Some(signal) = signals.forever().next() else { return };
        let folders = folders();
        stop_descendants();
        unmount_below(&folders);
        let waiting = Waiting::for_at_most(STOP_MAX);
        for folder in folders.iter() {
            // Another thread may still be writing into it.
            while std::fs::remove_dir_all(folder).is_err() && folder.exists() && waiting.pause() {}
        }
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    });
    Ok(())
}

/// s3fs leaves its mount behind if it is killed, or signalled while it starts.
fn unmount_below(folders: &[PathBuf]) {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new);
    for point in points.filter(|point| folders.iter().any(|folder| point.starts_with(folder))) {
        let unmount = |program, flags| Command::new(program).arg(flags).arg(point).status();
        let _ = unmount("fusermount", "-uz").or_else(|_| unmount("umount", "-l"));
    }
}

fn stop_descendants() {
    // Orphans, such as a helper that a server starts as it exits, then remain descendants.
    let _ = set_child_subreaper(Some(getpid()));
    for signal in [Signal::TERM, Signal::KILL] {
        let (waiting, mut signalled) = (Waiting::for_at_most(STOP_MAX), BTreeSet::new());
        loop {
            // Checked before the listing, since a process may start another as it ends.
            let has_ended = |it: &u32| status(*it, "State:").is_none_or(|it| it.starts_with('Z'));
            let (mut is_settled, mut all) = (signalled.iter().all(has_ended), BTreeSet::new());
            add_descendants(std::process::id(), &mut all);
            for process in all.into_iter().filter(|process| signalled.insert(*process)) {
                is_settled = false;
                let _ = Pid::from_raw(process.cast_signed()).map(|it| kill_process(it, signal));
            }
            if is_settled || !waiting.pause() {
                break;
            }
        }
    }
}

fn add_descendants(process: u32, all: &mut BTreeSet<u32>) {
    for child in children(process).unwrap_or_default() {
        all.insert(child);
        add_descendants(child, all);
    }
}

fn status(process: u32, field: &str) -> Option<String> {
    let text = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    text.lines().find_map(|line| Some(line.strip_prefix(field)?.trim().to_owned()))
}
