//! Snapshots of a sandbox's memory, which runc writes and restores with CRIU.
//!
//! In a home, `snapshot.new` becomes `snapshot` once it is on disk, together with the volume. Every start renames that
//! to `snapshot.used` before any process runs. So memory is never restored beside a volume that has changed since.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;

use super::home::Home;
use crate::{files, tool};

const NEW: &str = "snapshot.new";
const READY: &str = "snapshot";
const USED: &str = "snapshot.used";
/// The number is the version of the directory's layout.
const LABEL_FILE: &str = "label-1";
/// The total size of CRIU's files. It does not fail on a truncated one, but reads it forever.
const SIZE_FILE: &str = "size";
const CHECKPOINT_TIME_MAX: Duration = Duration::from_secs(600);

/// The other ends of connections do not survive, and a restored sandbox has new cgroups, perhaps with other limits.
/// Ghosts are open files without a name, as most temporary files are. CRIU skips an optional value without `=`.
pub(super) const CRIU_SETTINGS: &str = "tcp-established
tcp-close
skip-in-flight
network-lock skip
file-locks
ghost-limit 1G
manage-cgroups=ignore
";

/// The label of the snapshot in a home, if it has one.
pub fn snapshot_label(home: &Path) -> Option<String> {
    fs::read_to_string(home.join(READY).join(LABEL_FILE)).ok()
}

/// Removes the snapshot in a home. The label goes first, so that a remainder is never restored.
pub fn discard_snapshot(home: &Path) -> io::Result<()> {
    files::unless_missing(fs::remove_file(home.join(READY).join(LABEL_FILE)))?;
    files::remove_tree(&home.join(READY))
}

/// Uses up the snapshot. Returns its directory, which the caller removes, if it has the wanted label.
pub(super) fn take(home: &Home, wanted: Option<&str>) -> io::Result<Option<PathBuf>> {
    let is_wanted = wanted.is_some() && snapshot_label(&home.path).as_deref() == wanted;
    let used = home.path.join(USED);
    files::remove_tree(&home.path.join(NEW))?;
    files::remove_tree(&used)?;
    if files::unless_missing(fs::rename(home.path.join(READY), &used))?.is_some() {
        File::open(&home.path)?.sync_all()?;
    }
    if is_wanted {
        return Ok(Some(used));
    }
    files::remove_tree(&used)?;
    Ok(None)
}

/// Runs `checkpoint`, a command of runc without the options for its directory, in the network of the process `parent`.
/// Elsewhere, CRIU would take the network for a part of the snapshot.
pub(super) async fn write(
    home: Arc<Home>,
    checkpoint: Command,
    parent: u32,
    label: String,
) -> io::Result<()> {
    let new = home.path.join(NEW);
    files::create_private(&new)?;
    // These come first, so that a full disk cannot cause a failure once the processes have ended.
    fs::write(new.join(LABEL_FILE), label)?;
    fs::write(new.join(SIZE_FILE), "0")?;
    let mut entering = Command::new("nsenter");
    entering.arg(format!("--net=/proc/{parent}/ns/net"));
    entering.arg(checkpoint.get_program()).args(checkpoint.get_args());
    let mut command = in_directory(&entering, &new);
    command.env("PATH", super::probe::search_path());
    let written = tool::run(command, CHECKPOINT_TIME_MAX).await;
    let finishing = spawn_blocking(move || {
        if let Err(error) = written {
            let cause = first_error(&new.join("dump.log")).map_or(error, io::Error::other);
            files::remove_tree(&new)?;
            return Err(cause);
        }
        fs::write(new.join(SIZE_FILE), size(&new)?.to_string())?;
        files::publish(&new, &home.path.join(READY))
    });
    finishing.await?
}

/// Completes a checkpoint or restore with the directory for the snapshot's files and CRIU's log.
/// It gets a mount namespace, because CRIU leaves its mounts in that directory if it is killed.
pub(super) fn in_directory(runc: &Command, directory: &Path) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation=slave"]).arg(runc.get_program()).args(runc.get_args());
    command.arg("--image-path").arg(directory).arg("--work-path").arg(directory);
    command
}

pub(super) fn is_whole(snapshot: &Path) -> bool {
    let expected = fs::read_to_string(snapshot.join(SIZE_FILE)).unwrap_or_default();
    size(snapshot).is_ok_and(|size| size.to_string() == expected)
}

fn size(snapshot: &Path) -> io::Result<u64> {
    let paths = fs::read_dir(snapshot)?.flatten().map(|entry| entry.path());
    let images = paths.filter(|path| path.extension().is_some_and(|it| it == "img"));
    images.map(|path| Ok(path.metadata()?.len())).sum()
}

/// runc says only that CRIU failed.
pub(super) fn first_error(log: &Path) -> Option<String> {
    let log = fs::read(log).ok()?;
    let log = String::from_utf8_lossy(&log);
    // CRIU continues after this error.
    let mut lines = log.lines().filter(|line| !line.contains("RLIMIT_NOFILE for self"));
    let (_, cause) = lines.find_map(|line| line.split_once("Error (")?.1.split_once("): "))?;
    Some(format!("CRIU: {cause}"))
}
