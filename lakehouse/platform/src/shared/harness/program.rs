//! Starts a worker's program, passes on what it prints, and interprets its exit status.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Resource, Rlimit, WaitOptions, WaitStatus, getpid, setrlimit, wait};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};

use super::output::Reporter;
use super::{Assignment, Failure};

/// With this exit code a program asks not to be retried. It is `EX_DATAERR` of sysexits.h.
const EXIT_WITHOUT_RETRY: i32 = 65;
/// These say that the program is broken, whatever its event: `EX_CONFIG`, which the SDKs use if the code cannot be
/// loaded, and a shell's codes for a command that it cannot execute or find.
const EXITS_BEFORE_START: [i32; 3] = [78, 126, 127];
const READ_BYTES: usize = 64 << 10;
/// The most that a pipe can hold.
const PIPE_BYTES_MAX: u64 = 1 << 20;

/// Runs the program to its end.
pub(super) async fn run(
    assignment: &Assignment,
    outputs: &Path,
    reporter: &mut Reporter,
) -> Result<(), Failure> {
    let mut exits = signal(SignalKind::child())?;
    // Shell scripts end their background jobs with `kill 0`, which also reaches this process.
    let _ignored = signal(SignalKind::terminate())?;
    // One pipe for both streams keeps their lines in order.
    let (reader, writer) = io::pipe()?;
    let program = start(assignment, outputs, writer).map_err(Failure::before_start)?;
    let mut pipe = Receiver::from_owned_fd(reader.into())?;
    let mut buffer = vec![0; READ_BYTES];
    let mut is_open = true;
    let status = loop {
        tokio::select! {
            length = pipe.read(&mut buffer), if is_open => match length? {
                0 => is_open = false,
                length => reporter.print(&buffer[..length]),
            },
            _ = exits.recv() => if let Some(status) = reap(program) {
                break status;
            },
        }
    };
    // A background process may keep the pipe open, so this reads only what is in it now.
    buffer.clear();
    let _ = File::from(pipe.into_nonblocking_fd()?).take(PIPE_BYTES_MAX).read_to_end(&mut buffer);
    reporter.print(&buffer);
    let last_line = reporter.last_line().map(|line| format!(": {line}")).unwrap_or_default();
    match status.exit_status() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure {
            is_fatal: code == EXIT_WITHOUT_RETRY,
            is_before_start: EXITS_BEFORE_START.contains(&code),
            ..Failure::retryable(format!("the program exited with code {code}{last_line}"))
        }),
        None => Err(Failure::killed(status.terminating_signal().unwrap_or_default())),
    }
}

fn start(assignment: &Assignment, outputs: &Path, log: io::PipeWriter) -> Result<Pid, Failure> {
    let trigger = outputs.with_file_name("trigger.json");
    fs::write(&trigger, &assignment.event)?;
    // Only a sandbox has a `/tmp` of its own.
    let temporary = if getpid().is_init() { "/tmp".into() } else { outputs.with_file_name("tmp") };
    fs::create_dir_all(&temporary)?;
    for (resource, limit) in
        [(Resource::Core, Some(0)), (Resource::Fsize, assignment.file_bytes_max)]
    {
        // This fails only if the limit is lower already.
        let _ = setrlimit(resource, Rlimit { current: limit, maximum: limit });
    }
    let started = Command::new(&assignment.program)
        .args(&assignment.arguments)
        .current_dir(&assignment.directory)
        .env("HOME", &temporary)
        .env("TMPDIR", &temporary)
        .envs(&assignment.environment)
        .env("NILAS_TRIGGER", trigger)
        .env("NILAS_OUTPUT", outputs)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn();
    started.map(|child| Pid::from_child(&child)).map_err(|error| {
        let name = assignment.program.file_name().unwrap_or_default().display();
        let hint = match error.kind() {
            io::ErrorKind::ArgumentListTooLong | io::ErrorKind::InvalidInput => {
                "a variable or secret must be under 128KiB and have no zero byte"
            }
            _ => {
                "it must be built for this machine, or begin with a #! line that names an installed \
                 interpreter, without a byte order mark or Windows line endings"
            }
        };
        Failure::retryable(format!("{name} could not be started: {error}; {hint}"))
    })
}

/// Collects the children that have exited, among them the orphans of a PID namespace.
fn reap(program: Pid) -> Option<WaitStatus> {
    let mut exited = std::iter::from_fn(|| wait(WaitOptions::NOHANG).ok().flatten());
    exited.find(|(pid, _)| *pid == program).map(|(_, status)| status)
}
