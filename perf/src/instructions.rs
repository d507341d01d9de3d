//! The instruction gate: callgrind counts what a request executes between the ring's completion and the
//! next submission, and the counts are held against `perf/budgets.json`. They do not depend on load.
//! What is counted is in `subject` and `paths`, on the node of `rig`.

mod callgrind;
pub mod case;
mod paths;
pub mod rig;
mod subject;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::builder::PossibleValuesParser;
use serde::{Deserialize, Serialize};

use crate::cleanup;
use crate::error::{Doing, Error, Result};
use crate::server::{PROFILING, is_profiling_build};
use callgrind::Profile;
use case::PATH_CASES;
use subject::{COLLECTED_FUNCTION, COUNTED_FUNCTION, REPETITIONS, Slowdown};

/// How far a count may be from its budget. Downwards too: slack would hide the next regression.
const TOLERANCE: f64 = 0.02;

/// Options of `nilas-perf instructions`.
#[derive(Debug, clap::Args)]
pub struct InstructionOptions {
    /// The file of budgets.
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/budgets.json"), hide_default_value = true)]
    budgets: PathBuf,
    /// Make the counts the new budgets for this compiler, architecture and profile.
    #[arg(long, conflicts_with = "plant")]
    update: bool,
    /// Count only these operations.
    #[arg(long, value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(subject::names()))]
    only: Vec<String>,
    /// Keep callgrind's profiles in this folder, one for each row.
    #[arg(long)]
    profiles: Option<PathBuf>,
    /// Add slowdowns, to see the gate fail.
    #[arg(long, value_delimiter = ',')]
    plant: Vec<Slowdown>,
    /// Be the process that callgrind counts.
    #[arg(long, hide = true)]
    subject: bool,
}

impl InstructionOptions {
    fn selects(&self, operation: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == operation)
    }
}

/// What one operation executes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Cost {
    instructions: u64,
    hashing: u64,
    atomics: u64,
    /// In all repetitions together, since a path may allocate only now and then.
    #[serde(default)]
    allocations: u64,
}

/// By build, then by operation.
type Budgets = BTreeMap<String, BTreeMap<String, Cost>>;

/// Counts and prints a table. Fails on a count off its budget, a lock in a memory hit, or an allocation in one without TLS.
pub fn run(options: &InstructionOptions, out: &mut dyn Write) -> Result<()> {
    if options.subject {
        return subject::run(&options.plant, |name| options.selects(name))
            .doing("running the hot path");
    }
    let reading = format!("reading {}", options.budgets.display());
    let text = fs::read_to_string(&options.budgets).doing(&reading)?;
    let mut budgets: Budgets = serde_json::from_str(&text).doing(&reading)?;
    let scratch = cleanup::tracked(tempfile::tempdir).doing("making a temporary folder")?;
    let profiles = count(options, options.profiles.as_deref().unwrap_or(scratch.path()))?;
    let build = build()?;
    if options.update {
        let costs = profiles.iter().map(|(name, profile)| (name.to_string(), Cost::of(profile)));
        let of_build = budgets.entry(build.clone()).or_default();
        of_build.retain(|name, _| !options.selects(name));
        of_build.extend(costs);
        let text = serde_json::to_string_pretty(&budgets).expect("names and numbers");
        fs::write(&options.budgets, text + "\n").doing("writing the budgets")?;
    }
    let mut report = format!(
        "{build}\n\n| operation | instructions | budget | software SHA-256 | atomics | allocations |\n\
         |---|---:|---:|---:|---:|---:|\n"
    );
    let mut faults = Vec::new();
    for (name, profile) in &profiles {
        let budget = budgets.get(&build).and_then(|budgets| budgets.get(*name));
        let allowed = budget.map_or("none yet: --update".into(), |it| it.instructions.to_string());
        let Cost { instructions, hashing, atomics, allocations } = Cost::of(profile);
        let allocations = allocations as f64 / REPETITIONS as f64;
        report += &format!(
            "| {name} | {instructions} | {allowed} | {hashing} | {atomics} | {allocations} |\n"
        );
        faults.extend(
            judge(name, profile, budget).iter().map(|fault| format!("\n  {name}: {fault}")),
        );
    }
    out.write_all(report.as_bytes()).doing("printing")?;
    if faults.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "the hot path has changed:{}\nSee where with --profiles FOLDER; accept new counts with --update.",
        faults.concat()
    )))
}

impl Cost {
    fn of(profile: &Profile) -> Cost {
        Cost {
            instructions: profile.instructions / REPETITIONS,
            hashing: profile.hashing / REPETITIONS,
            atomics: profile.atomics / REPETITIONS,
            allocations: profile.allocations,
        }
    }
}

fn judge(name: &str, profile: &Profile, budget: Option<&Cost>) -> Vec<String> {
    let path = PATH_CASES.iter().find(|case| case.name == name);
    // The limits on reads from a device or an origin take locks, which the budget of atomics bounds.
    let may_lock = path.is_some_and(|case| case.tier.is_some());
    // A TLS connection asks a watch channel whether the certificate has changed, which is a plain load.
    let is_load = |name: &str| path.is_some() && name.contains("tokio::sync::watch::");
    let locking = profile.locking.iter().filter(|name| !may_lock && !is_load(name));
    let mut faults: Vec<_> = locking.map(|name| format!("a lock in {name}")).collect();
    if profile.allocations > 0 && path.is_none() {
        faults.push(format!("{} allocations in {REPETITIONS} requests", profile.allocations));
    }
    let (cost, Some(budget)) = (Cost::of(profile), budget) else { return faults };
    for (what, counted, allowed) in [
        ("instructions", cost.instructions, budget.instructions),
        ("instructions of SHA-256", cost.hashing, budget.hashing),
        ("atomics", cost.atomics, budget.atomics),
        ("allocations", cost.allocations, budget.allocations),
    ] {
        if counted.abs_diff(allowed) as f64 > allowed as f64 * TOLERANCE {
            faults.push(format!("{counted} {what}, budget {allowed}"));
        }
    }
    faults
}

/// Runs this same command again as callgrind's subject.
fn count(options: &InstructionOptions, folder: &Path) -> Result<Vec<(&'static str, Profile)>> {
    fs::create_dir_all(folder).doing(format!("making {}", folder.display()))?;
    let ran = Command::new("valgrind")
        .args([
            "--quiet",
            "--tool=callgrind",
            "--collect-bus=yes",
            "--callgrind-out-file=callgrind",
        ])
        .args(["--compress-strings=no", "--compress-pos=no"])
        .arg(format!("--toggle-collect={COLLECTED_FUNCTION}"))
        .arg(format!("--dump-after={COUNTED_FUNCTION}"))
        .arg(std::env::current_exe().doing("finding this program")?)
        .args(std::env::args_os().skip(1))
        .arg("--subject")
        .current_dir(folder)
        .output()
        .doing("starting valgrind (Debian: apt-get install valgrind)")?;
    if !ran.status.success() {
        return Err(Error::Answer(String::from_utf8_lossy(&ran.stderr).into_owned()));
    }
    let read = |(name, number): (&'static str, u32)| {
        let _ = fs::remove_file(folder.join(format!("callgrind.{}", number - 1)));
        let path = folder.join(format!("callgrind.{name}"));
        let moved = fs::rename(folder.join(format!("callgrind.{number}")), &path);
        let text = moved.and_then(|()| fs::read_to_string(&path)).doing("reading a profile")?;
        Ok((name, Profile::read(&text)))
    };
    subject::names().filter(|name| options.selects(name)).zip((2..).step_by(2)).map(read).collect()
}

/// What the counts depend on, besides the source.
fn build() -> Result<String> {
    let compiler = Command::new("rustc").arg("--version").output().doing("starting rustc")?.stdout;
    let compiler = String::from_utf8_lossy(&compiler);
    let version = compiler.split(' ').nth(1).unwrap_or_default();
    let optimised = if is_profiling_build() { PROFILING } else { "release" };
    let profile = if cfg!(debug_assertions) { "dev" } else { optimised };
    let libc = Command::new("getconf").arg("GNU_LIBC_VERSION").output().map(|it| it.stdout);
    let libc = String::from_utf8_lossy(libc.as_deref().unwrap_or_default());
    Ok(format!("rustc {version}, {}, {}, {profile}", libc.trim(), std::env::consts::ARCH))
}
