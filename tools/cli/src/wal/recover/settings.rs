//! The settings of a recovery. They override what the backup has inherited, and stand in a file of their own, which
//! Postgres empties when the recovery ends. A later backup or standby thus inherits no target.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::RecoverArguments;
use super::plan::Plan;
use crate::exit::Failure;
use crate::output::absolute_text;

pub(in crate::wal) const FILE_NAME: &str = "nilas-recovery.conf";
/// Precedes a position, from which on `restore` checks new tablespaces.
pub(in crate::wal) const CHECKED_NOTE: &str = "# Tablespaces were checked up to ";

/// The content of the file.
pub(super) fn text(arguments: &RecoverArguments, plan: &Plan) -> Result<String, Failure> {
    let is_pinned = arguments.to.is_some() || arguments.timeline.is_some();
    let timeline = if is_pinned { plan.timeline.to_string() } else { "latest".to_owned() };
    let target = plan.target.map(|target| target.to_string()).unwrap_or_default();
    // Postgres allows one target, and refuses to clear another one after it was set.
    let settings = [
        ("restore_command", &restore_command(arguments, plan)?[..]),
        ("archive_cleanup_command", ""),
        ("recovery_end_command", &format!(": > {FILE_NAME}")),
        // A hot standby would show old rows, and pause where the server's limits were raised.
        ("hot_standby", "off"),
        ("recovery_min_apply_delay", "0"),
        ("recovery_target", ""),
        ("recovery_target_name", ""),
        ("recovery_target_time", ""),
        ("recovery_target_xid", ""),
        ("recovery_target_lsn", &target),
        ("recovery_target_inclusive", "on"),
        ("recovery_target_timeline", &timeline),
        ("recovery_target_action", "promote"),
    ];
    let line = |(name, value): &(&str, &str)| {
        let value = value.replace('\\', "\\\\").replace('\'', "''").replace('\n', "\\n");
        format!("{name} = '{value}'\n")
    };
    let header = "# Written by `nilas wal recover`, and emptied when the recovery ends.\n";
    let note = plan.target.is_none().then(|| format!("{CHECKED_NOTE}{}\n", plan.end));
    Ok(std::iter::once(header.to_owned()).chain(note).chain(settings.iter().map(line)).collect())
}

fn restore_command(arguments: &RecoverArguments, plan: &Plan) -> Result<String, Failure> {
    let program =
        std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let mut words = vec![program.display().to_string(), "wal".to_owned(), "restore".to_owned()];
    words.push(arguments.location.to_string());
    words.extend(arguments.endpoint.words());
    words.push(format!("--admin={}", arguments.nodes.admin.join(",")));
    let token_file = arguments.nodes.token.token_file.as_deref();
    words.extend(token_file.map(|path| format!("--token-file={}", absolute_text(path))));
    // The WAL up to a target is in the bucket, and Postgres fails by itself if it does not get there. What follows the
    // target must not abort the recovery when Postgres reads ahead.
    let has_target = plan.target.is_some();
    words.extend((has_target || arguments.archive_only).then(|| "--archive-only".to_owned()));
    words.extend(
        (has_target || arguments.allow_incomplete).then(|| "--allow-incomplete".to_owned()),
    );
    let command = shlex::try_join(words.iter().map(String::as_str));
    let command = command.map_err(|error| format!("cannot write restore_command: {error}"))?;
    Ok(format!("{} %f %p", command.replace('%', "%%")))
}

/// Prepares an extracted backup, except for the signal file.
pub(super) fn write(data: &Path, settings: &str, tablespace_map: &str) -> io::Result<()> {
    // A backup of a standby has this file.
    match fs::remove_file(data.join("standby.signal")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    if !tablespace_map.is_empty() {
        fs::write(data.join("tablespace_map"), tablespace_map)?;
    }
    fs::write(data.join(FILE_NAME), settings)?;
    // This file is read last, and is in the data directory wherever `postgresql.conf` is.
    let mut automatic =
        File::options().create(true).append(true).open(data.join("postgresql.auto.conf"))?;
    write!(automatic, "\ninclude_if_exists = '{FILE_NAME}'\n")
}
