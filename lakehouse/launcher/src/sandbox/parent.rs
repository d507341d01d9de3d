//! The parent process of one sandbox. It ends the command when its standard input closes, and then removes all traces.
//! The first line of that input is the [`Plan`]. Any other asks for termination, with a grace period in milliseconds.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};

use rustix::fs::Mode;

use super::directory::PID_FILE;
use super::supervision::Supervision;
use super::{Isolation, Limits, Plan, bundle, cgroup, network, probe, snapshot};
use crate::files;

/// The exit code if the sandbox could not be set up, as in Docker.
const SETUP_FAILED: u8 = 125;

/// The `main` of the parent. The process must have no other thread yet, or it cannot enter a user namespace.
pub fn run_parent() -> ExitCode {
    if std::env::args_os().nth(2).is_some_and(|it| it == probe::TRIAL_SERVER) {
        return probe::run_trial_server();
    }
    match run() {
        Ok(status) => {
            let code = status.code().or(status.signal().map(|signal| 128 + signal));
            ExitCode::from(code.map_or(SETUP_FAILED, |code| code as u8))
        }
        Err(error) => {
            say(&format!("the sandbox could not be set up: {error}"));
            ExitCode::from(SETUP_FAILED)
        }
    }
}

fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn run() -> io::Result<ExitStatus> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let plan: Plan = serde_json::from_str(&line)?;
    // The sandbox's user must be able to read its root file system.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let directory = &plan.directory.path;
    if plan.spec.home.is_none() {
        files::create_private(directory)?;
    }
    let lock = File::open(directory)?;
    lock.lock()?;
    let scratch = directory.join("scratch");
    let status = fs::create_dir(&scratch).and_then(|()| match &plan.isolation {
        Some(isolation) => run_isolated(&plan, isolation, &scratch),
        None => run_plain(&plan, &scratch),
    });
    for path in plan.snapshot.iter().chain([directory]) {
        let _ = files::remove_tree(path);
    }
    status
}

fn run_plain(plan: &Plan, scratch: &Path) -> io::Result<ExitStatus> {
    let spec = &plan.spec;
    let (program, arguments) = spec.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    if spec.workdir.is_some() {
        // It has no private `/tmp`, and would not find this directory otherwise.
        command.env("HOME", scratch).env("TMPDIR", scratch);
    }
    command.args(arguments).envs(&spec.environment);
    command.current_dir(spec.workdir.as_deref().unwrap_or(scratch));
    Supervision::new(plan)?.run(command, &spec.input)
}

fn run_isolated(plan: &Plan, isolation: &Isolation, scratch: &Path) -> io::Result<ExitStatus> {
    let (spec, directory) = (&plan.spec, &plan.directory);
    let _configuration = bundle::write(plan, isolation.limits, scratch)?;
    network::enter_namespaces(spec)?;
    if isolation.limits != Limits::None {
        // A failure only costs time.
        let _ = std::thread::Builder::new().spawn(cgroup::prepare_for_moves);
    }
    for (variable, port) in &spec.ports {
        if plan.root.is_some() && spec.environment[variable] != port.to_string() {
            let real = &spec.environment[variable];
            say(&format!(
                "port {port} is not available here; listen on ${variable}, which is {real}"
            ));
        }
    }
    // The flag only decides whether runc ignores the errors of cgroups.
    let rootless = format!("--rootless={}", isolation.limits == Limits::None);
    let runc =
        |action| directory.runc(&isolation.runc, &[&rootless, action, "--pid-file", PID_FILE]);
    let in_bundle = |mut command: Command| {
        command.current_dir(&directory.path).env("PATH", &isolation.search_path);
        command
    };
    let mut supervision = Supervision::new(plan)?;
    if let Some(snapshot) = &plan.snapshot {
        let cause = if snapshot::is_whole(snapshot) {
            let restore = in_bundle(snapshot::in_directory(&runc("restore"), snapshot));
            let status = supervision.run(restore, "")?;
            if supervision.is_stopping() || directory.first_process().is_some() {
                return Ok(status);
            }
            snapshot::first_error(&snapshot.join("restore.log")).unwrap_or(status.to_string())
        } else {
            "its files are incomplete".to_owned()
        };
        say(&format!(
            "the snapshot could not be restored ({cause}); starting with only the volume"
        ));
    }
    let mut run = in_bundle(runc("run"));
    run.arg("--no-new-keyring");
    supervision.run(run, &spec.input)
}
