//! A server's system calls and hardware events, counted by `perf stat`. `strace` is no substitute:
//! it slows each call, so that the server batches more and seems to make fewer.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use crate::error::{Doing, Error, Result};
use crate::processor::children;
use crate::run::{Figures, Metric};

/// Counted in a phase each, since the tracepoint's own instructions would be counted too.
pub(crate) const EVENT_SETS: [Events; 2] = [
    &[("raw_syscalls:sys_enter", Metric::SystemCalls)],
    &[
        ("context-switches", Metric::ContextSwitches),
        ("instructions", Metric::Instructions),
        ("cycles", Metric::Cycles),
        ("cache-misses", Metric::CacheMisses),
        ("branch-misses", Metric::BranchMisses),
    ],
];

/// Events by their names in `perf`.
pub(crate) type Events = &'static [(&'static str, Metric)];

/// `perf stat` counts for as long as its command runs: a `cat` whose input this holds open.
pub(crate) struct Counting(Child, Events);

impl Counting {
    /// Returns once all threads of `process` and of its children are being counted.
    pub(crate) fn start(process: u32, events: Events) -> Result<Counting> {
        let all: Vec<String> =
            children(process)?.iter().chain([&process]).map(u32::to_string).collect();
        let mut command = Command::new("perf");
        command.args(["stat", "-x,", "-p", &all.join(",")]).env("LC_ALL", "C");
        command.args(events.iter().flat_map(|(name, _)| ["-e", name])).args(["--", "cat"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut perf = command.spawn().map_err(|error| unavailable(&error.to_string()))?;
        // Where there is no echo, `perf` has failed, and `finish` says why.
        let _ = perf.stdin.as_mut().expect("piped").write_all(b"\n");
        let _ = perf.stdout.as_mut().expect("piped").read_exact(&mut [0]);
        Ok(Counting(perf, events))
    }

    /// The counts of the events that this machine has.
    pub(crate) fn finish(self) -> Result<Figures> {
        let output = self.0.wait_with_output().doing("waiting for perf")?;
        let text = String::from_utf8_lossy(&output.stderr);
        let counts = parse(&text, self.1);
        if counts.is_empty() { Err(unavailable(text.trim())) } else { Ok(counts) }
    }
}

fn parse(text: &str, events: Events) -> Figures {
    let count = |line: &str| {
        let mut fields = line.split(',');
        let (count, event) = (fields.next()?.parse().ok()?, fields.nth(1)?);
        Some((events.iter().find(|(name, _)| *name == event)?.1, count))
    };
    text.lines().filter_map(count).collect()
}

fn unavailable(cause: &str) -> Error {
    Error::Failed(format!(
        "perf cannot count here: install linux-perf, and run as root or with CAP_PERFMON and a \
         readable tracefs ({cause})"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_that_are_unsupported_or_of_user_mode_alone_are_absent() {
        let text = "912,,instructions,13,100.00,,\n<not supported>,,cycles,0,100.00,,\n\
                    5,,cache-misses:u,13,100.00,,\n";
        assert_eq!(parse(text, EVENT_SETS[1]), Figures::from([(Metric::Instructions, 912.0)]));
    }
}
