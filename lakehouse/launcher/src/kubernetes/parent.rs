//! The first process of a Pod in the Nilas image. It gives the command what the parent of a sandbox does: its input on
//! a pipe that stays open, an empty working directory, and SIGTERM.

use std::fs;
use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// A writable directory on the node's disk.
pub(super) const SCRATCH: &str = "/nilas";
pub(super) const WORKDIR: &str = "/nilas/run";
/// Has the input in files named 0, 1 and so on.
pub(super) const INPUT: &str = "/nilas/input";
/// The kubelet copies this file into the Pod's status.
const TERMINATION_MESSAGE: &str = "/dev/termination-log";
const TERMINATION_MESSAGE_BYTES_MAX: usize = 4096;
const LINE_BYTES_MAX: u64 = 1 << 20;
/// An orphan may keep the command's output open.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);

/// Runs the command in this process's arguments without the variable `hidden`, and returns its exit code.
/// `path` replaces its `PATH`.
///
/// A command with input is one of ours, whose last line is its result. That line also becomes the termination
/// message. Other commands may print secrets, which must stay out of the Pod's status.
pub async fn run_parent(hidden: &str, path: Option<String>) -> io::Result<ExitCode> {
    let mut arguments = std::env::args_os().skip(2);
    let (Some(workdir), Some(program)) = (arguments.next(), arguments.next()) else {
        return Err(io::Error::other("only the platform can start this command"));
    };
    let mut exits = signal(SignalKind::child())?;
    let mut terminations = signal(SignalKind::terminate())?;
    fs::create_dir_all(&workdir)?;
    let mut command = Command::new(&program);
    command.args(arguments).current_dir(workdir).env_remove(hidden).process_group(0);
    command.envs(path.map(|path| ("PATH", path)));
    let last_line = if fs::exists(INPUT)? { Some(connect(&mut command)?) } else { None };
    let child = command.spawn().map(|child| Pid::from_child(&child)).map_err(|error| {
        io::Error::other(format!("{} could not be started: {error}", program.display()))
    })?;
    // It holds the pipes open.
    drop(command);
    let code = loop {
        tokio::select! {
            _ = terminations.recv() => kill_process(child, Signal::TERM)?,
            _ = exits.recv() => if let Some(code) = reap(child) {
                break code;
            },
        }
    };
    if let Some(mut last_line) = last_line {
        let _ = tokio::time::timeout(DRAIN_TIME_MAX, last_line.wait_for(|_| false)).await;
        let _ = fs::write(TERMINATION_MESSAGE, &*last_line.borrow());
    }
    Ok(ExitCode::from(code))
}

/// Feeds the command's input and relays its output. The result has the last line, and closes at the end of the output.
fn connect(command: &mut Command) -> io::Result<watch::Receiver<String>> {
    let parts = (0..).map_while(|part| fs::read(format!("{INPUT}/{part}")).ok());
    let input = parts.collect::<Vec<_>>().concat();
    let ((stdin, mut feed), (output, stdout)) = (io::pipe()?, io::pipe()?);
    command.stdin(stdin).stderr(stdout.try_clone()?).stdout(stdout);
    std::thread::spawn(move || {
        let _ = feed.write_all(&input);
        // The end of its input would tell the command that its parent has died.
        std::mem::forget(feed);
    });
    let (sender, last_line) = watch::channel(String::new());
    std::thread::spawn(move || relay(output, &sender));
    Ok(last_line)
}

fn relay(output: PipeReader, last_line: &watch::Sender<String>) -> io::Result<()> {
    let (mut output, mut line) = (BufReader::new(output), Vec::new());
    while output.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
        let text = String::from_utf8_lossy(&line);
        let length = text.floor_char_boundary(TERMINATION_MESSAGE_BYTES_MAX);
        last_line.send_replace(text[..length].to_owned());
        let _ = io::stdout().write_all(&line);
        line.clear();
    }
    Ok(())
}

/// Collects all processes that have exited, and returns the exit code of `child` if it is among them.
fn reap(child: Pid) -> Option<u8> {
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid == child {
            let code = status.exit_status().or(status.terminating_signal().map(|it| 128 + it));
            return code.map(|code| code as u8);
        }
    }
    None
}
