//! `nilas wal recover`: builds a data directory that recovers when it is started. `plan` first chooses the `timeline`, the
//! backup and the last record, and reads all WAL up to there, so that a recovery that cannot succeed fails here.
//! `branches` notices a drill's timeline, `folders` prepares the directories, and `settings` tells Postgres what to do.

mod branches;
mod folders;
mod plan;
mod settings;
mod timeline;

use std::path::PathBuf;

use clap::Args;
use jiff::Timestamp;
use nilas_wal::archive::Location;
use serde_json::json;

use super::AdminArguments;
use super::backup::unpack;
use super::bucket::Archive;
use crate::exit::{Failure, Report, interruption};
use crate::object::EndpointArguments;
use crate::output::{self, escape, json_text};
use folders::Folders;
use plan::Plan;
pub(super) use settings::{CHECKED_NOTE, FILE_NAME as SETTINGS_FILE_NAME};

#[derive(Args)]
pub(crate) struct RecoverArguments {
    /// s3://BUCKET/PREFIX
    location: Location,
    /// The new data directory, which must be empty or not exist
    directory: PathBuf,
    /// Keep the commits up to this time, such as '2026-03-01 14:30:00+01' [default: all]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<Timestamp>,
    /// The timeline to follow [default: the one that the database was on at that time]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    timeline: Option<u32>,
    /// The backup to start from [default: the last one before that time]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Put the tablespace that was at OLD into the directory NEW; repeat it for each
    #[arg(long, value_name = "OLD=NEW")]
    tablespace: Vec<String>,
    /// Use only what the bucket has, because the receiving node is lost
    #[arg(long)]
    archive_only: bool,
    /// Accept a time after the last commit, because the server has archived all its WAL since
    #[arg(long, requires = "to")]
    fully_archived: bool,
    /// End the recovery at a gap or at damage, and lose what follows, instead of failing
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    endpoint: EndpointArguments,
    #[command(flatten)]
    nodes: AdminArguments,
}

impl RecoverArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let archive = Archive::new(&self.endpoint, self.location.clone())?;
        folders::require_empty(&self.directory)?;
        let interrupted = interruption();
        let plan = tokio::select! {
            result = self.build_from_any_backup(&archive) => result,
            failure = interrupted => Err(failure),
        }?;
        if !self.directory.join("postgresql.conf").exists() {
            output::warn(
                "nilas: the server kept postgresql.conf elsewhere, so the backup lacks it",
            );
        }
        Ok(self.report(&plan, json).into())
    }

    /// An older backup gives the same database, since its plan checks all WAL from there on.
    async fn build_from_any_backup(&self, archive: &Archive) -> Result<Plan, Failure> {
        let mut damaged: Vec<String> = Vec::new();
        let mut plan = Plan::make(self, archive, &damaged).await?;
        while let Err(damage) = self.build(archive, &plan).await? {
            if self.backup.is_some() {
                return Err(format!("{damage}, or leave out --backup").into());
            }
            damaged.push(plan.backup.id.clone());
            plan = Plan::make(self, archive, &damaged)
                .await
                .map_err(|failure| format!("{damage}. Without that backup, {}", failure.message))?;
            output::warn(&format!("nilas: using an older backup, because {damage}"));
        }
        Ok(plan)
    }

    /// The inner error says that the backup is damaged. After any error, the directories are empty again.
    async fn build(&self, archive: &Archive, plan: &Plan) -> Result<Result<(), String>, Failure> {
        let settings = settings::text(self, plan)?;
        folders::prepare_new_tablespaces(&plan.new_tablespaces, &self.tablespace)?;
        let mut folders = Folders::create(&self.directory, &plan.backup, &self.tablespace)?;
        for (tar, folder) in plan.backup.tars.iter().zip(folders.paths()) {
            if let Err(damage) = unpack(archive, &plan.backup, tar, folder).await? {
                return Ok(Err(damage));
            }
        }
        settings::write(&self.directory, &settings, &folders.tablespace_map(&plan.backup))
            .and_then(|()| folders.keep())
            .map_err(|error| format!("cannot write to {}: {error}", self.directory.display()))?;
        Ok(Ok(()))
    }

    fn report(&self, plan: &Plan, json: bool) -> String {
        let (directory, backup) = (self.directory.display().to_string(), &plan.backup);
        let last_commit = plan.last_commit.map(|time| time.to_string());
        if json {
            return json_text(&json!({
                "directory": directory,
                "backup": backup.summary(),
                "timeline": plan.timeline,
                "target": plan.target,
                "last_commit": last_commit,
            }));
        }
        let end = match last_commit {
            Some(time) => format!("the last commit is at {time}"),
            None => "it has no commit after the backup".to_owned(),
        };
        format!(
            "{} has backup {} and follows timeline {}; {end}\nStart Postgres {} on it, with the \
             credentials for the archive in its environment. For a drill, add -c archive_mode=off.",
            escape(&directory),
            escape(&backup.id),
            plan.timeline,
            escape(&backup.postgres_version)
        )
    }
}

/// Reads a time as RFC 3339, Postgres and `date` write it. One without an offset could be off by hours, and is refused.
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    let text = text.trim();
    let text = match text.rsplit_once(' ') {
        Some((time, "UTC" | "GMT" | "Z")) => format!("{time}Z"),
        Some((time, offset)) if offset.starts_with(['+', '-']) => format!("{time}{offset}"),
        _ => text.to_owned(),
    };
    // The parser wants the colons of an offset to match those of the time.
    let text = match text.rsplit_once(['+', '-']) {
        Some((time, offset)) if offset.len() == 4 && time.contains(':') && offset.is_ascii() => {
            format!("{}{}:{}", &text[..=time.len()], &offset[..2], &offset[2..])
        }
        _ => text,
    };
    text.parse().map_err(|_| {
        "expected a time with its offset from UTC, such as '2026-03-01 14:30:00+01' or \
         2026-03-01T13:30:00Z"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_an_offset_in_any_usual_form() {
        for text in [
            "2026-03-01T13:30:00Z",
            "2026-03-01 14:30:00+01",
            "2026-03-01 19:00:00.000000+05:30",
            " 2026-03-01 13:30:00 UTC\n",
            "2026-03-01 08:30:00 -0500",
            "2026-03-01 13:30Z",
        ] {
            assert_eq!(parse_time(text).unwrap().to_string(), "2026-03-01T13:30:00Z", "{text}");
        }
        for text in ["2026-03-01 13:30:00", "2026-03-01", "2026-03-01 13:30:00 CET", "now", "-é:é"]
        {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
