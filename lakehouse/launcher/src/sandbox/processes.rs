//! What `/proc` says about the processes of a sandbox. The fields are those of proc(5).

use std::fs;
use std::os::fd::RawFd;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

/// `USER_HZ`, which is the same on all supported architectures.
pub(super) const TICKS_PER_SECOND: f64 = 100.0;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) id: u32,
    parent: u32,
    pub(super) group: u32,
    pub(super) session: u32,
    /// Tells it from a later process with the same ID.
    pub(super) start_ticks: u64,
    /// With those of the children that it has waited for.
    pub(super) cpu_ticks: u64,
    has_exited: bool,
}

impl Process {
    pub(super) fn find(id: u32) -> Option<Process> {
        let stat = read(id, "stat");
        // The second field is a name, which may contain anything.
        let fields = Vec::from_iter(stat.rsplit_once(") ")?.1.split(' '));
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Process {
            id,
            parent: field(4)? as u32,
            group: field(5)? as u32,
            session: field(6)? as u32,
            start_ticks: field(22)?,
            cpu_ticks: (14..=17).filter_map(field).sum(),
            // A process also looks like a zombie if only its first thread has ended.
            has_exited: fields[0] == "Z" && field(20)? <= 1,
        })
    }

    pub(super) fn is_running(&self) -> bool {
        Process::find(self.id)
            .is_some_and(|it| it.start_ticks == self.start_ticks && !it.has_exited)
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        read(self.id, "comm").trim_end() == name
    }

    /// Its ID in its own PID namespace.
    pub(super) fn id_inside(&self) -> Option<u32> {
        let status = read(self.id, "status");
        let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
        ids.split_whitespace().next_back()?.parse().ok()
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.id.cast_signed()).filter(|_| self.is_running()) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Whether it has decided what SIGTERM does, in any way.
    pub(super) fn handles_termination(&self) -> bool {
        // While a process waits for a signal, as `tini` does, that signal does not show as blocked.
        let is_waiting = || read(self.id, "wchan").contains("sigtimedwait");
        let was_waiting = is_waiting();
        let status = read(self.id, "status");
        let masks = ["SigCgt:", "SigBlk:", "SigIgn:"].map(|name| value(&status, name));
        let mut masks = masks.into_iter().filter_map(|it| u64::from_str_radix(it?, 16).ok());
        was_waiting || masks.any(|mask| mask & (1 << (libc::SIGTERM - 1)) != 0) || is_waiting()
    }

    /// Whether this descriptor of it has a shared lock on the file. A program that merely reads the file has none.
    pub(super) fn shares_lock(&self, descriptor: RawFd, file: &Path) -> bool {
        fs::read_link(format!("/proc/{}/fd/{descriptor}", self.id)).is_ok_and(|it| it == file)
            && read(self.id, &format!("fdinfo/{descriptor}")).contains(" READ ")
    }

    /// Its share of the memory that no file backs.
    pub(super) fn memory_bytes(&self) -> u64 {
        sum(&read(self.id, "smaps_rollup"), &["Pss_Anon:", "Pss_Shmem:"]) << 10
    }
}

/// The chosen processes and all their descendants.
pub(super) fn trees(is_chosen: impl Fn(&Process) -> bool) -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = entries.filter_map(|entry| Process::find(entry.file_name().to_str()?.parse().ok()?));
    let (mut found, mut others): (Vec<_>, Vec<_>) = all.partition(is_chosen);
    let mut next = 0;
    while let Some(&Process { id, .. }) = found.get(next) {
        found.extend(others.extract_if(.., |it| it.parent == id));
        next += 1;
    }
    found
}

pub(super) fn descendants(id: u32) -> Vec<Process> {
    trees(|process| process.parent == id)
}

/// Adds up the named lines of a file of the kernel.
pub(super) fn sum(text: &str, names: &[&str]) -> u64 {
    names.iter().filter_map(|name| value(text, name)?.parse::<u64>().ok()).sum()
}

fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next())
}

/// Empty if the process is gone.
fn read(id: u32, file: &str) -> String {
    String::from_utf8_lossy(&fs::read(format!("/proc/{id}/{file}")).unwrap_or_default()).into()
}
