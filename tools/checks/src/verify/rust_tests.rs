//! Builds the Rust test executables and runs most of them one after another, since some saturate the machine.
//! A failure in one executable does not keep the others from running.

use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::thread;

use nilas_base::Clock;

use super::build::{Build, TestTarget};
use super::count::Count;
use super::plan::Plan;
use super::{machine, process, step};

/// Ignored because other tests run it as a child process. Every other ignored test is a long one.
const CHILD_PROCESS_TEST: &str = "a_confined_child";

/// Executables whose tests mostly wait for timers. The two lists take about equally long, and run side by side.
const MOSTLY_WAITING: [&[&str]; 2] = [
    &["engine/server/faults", "tools/lab/nilas_lab"],
    &[
        ORIGIN,
        TABLES,
        "engine/server/nilas_engine",
        "engine/server/server",
        "tools/cli/nilas_tools",
    ],
];
const ORIGIN: &str = "engine/origin/nilas_origin";
const TABLES: &str = "engine/tables/nilas_tables";
/// The tests of those two hardly compute at all.
const WAITING_THREADS: &str = "--test-threads=6";
/// With one test for each core, a large machine would exceed an ordinary user's locked memory.
const FEW_RINGS_THREADS: &str = "2";

/// Rust tests cannot skip. These executables each have one that returns early without root, in this file.
const ROOT_ONLY: [(&str, &str); 2] = [
    ("lakehouse/launcher/nilas_launcher", "lakehouse/launcher/src/nobody.rs"),
    ("shards/nilas_shards", "shards/src/disk/device/loop_tests.rs"),
];
/// As in `lakehouse/machine.py`, so that all such tests are listed together.
const NEEDS_ROOT: &str = "needs root: run the tests as root, for example in a virtual machine";

/// Executables, by the start of their names, in which no test has a time limit. They can run in the background.
const UNTIMED: [&str; 8] = [
    "ec/",
    "engine/config/",
    "engine/server/journal",
    "iceberg/",
    "lakehouse/search/",
    "shards/area",
    "shards/simulated_disk",
    "tools/sim/",
];

/// Property tests try the same cases in every run, so that a commit passes or fails. A seed in the environment replaces it.
const PROPERTY_SEED: (&str, &str) = ("PROPTEST_RNG_SEED", "1");

/// One test executable.
struct Executable<'a> {
    /// The package's folder and the target, such as `engine/server/serving`.
    name: String,
    target: &'a TestTarget,
}

/// The test executables of some packages. The first caller builds them, and any other waits for that.
pub(super) struct RustTests<'a> {
    root: &'a Path,
    /// Makes `cargo build` with the packages and the profile.
    cargo: &'a (dyn Fn() -> Command + Sync),
    built: OnceLock<io::Result<Build>>,
}

impl<'a> RustTests<'a> {
    pub(super) fn new(root: &'a Path, cargo: &'a (dyn Fn() -> Command + Sync)) -> RustTests<'a> {
        RustTests { root, cargo, built: OnceLock::new() }
    }

    /// Builds the programs, and the integration tests, which occupy the other core while `nilas-query` is compiled last.
    pub(super) fn build_programs(&self) -> io::Result<Count> {
        let build = self.build_targets(&["--bins", "--test=*"])?;
        sync_build(self.root)?;
        Ok(Count { cpu: build.cpu, ..Count::default() })
    }

    /// The build of all tests.
    pub(super) fn build(&self) -> io::Result<&Build> {
        let built = self.built.get_or_init(|| self.build_targets(&["--all-targets"]));
        built.as_ref().map_err(|error| io::Error::other(error.to_string()))
    }

    /// The same as a step.
    pub(super) fn build_step(&self) -> io::Result<Count> {
        Ok(Count { cpu: self.build()?.cpu, ..Count::default() })
    }

    pub(super) fn run_timed(&self, plan: &Plan) -> io::Result<Count> {
        self.build()?;
        sync_build(self.root)?;
        let run_list = |list: Option<usize>| {
            self.run(plan, step::say, |it| !it.is_untimed() && it.waiting_list() == list)
        };
        let [first, second] = thread::scope(|scope| {
            let second = scope.spawn(|| run_list(Some(1)));
            [run_list(Some(0)), second.join().expect("running tests does not panic")]
        });
        [first, second, run_list(None)].into_iter().sum()
    }

    pub(super) fn run_untimed(&self, plan: &Plan, say: impl FnMut(&str)) -> io::Result<Count> {
        self.run(plan, say, |it| it.is_untimed())
    }

    fn run(
        &self,
        plan: &Plan,
        mut say: impl FnMut(&str),
        is_chosen: impl Fn(&Executable<'_>) -> bool,
    ) -> io::Result<Count> {
        let all = self.build()?.tests.iter().map(|target| Executable::new(self.root, target));
        all.filter(|it| is_chosen(it)).map(|it| it.run(plan, &mut say)).sum()
    }

    fn build_targets(&self, targets: &[&str]) -> io::Result<Build> {
        let mut cargo = (self.cargo)();
        cargo.args(targets);
        Build::run(cargo, step::say)
    }
}

/// A clean build leaves gigabytes to write back, which would slow the tests that sync files.
fn sync_build(root: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(std::fs::File::open(root)?)?)
}

impl<'a> Executable<'a> {
    fn new(root: &Path, target: &'a TestTarget) -> Executable<'a> {
        let folder = target.package.strip_prefix(root).unwrap_or(&target.package);
        Executable { name: format!("{}/{}", folder.display(), target.name), target }
    }

    fn is_untimed(&self) -> bool {
        UNTIMED.iter().any(|start| self.name.starts_with(start))
    }

    fn waiting_list(&self) -> Option<usize> {
        MOSTLY_WAITING.iter().position(|list| list.contains(&&*self.name))
    }

    /// Reports one line, or all of the output if a test fails.
    fn run(&self, plan: &Plan, mut say: impl FnMut(&str)) -> io::Result<Count> {
        let mut command = Command::new(&self.target.path);
        command.current_dir(&self.target.package).arg("--quiet");
        command.args(plan.filter().filter(|word| !self.name.contains(word)));
        command.args([ORIGIN, TABLES].contains(&&*self.name).then_some(WAITING_THREADS));
        command.envs(machine::temporary_directory());
        if machine::has_few_rings() && !self.is_untimed() {
            command.env("RUST_TEST_THREADS", FEW_RINGS_THREADS);
        }
        if plan.long {
            command.args(["--ignored", "--skip", CHILD_PROCESS_TEST]);
        } else if std::env::var_os(PROPERTY_SEED.0).is_none() {
            command.env(PROPERTY_SEED.0, PROPERTY_SEED.1);
        }
        let (ran, wall) = step::timed(&Clock::system(), || process::capture(command));
        let (output, ended) = ran?;
        let result = output.lines().rfind(|line| line.starts_with("test result: "));
        let mut count = Count { cpu: ended.cpu, ..Count::of_line(result.unwrap_or_default()) };
        if !ended.status.success() {
            say(&format!("{output}{}", ended.status));
            count.failed = count.failed.max(1);
        }
        if !count.is_empty() {
            let verdict = if count.failed == 0 { "ok" } else { "FAILED" };
            let (tests, times) = (count.passed + count.failed, step::times(wall, ended.cpu));
            say(&format!("{:<42} {tests:>4} tests {times}  {verdict}", self.name));
        }
        let is_whole = !plan.long && plan.filter().is_none_or(|word| self.name.contains(word));
        if is_whole && !rustix::process::geteuid().is_root() {
            let tests = ROOT_ONLY.iter().filter(|(name, _)| *name == self.name);
            count.skips.extend(tests.map(|(_, file)| format!("1 in {file}: {NEEDS_ROOT}")));
        }
        Ok(count)
    }
}
