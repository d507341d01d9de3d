//! Runs runc, skopeo or umoci to its end, and turns a failure into a readable error.

use std::io;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Returns the standard output. The program is killed after `time_max`, or if this is cancelled.
pub(crate) async fn run(command: Command, time_max: Duration) -> io::Result<Vec<u8>> {
    let name = command.get_program().to_string_lossy().into_owned();
    let mut command = tokio::process::Command::from(command);
    let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let cause = match tokio::time::timeout(time_max, running).await {
        Ok(Ok(output)) if output.status.success() => return Ok(output.stdout),
        Ok(Ok(output)) => match String::from_utf8_lossy(&output.stderr).trim().lines().last() {
            Some(line) => message(line),
            None => format!("{name} ended with {}", output.status),
        },
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => {
            format!("{name} is not on the platform's PATH; install it")
        }
        Ok(Err(error)) => format!("cannot run {name}: {error}"),
        Err(_) => format!("{name} did not finish within {time_max:?}"),
    };
    Err(io::Error::other(cause))
}

/// The text of a line such as `time="..." level=fatal msg="text"`.
fn message(line: &str) -> String {
    let text = line.split_once(" msg=").and_then(|(_, it)| serde_json::from_str(it).ok());
    text.unwrap_or_else(|| line.trim_start_matches([' ', '⨯']).to_owned())
}
