//! Finds and runs the programs that work on data directories and archives.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use tokio::process::Command;

/// The characters of a program's output that an error quotes.
const QUOTED_CHARS_MAX: usize = 2000;

/// The `nilas` program: beside this one, or else on the path.
pub(crate) fn find_nilas() -> io::Result<PathBuf> {
    let sibling = std::env::current_exe()?.with_file_name("nilas");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|directory| directory.join("nilas"));
    let found = std::iter::once(sibling).chain(on_path).find(|it| it.is_absolute() && it.is_file());
    found.ok_or_else(|| {
        io::Error::other("databases need the nilas program; install it beside nilas-platform")
    })
}

/// Returns the standard output, or the error output as the error. Cancelling this kills the program.
pub(crate) async fn run(command: &mut Command) -> io::Result<Vec<u8>> {
    let program = command.as_std().get_program().display().to_string();
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.map_err(|it| io::Error::other(format!("cannot run {program}: {it}")))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let text = String::from_utf8_lossy(&output.stderr);
    // With `--json`, `nilas` writes its errors as JSON too.
    let json: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let text = json["error"]["message"].as_str().unwrap_or(&text);
    Err(io::Error::other(match text.trim().trim_start_matches("nilas: ") {
        "" => format!("{program} ended with {}", output.status),
        text => quote(text),
    }))
}

/// Output as one line of bounded length.
pub(super) fn quote(text: &str) -> String {
    text.trim().replace('\n', " / ").chars().take(QUOTED_CHARS_MAX).collect()
}
