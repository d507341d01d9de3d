//! Waits for commands, and measures their CPU time.

use std::fs;
use std::io::{self, BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

/// The unit of the times in `/proc`.
const TICK: Duration = Duration::from_millis(10);
/// In proc_pid_stat(5), `utime`, `stime`, `cutime` and `cstime` follow this many fields after the name.
const FIELDS_BEFORE_TIMES: usize = 11;

/// How a command has ended.
pub(super) struct Ended {
    pub(super) status: ExitStatus,
    /// Of the process, and of all descendants that their parents have waited for.
    pub(super) cpu: Duration,
}

fn wait(mut child: Child) -> io::Result<Ended> {
    // The process keeps its entry in /proc until it is reaped.
    waitid(WaitId::Pid(Pid::from_child(&child)), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
    let cpu = cpu_time(child.id());
    Ok(Ended { status: child.wait()?, cpu })
}

/// Runs a command, and passes on each line of its standard output as it comes.
pub(super) fn for_each_line(
    command: &mut Command,
    mut take: impl FnMut(&str),
) -> io::Result<Ended> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    for line in BufReader::new(child.stdout.take().expect("it is piped")).lines() {
        take(&line?);
    }
    wait(child)
}

/// Runs a command. Returns its standard output, mixed with its standard error.
pub(super) fn capture(mut command: Command) -> io::Result<(String, Ended)> {
    let (mut reader, writer) = io::pipe()?;
    let child = command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The command holds the pipe open.
    drop(command);
    let mut output = Vec::new();
    reader.read_to_end(&mut output)?;
    Ok((String::from_utf8_lossy(&output).into_owned(), wait(child)?))
}

/// The CPU time of a process and of the children that it has waited for. Zero if it cannot be read.
pub(super) fn cpu_time(process: u32) -> Duration {
    let status = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let (_, fields) = status.rsplit_once(')').unwrap_or_default();
    let times = fields.split_whitespace().skip(FIELDS_BEFORE_TIMES).take(4);
    TICK * times.filter_map(|ticks| ticks.parse::<u32>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_and_the_cpu_time_include_those_of_a_grandchild() {
        // It computes until its own user and system time reach 5 ticks.
        let grandchild =
            "until set -- $(cat /proc/$$/stat); [ $((${14} + ${15})) -ge 5 ]; do :; done; echo out";
        let mut command = Command::new("sh");
        command.args(["-c", "sh -c \"$0\"; echo error >&2; exit 3", grandchild]);
        let (output, ended) = capture(command).expect("running a shell");
        assert_eq!((&*output, ended.status.code()), ("out\nerror\n", Some(3)));
        assert!(ended.cpu >= TICK * 5, "{:?}", ended.cpu);
    }
}
