//! One step: its heading, its command with every line shown as it comes, its time, its count.
#![allow(clippy::print_stdout, reason = "a tool that speaks to a terminal")]

use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use nilas_base::Clock;

use super::count::Count;
use super::skips;

/// What has been checked so far.
pub(super) struct Verifier {
    clock: Clock,
    done: Vec<Done>,
}

struct Done {
    name: &'static str,
    count: Count,
    time: Duration,
}

impl Verifier {
    pub(super) fn new(clock: Clock) -> Verifier {
        Verifier { clock, done: Vec::new() }
    }

    /// Does one step; a step that could not be done at all has failed. Returns whether it passed.
    pub(super) fn step(
        &mut self,
        name: &'static str,
        act: impl FnOnce() -> io::Result<Count>,
    ) -> bool {
        println!("\n── {name} ──");
        let start = self.clock.now();
        let count = act().unwrap_or_else(|error| {
            println!("{name}: {error}");
            Count::FAILED
        });
        let time = self.clock.now().since(start);
        println!("── {name}: {:.1} s", time.as_secs_f64());
        let has_passed = count.failed == 0;
        self.done.push(Done { name, count, time });
        has_passed
    }

    /// Prints the summary and the skips. Returns whether everything passed.
    pub(super) fn finish(self) -> bool {
        println!("\n── summary ──");
        for Done { name, count, time } in &self.done {
            let verdict = match (count.passed, count.failed) {
                (0, 0) if !count.skips.is_empty() => "skipped",
                (_, 0) => "ok",
                _ => "FAILED",
            };
            println!("{name:<14} {verdict:<8} {:>7.1} s", time.as_secs_f64());
        }
        let mut total: Count = self.done.into_iter().map(|done| done.count).sum();
        if !total.skips.is_empty() {
            println!("\n── skipped ──");
            let is_ci = std::env::var("CI").is_ok_and(|value| skips::is_ci(&value));
            total.failed += skips::report(&total.skips, is_ci).failed;
            println!();
        }
        println!("{} passed, {} failed", total.passed, total.failed);
        if total == Count::default() {
            println!("nothing was selected: pass --only a step or a word from a test's name");
        }
        total.failed == 0 && total != Count::default()
    }
}

/// Shows a line.
pub(super) fn say(line: &str) {
    println!("{line}");
}

/// Runs cargo, the one that runs us where there is one.
pub(super) fn cargo(root: &Path, arguments: &[&str]) -> io::Result<Count> {
    run(cargo_command(root).args(arguments))
}

/// Cargo in the tree.
pub(super) fn cargo_command(root: &Path) -> Command {
    let mut command = crate::cargo();
    command.current_dir(root);
    command
}

/// Runs a command, shows what it says, and counts the tests in it. A command without tests counts
/// as one; one that failed without saying how many has one failure.
pub(super) fn run(command: &mut Command) -> io::Result<Count> {
    let (count, status) = run_counting(command)?;
    Ok(count.with_outcome(status.success()))
}

/// Runs a command and shows its output. Returns the tests that the output reports, and the exit status.
pub(super) fn run_counting(command: &mut Command) -> io::Result<(Count, ExitStatus)> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let output = child.stdout.take().expect("it is piped");
    let mut counts = Vec::new();
    for line in BufReader::new(output).lines() {
        let line = line?;
        println!("{line}");
        counts.push(Count::of_line(&line));
    }
    Ok((counts.into_iter().sum(), child.wait()?))
}
