//! Runs a profile's `credential_process`, without a shell. Errors quote its standard error, but
//! neither its arguments nor its output, which may hold secrets.

use std::io;
use std::os::fd::OwnedFd;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use super::fetch::{Issued, KeyDocument, excerpt};

/// How long the command may run before it is killed.
const RUN_TIME_MAX: Duration = Duration::from_secs(10);
/// Bytes that are kept of each output stream.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Counts the commands above this process, so that a profile that runs `nilas session` with itself fails at once.
const DEPTH_VARIABLE: &str = "CREDENTIAL_PROCESS_DEPTH";
const DEPTH_MAX: u32 = 3;

pub(super) async fn run(command: &str) -> Result<Issued, String> {
    let words = shlex::split(command).unwrap_or_default();
    let (program, arguments) =
        words.split_first().ok_or("credential_process is empty or has an unclosed quote")?;
    let failed = |problem: String| format!("credential_process {program:?} {problem}");
    if depth() >= DEPTH_MAX {
        return Err(failed("runs itself; give it another --profile".to_owned()));
    }
    let (status, stdout, stderr) = tokio::time::timeout(RUN_TIME_MAX, output(program, arguments))
        .await
        .map_err(|_| failed(format!("did not finish within {RUN_TIME_MAX:?}")))?
        .map_err(|error| failed(format!("cannot be run: {error}")))?;
    if !status.success() {
        let message = excerpt(&String::from_utf8_lossy(&stderr));
        return Err(failed(format!("failed ({status}): {message}")));
    }
    match serde_json::from_slice::<KeyDocument>(&stdout) {
        Ok(document) if document.version == Some(1) => document.issued(),
        _ => Err(failed("must print JSON with Version 1, AccessKeyId and SecretAccessKey".into())),
    }
}

fn depth() -> u32 {
    std::env::var(DEPTH_VARIABLE).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

async fn output(program: &str, arguments: &[String]) -> io::Result<(ExitStatus, Vec<u8>, Vec<u8>)> {
    let mut command = Command::new(program);
    command.env(DEPTH_VARIABLE, (depth() + 1).to_string());
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = KillOnDrop(Some(command.spawn()?));
    let child = running.0.as_mut().expect("only taken on drop");
    let stdout = child.stdout.take().expect("piped").into();
    let stderr = child.stderr.take().expect("piped").into();
    let (stdout, stderr) = tokio::try_join!(read(stdout), read(stderr))?;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok((status, stdout, stderr));
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
}

async fn read(stream: OwnedFd) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut stream = pipe::Receiver::from_owned_fd(stream)?;
    (&mut stream).take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(bytes)
}

struct KillOnDrop(Option<Child>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take()
            && matches!(child.try_wait(), Ok(None))
            && child.kill().is_ok()
        {
            // Reaped on another thread: a process in uninterruptible sleep outlives the signal.
            drop(std::thread::Builder::new().spawn(move || child.wait()));
        }
    }
}
