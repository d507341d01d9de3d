//! Builds or changes a data directory before Postgres serves it.
//!
//! The platform never gives two attempts the same generation, and starts a new one again only after it has a backup.
//! So a directory that a kill leaves half built is never used.

use std::fs::{self, File};
use std::io;

use nilas_launcher::postgres::USER;
use nilas_launcher::unless_missing;

use super::directory::{DataDirectory, SEGMENT_MIB, names_in, programs};
use super::postmaster::{self, Postmaster};
use super::protocol::{KEEP_OR_MOVE, Preparation, Replay, is_segment};
use super::runs::{self, RunList};
use super::tools;
use super::workspace::Workspace;

pub(super) async fn run(
    workspace: &Workspace,
    generation: u64,
    preparation: &Preparation,
) -> io::Result<()> {
    let directory = workspace.directory(generation);
    let built = match preparation {
        Preparation::Rename(old) => return rename(workspace, *old, generation),
        Preparation::LeaveArchive => return leave_archive(workspace, &directory, &[]).await,
        _ if directory.path.exists() => {
            let message = format!("the new generation {generation} has a directory; try again");
            return Err(io::Error::other(message));
        }
        Preparation::Initialise => initialise(workspace, &directory).await,
        Preparation::Replay(source) => replay(workspace, &directory, source).await,
    };
    // The previous generation may need the room.
    built.inspect_err(|_| drop(fs::remove_dir_all(&directory.path)))?;
    // It was written without syncs, which would take seconds for its many small files.
    Ok(rustix::fs::syncfs(File::open(&directory.path)?)?)
}

/// The directory gets its list of runs first, so that it is never removed as the rest of a failed recovery.
fn rename(workspace: &Workspace, old: u64, new: u64) -> io::Result<()> {
    let path = workspace.directory(old).path;
    RunList::new(&path, new, &workspace.disk).create()?;
    File::open(&path)?.sync_all()?;
    fs::rename(&path, workspace.directory(new).path)?;
    File::open(workspace.volume.path())?.sync_all()
}

async fn initialise(workspace: &Workspace, directory: &DataDirectory) -> io::Result<()> {
    let mut command = workspace.command(programs(None)?.join("initdb"));
    command.arg(&directory.path).args(["--username", USER, "--auth=reject", "--data-checksums"]);
    // Indexes in this order stay valid on a machine with another C library.
    command.args(["--encoding=UTF8", "--locale=C", "--lc-ctype=C.UTF-8"]);
    command.args(["--no-sync", &format!("--wal-segsize={SEGMENT_MIB}")]);
    tools::run(&mut command).await.map(drop)
}

async fn replay(
    workspace: &Workspace,
    directory: &DataDirectory,
    source: &Replay,
) -> io::Result<()> {
    if let Some(predecessor) = source.predecessor {
        remove_other_generations(workspace, predecessor.generation)?;
    }
    let mut command = workspace.wal_command("recover", &source.location);
    command.arg(&directory.path).arg("--archive-only");
    // It replaces the command that `recover` writes, whose program this user may be unable to reach by its path.
    let mut restore = postmaster::wal_command(workspace, "restore", &source.location);
    if let Some(to) = source.to {
        command.arg(format!("--to={to}")).args(source.is_complete.then_some("--fully-archived"));
        // Postgres reads beyond its target, and fails by itself if it does not get there.
        restore += " --allow-incomplete";
    }
    tools::run(&mut command).await.map_err(without_advice_on_flags)?;
    runs::remove_lists(&directory.path)?;
    let related = source.predecessor.filter(|it| it.is_related);
    let predecessor = related.map(|it| workspace.directory(it.generation));
    if let Some(predecessor) = &predecessor {
        copy_wal(predecessor, directory, &source.newest_segment)?;
    }
    let restore = format!("restore_command={restore} --archive-only --admin= %f %p");
    leave_archive(workspace, directory, &[restore, "fsync=off".to_owned()]).await?;
    let reached = directory.control()?.checkpoint;
    if predecessor.and_then(|it| it.control().ok()).is_some_and(|it| it.checkpoint > reached) {
        return Err(io::Error::other(format!(
            "its present data directory has changes that cannot be recovered from the bucket; \
             {KEEP_OR_MOVE}"
        )));
    }
    Ok(())
}

/// `nilas db` does not have the flags that `nilas wal recover` suggests for a gap.
fn without_advice_on_flags(error: io::Error) -> io::Error {
    let advice = "With --allow-incomplete, the recovery ends there,";
    io::Error::other(error.to_string().replace(advice, "The WAL before that ends"))
}

/// Makes room. It keeps the newest directory that may have served clients, which is `current` unless that ran elsewhere.
fn remove_other_generations(workspace: &Workspace, current: u64) -> io::Result<()> {
    let generations = workspace.generations()?.into_iter();
    let has_served = |it: u64| it == current || workspace.runs(it).path.exists();
    let earlier = generations.clone().filter(|it| *it <= current);
    let kept = earlier.max_by_key(|it| (has_served(*it), *it));
    for generation in generations.filter(|it| Some(*it) != kept) {
        unless_missing(fs::remove_dir_all(workspace.directory(generation).path))?;
    }
    Ok(())
}

/// Copies the segments from `first` on. Of a local and an archived file, the replay takes the one with more WAL.
fn copy_wal(from: &DataDirectory, to: &DataDirectory, first: &str) -> io::Result<()> {
    for name in unless_missing(names_in(&from.wal()))?.unwrap_or_default() {
        if is_segment(&name) && name.as_str() >= first {
            fs::copy(from.wal().join(&name), to.wal().join(&name))?;
        }
    }
    Ok(())
}

/// Has Postgres finish its recovery without clients. Afterwards the directory has only WAL for a new archive.
async fn leave_archive(
    workspace: &Workspace,
    directory: &DataDirectory,
    options: &[String],
) -> io::Result<()> {
    // A slot that no stream advances would retain WAL until the disk is full.
    let slots = directory.path.join("pg_replslot");
    for name in names_in(&slots)? {
        fs::remove_dir_all(slots.join(name))?;
    }
    let postmaster = Postmaster::spawn(workspace, directory, options)?;
    postmaster.ready(directory).await?;
    postmaster.stop().await?;
    directory.clean_checkpoint()?;
    let (control, status) = (directory.control()?, directory.archive_status());
    for name in names_in(&status)? {
        fs::remove_file(status.join(name))?;
    }
    for name in names_in(&directory.wal())? {
        if name == format!("{:08X}.history", control.timeline) {
            File::create(status.join(format!("{name}.ready")))?;
        } else if name.get(..24).is_some_and(is_segment) && name < control.segment() {
            fs::remove_file(directory.wal().join(name))?;
        }
    }
    Ok(())
}
