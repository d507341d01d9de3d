//! Reports what a volume holds, and how the WAL of a directory relates to an archive.
//! It changes nothing and judges nothing: `databases/claim` decides what follows.

use std::fs;
use std::io;

use nilas_launcher::unless_missing;

use super::protocol::{Directory, Segment, Volume, WalRelation};
use super::tools;
use super::workspace::Workspace;

pub(super) fn volume(workspace: &Workspace, generation: u64, run: u64) -> io::Result<Volume> {
    let generations = workspace.generations()?;
    let served = generations.iter().filter(|it| workspace.runs(**it).path.exists());
    let mut volume = Volume {
        highest: generations.iter().copied().max().unwrap_or(0),
        last_served: served.copied().max(),
        directory: None,
    };
    if generations.contains(&generation) {
        let directory = workspace.directory(generation);
        volume.directory = Some(Directory {
            checkpoint: directory.control().map(|it| it.checkpoint).map_err(|it| it.to_string()),
            is_shut_down: directory.clean_checkpoint().is_ok(),
            has_wal: directory.wal().try_exists()?,
            // An unreadable list proves as little as a missing one, and must not prevent a recovery.
            runs: workspace.runs(generation).read(run).unwrap_or_default(),
        });
    }
    Ok(volume)
}

/// `newest` is the last segment of the archive at `location`.
pub(super) async fn compare_wal(
    workspace: &Workspace,
    generation: u64,
    location: &str,
    newest: Segment,
) -> io::Result<WalRelation> {
    let directory = workspace.directory(generation);
    let (name, next) = (newest.to_string(), newest.next().to_string());
    if directory.control()?.segment() <= name {
        // Postgres keeps all WAL since its checkpoint, and flushes WAL before it sends or archives it.
        let copy = workspace.private.join("segment");
        let mut command = workspace.wal_command("restore", location);
        command.arg(&name).arg(&copy).args(["--archive-only", "--allow-incomplete"]);
        tools::run(&mut command).await?;
        let archived = fs::read(&copy)?;
        let unpadded_bytes = archived.iter().rposition(|byte| *byte != 0).map_or(0, |it| it + 1);
        let local = unless_missing(fs::read(directory.wal().join(&name)))?.unwrap_or_default();
        if !local.starts_with(&archived[..unpadded_bytes]) {
            return Ok(WalRelation::Behind);
        }
    } else if !directory.wal().join(&next).try_exists()? {
        return Ok(WalRelation::Gap);
    }
    // Postgres archives no segment twice.
    let was_archived = directory.archive_status().join(format!("{next}.done")).try_exists()?;
    Ok(if was_archived { WalRelation::Gap } else { WalRelation::Continues })
}
