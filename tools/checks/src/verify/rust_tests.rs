//! Builds the Rust test executables and runs most of them one after another, since some saturate the machine.
//! A failure in one executable does not keep the others from running.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::thread;

use nilas_base::Clock;
use serde_json::Value;

use super::count::Count;
use super::plan::Plan;
use super::{machine, step};

/// Ignored because other tests run it as a child process. Every other ignored test is a long one.
const CHILD_PROCESS_TEST: &str = "a_confined_child";

/// Executables whose tests mostly wait for timers. The two lists take about equally long, and run side by side.
const MOSTLY_WAITING: [&[&str]; 2] = [
    &["engine/faults"],
    &[ORIGIN, TABLES, "engine/nilas_engine", "engine/server", "tools/nilas_tools"],
];
const ORIGIN: &str = "engine/origin/nilas_origin";
const TABLES: &str = "engine/tables/nilas_tables";
/// The tests of those two hardly compute at all.
const WAITING_THREADS: &str = "--test-threads=6";
/// With one test for each core, a large machine would exceed an ordinary user's locked memory.
const FEW_RINGS_THREADS: &str = "2";

/// Rust tests cannot skip. These executables each have one that returns early without root, in this file.
const ROOT_ONLY: [(&str, &str); 2] = [
    ("platform/launcher/nilas_launcher", "platform/launcher/src/nobody.rs"),
    ("shards/nilas_shards", "shards/src/disk/device/loop_tests.rs"),
];
/// As in `lakehouse/machine.py`, so that all such tests are listed together.
const NEEDS_ROOT: &str = "needs root: run the tests as root, for example in a virtual machine";

/// Executables, by the start of their names, in which no test has a time limit. They can run in the background.
const UNTIMED: [&str; 8] = [
    "ec/",
    "engine/config/",
    "engine/journal",
    "iceberg/",
    "search/",
    "shards/area",
    "shards/simulated_disk",
    "sim/",
];

/// Property tests try the same cases in every run, so that a commit passes or fails. A seed in the environment replaces it.
const PROPERTY_SEED: (&str, &str) = ("PROPTEST_RNG_SEED", "1");

/// One test executable.
struct Executable {
    /// The package's folder and the target, such as `engine/serving`.
    name: String,
    path: PathBuf,
    package: PathBuf,
}

/// The test executables of the workspace. The first caller builds them, and any other waits for that.
pub(super) struct RustTests<'a> {
    root: &'a Path,
    built: OnceLock<io::Result<Vec<Executable>>>,
}

impl<'a> RustTests<'a> {
    pub(super) fn new(root: &'a Path) -> RustTests<'a> {
        RustTests { root, built: OnceLock::new() }
    }

    pub(super) fn run_timed(&self, plan: &Plan) -> io::Result<Count> {
        self.executables()?;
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
        self.run(plan, say, Executable::is_untimed)
    }

    fn run(
        &self,
        plan: &Plan,
        mut say: impl FnMut(&str),
        is_chosen: impl Fn(&Executable) -> bool,
    ) -> io::Result<Count> {
        let chosen = self.executables()?.iter().filter(|it| is_chosen(it));
        chosen.map(|it| it.run(plan, &mut say)).sum()
    }

    fn executables(&self) -> io::Result<&[Executable]> {
        let built = self.built.get_or_init(|| build_tests(self.root));
        built.as_deref().map_err(|error| io::Error::other(error.to_string()))
    }
}

/// Builds the programs, and the integration tests, which occupy the other core while `nilas-query` is compiled last.
pub(super) fn build_programs(root: &Path) -> io::Result<Count> {
    build(root, &["--bins", "--test=*"])?;
    sync_build(root)?;
    Ok(Count::default())
}

/// Builds `targets` in the whole workspace, and returns cargo's messages.
fn build(root: &Path, targets: &[&str]) -> io::Result<Vec<u8>> {
    let mut cargo = step::cargo_command(root);
    cargo.args(["build", "--quiet", "--workspace"]).args(targets);
    let output =
        cargo.arg("--message-format=json-render-diagnostics").stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(io::Error::other("the workspace does not compile"));
    }
    Ok(output.stdout)
}

/// A clean build leaves gigabytes to write back, which would slow the tests that sync files.
fn sync_build(root: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(std::fs::File::open(root)?)?)
}

fn build_tests(root: &Path) -> io::Result<Vec<Executable>> {
    let messages = build(root, &["--all-targets"])?;
    let messages = String::from_utf8_lossy(&messages);
    let messages = messages.lines().filter_map(|line| serde_json::from_str(line).ok());
    let mut found: Vec<_> = messages.filter_map(|message| executable(root, &message)).collect();
    found.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(found)
}

fn executable(root: &Path, message: &Value) -> Option<Executable> {
    message["profile"]["test"].as_bool()?.then_some(())?;
    let package = Path::new(message["manifest_path"].as_str()?).parent()?;
    let folder = package.strip_prefix(root).unwrap_or(package).display();
    Some(Executable {
        name: format!("{folder}/{}", message["target"]["name"].as_str()?),
        path: message["executable"].as_str()?.into(),
        package: package.into(),
    })
}

impl Executable {
    fn is_untimed(&self) -> bool {
        UNTIMED.iter().any(|start| self.name.starts_with(start))
    }

    fn waiting_list(&self) -> Option<usize> {
        MOSTLY_WAITING.iter().position(|list| list.contains(&&*self.name))
    }

    /// Reports one line, or all of the output if a test fails.
    fn run(&self, plan: &Plan, mut say: impl FnMut(&str)) -> io::Result<Count> {
        let mut command = Command::new(&self.path);
        command.current_dir(&self.package).stdin(Stdio::null()).arg("--quiet");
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
        let clock = Clock::system();
        let start = clock.now();
        let output = command.output()?;
        let seconds = clock.now().since(start).as_secs_f64();
        let text = String::from_utf8_lossy(&output.stdout);
        let mut count = Count::of_line(text.trim_end().lines().last().unwrap_or_default());
        if !output.status.success() {
            say(&format!("{text}{}{}", String::from_utf8_lossy(&output.stderr), output.status));
            count.failed = count.failed.max(1);
        }
        if count != Count::default() {
            let verdict = if count.failed == 0 { "ok" } else { "FAILED" };
            let tests = count.passed + count.failed;
            say(&format!("{:<32} {tests:>4} tests {seconds:>6.1} s  {verdict}", self.name));
        }
        let is_whole = !plan.long && plan.filter().is_none_or(|word| self.name.contains(word));
        if is_whole && !rustix::process::geteuid().is_root() {
            let tests = ROOT_ONLY.iter().filter(|(name, _)| *name == self.name);
            count.skips.extend(tests.map(|(_, file)| format!("1 in {file}: {NEEDS_ROOT}")));
        }
        Ok(count)
    }
}
