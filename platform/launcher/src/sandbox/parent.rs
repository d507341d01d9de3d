//! The parent process of one sandbox. It ends the command when its standard input closes, and then removes all traces.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rustix::fs::Mode;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use super::{Limits, Plan, bundle, network};

/// The exit code if the sandbox could not be set up, as in Docker.
const SETUP_FAILED: u8 = 125;
/// `runc kill` fails while the container is being created, so it is repeated.
const KILL_INTERVAL: Duration = Duration::from_millis(200);
const KILLS_MAX: usize = 100;

enum Event {
    Exited,
    Abandoned,
}

/// The `main` of the parent. The process must have no other thread yet, or it cannot enter a user namespace.
pub fn run_parent() -> ExitCode {
    match run() {
        Ok(status) => {
            let code = status.code().or(status.signal().map(|signal| 128 + signal));
            ExitCode::from(code.map_or(SETUP_FAILED, |code| code as u8))
        }
        Err(error) => {
            let _ = writeln!(io::stdout(), "the sandbox could not be set up: {error}");
            ExitCode::from(SETUP_FAILED)
        }
    }
}

fn run() -> io::Result<ExitStatus> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let plan: Plan = serde_json::from_str(&line)?;
    // The sandbox's user must be able to read its root file system.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let mut names = tempfile::Builder::new();
    let directory = names.prefix("nilas-").rand_bytes(12).tempdir_in(&plan.launcher.directory)?;
    let lock = File::open(&directory)?;
    lock.lock()?;
    let directory = directory.keep();
    let runc = plan.launcher.isolation.as_ref().map(|it| it.runc.as_path());
    let status = prepare(&plan, &directory)
        .and_then(|command| supervise(command, plan.spec.input.clone(), &directory, runc));
    remove(&directory, runc);
    status
}

fn prepare(plan: &Plan, directory: &Path) -> io::Result<Command> {
    let scratch = directory.join("scratch");
    fs::create_dir(&scratch)?;
    let Some(isolation) = &plan.launcher.isolation else {
        let (program, arguments) =
            plan.spec.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(arguments).envs(&plan.spec.environment).current_dir(scratch);
        return Ok(command);
    };
    bundle::write(plan, isolation.limits, directory, &scratch)?;
    network::enter_namespaces(&plan.spec)?;
    let mut command = runc_command(&isolation.runc, directory);
    // The flag only decides whether runc ignores the errors of cgroups.
    command.arg(format!("--rootless={}", isolation.limits == Limits::None));
    command.args(["run", "--no-new-keyring", "--bundle"]).arg(directory);
    command.arg(container_id(directory));
    Ok(command)
}

fn supervise(
    mut command: Command,
    input: String,
    directory: &Path,
    runc: Option<&Path>,
) -> io::Result<ExitStatus> {
    let mut child = command.process_group(0).stdin(Stdio::piped()).stderr(io::stdout()).spawn()?;
    let pid = Pid::from_child(&child);
    let mut stdin = child.stdin.take().expect("it is piped");
    // The handle holds the thread's result, and so keeps the pipe open.
    let _writer = thread::spawn(move || stdin.write_all(input.as_bytes()).map(|()| stdin));
    let (abandoned, events) = mpsc::sync_channel(2);
    let exited = abandoned.clone();
    thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = abandoned.send(Event::Abandoned);
    });
    thread::spawn(move || {
        // The child is not reaped yet, so no other process can get its ID before the kill below.
        let _ = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
        let _ = exited.send(Event::Exited);
    });
    if let (Ok(Event::Abandoned), Some(runc)) = (events.recv(), runc) {
        for _ in 0..KILLS_MAX {
            let mut kill = runc_command(runc, directory);
            let _ = kill.arg("kill").arg(container_id(directory)).arg("KILL").output();
            if !matches!(events.recv_timeout(KILL_INTERVAL), Err(RecvTimeoutError::Timeout)) {
                break;
            }
        }
    }
    let _ = kill_process_group(pid, Signal::KILL);
    child.wait()
}

/// Removes a sandbox's directory, and its container and cgroups unless `runc run` has done so.
pub(super) fn remove(directory: &Path, runc: Option<&Path>) {
    let id = container_id(directory);
    if let Some(runc) = runc.filter(|_| directory.join("state").join(id).exists()) {
        let _ = runc_command(runc, directory).args(["delete", "--force"]).arg(id).output();
    }
    if fs::remove_dir_all(directory).is_err() {
        make_writable(directory);
        let _ = fs::remove_dir_all(directory);
    }
}

/// A command may leave read-only directories, which only root can empty.
fn make_writable(directory: &Path) {
    let _ = fs::set_permissions(directory, Permissions::from_mode(0o700));
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|it| it.is_dir()) {
            make_writable(&entry.path());
        }
    }
}

fn runc_command(runc: &Path, directory: &Path) -> Command {
    let mut command = Command::new(runc);
    command.arg("--root").arg(directory.join("state"));
    command
}

pub(super) fn container_id(directory: &Path) -> &OsStr {
    directory.file_name().unwrap_or_default()
}
