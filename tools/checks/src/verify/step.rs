//! One step: its heading, its command with every line shown as it comes, its time, its count.
#![allow(clippy::print_stdout, reason = "a tool that speaks to a terminal")]

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nilas_base::{Clock, Monotonic};

use super::count::Count;
use super::process::{self, Ended};
use super::skips;

/// What has been checked so far.
pub(super) struct Verifier {
    clock: Clock,
    start: Monotonic,
    /// Cargo has become this process, after it built it.
    cpu_at_start: Duration,
    done: Vec<Done>,
}

struct Done {
    name: &'static str,
    count: Count,
    time: Duration,
}

impl Verifier {
    pub(super) fn new(clock: Clock) -> Verifier {
        let cpu_at_start = process::cpu_time(std::process::id());
        Verifier { start: clock.now(), cpu_at_start, clock, done: Vec::new() }
    }

    /// Does one step; a step that could not be done at all has failed. Returns whether it passed.
    pub(super) fn step(
        &mut self,
        name: &'static str,
        act: impl FnOnce() -> io::Result<Count>,
    ) -> bool {
        let clock = self.clock.clone();
        self.report(name, || timed(&clock, act))
    }

    /// The same for a step that is done elsewhere, and brings its own time.
    pub(super) fn report(
        &mut self,
        name: &'static str,
        outcome: impl FnOnce() -> (io::Result<Count>, Duration),
    ) -> bool {
        println!("\n── {name} ──");
        let (count, time) = outcome();
        let count = count.unwrap_or_else(|error| {
            println!("{name}: {error}");
            Count::FAILED
        });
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
            println!("{name:<14} {verdict:<8} {}", times(*time, count.cpu));
        }
        // Steps overlap, and the installation of tools belongs to none.
        let cpu = process::cpu_time(std::process::id()).saturating_sub(self.cpu_at_start);
        let whole = times(self.clock.now().since(self.start), cpu);
        println!("{:<23} {whole}", "whole run");
        let mut total: Count = self.done.into_iter().map(|done| done.count).sum();
        if !total.skips.is_empty() {
            println!("\n── skipped ──");
            let is_ci = std::env::var("CI").is_ok_and(|value| skips::is_ci(&value));
            total.failed += skips::report(&total.skips, is_ci).failed;
            println!();
        }
        println!("{} passed, {} failed", total.passed, total.failed);
        if total.is_empty() {
            println!("nothing was selected: pass --only a step or a word from a test's name");
        }
        total.failed == 0 && !total.is_empty()
    }
}

/// The result of `act`, and its wall time.
pub(super) fn timed<T>(clock: &Clock, act: impl FnOnce() -> T) -> (T, Duration) {
    let start = clock.now();
    (act(), clock.now().since(start))
}

/// Two columns of a table.
pub(super) fn times(wall: Duration, cpu: Duration) -> String {
    format!("{:>7.1} s {:>7.1} s CPU", wall.as_secs_f64(), cpu.as_secs_f64())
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
    let mut command = nilas_base::source_tree::cargo();
    command.current_dir(root);
    command
}

/// The value of `RUSTC_WRAPPER` for a whole run.
pub(super) fn compiler_wrapper() -> PathBuf {
    nilas_base::source_tree::root().join(".ci/rustc")
}

/// Runs a command, shows what it says, and counts the tests in it. A command without tests counts
/// as one; one that failed without saying how many has one failure.
pub(super) fn run(command: &mut Command) -> io::Result<Count> {
    let (count, ended) = run_counting(command)?;
    Ok(count.ended(&ended))
}

/// Runs a command and shows its output. Returns the tests that the output reports, and how it has ended.
pub(super) fn run_counting(command: &mut Command) -> io::Result<(Count, Ended)> {
    let mut counts = Vec::new();
    let ended = process::for_each_line(command, |line| {
        println!("{line}");
        counts.push(Count::of_line(line));
    })?;
    Ok((counts.into_iter().sum(), ended))
}
