//! `nilas lake backups`, and the choice of the backup that a restore copies.
//! Both read the inventories, and write nothing.

use clap::Args;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::Result;
use super::identity::{Identity, Status};
use super::inventory::{Backup, Inventory};
use super::objects::Objects;
use super::report::Outcome;
use super::source::Source;
use super::state::State;
use super::store::{Store, is_damage, unless_damaged};
use super::survey::Survey;
use crate::exit::{Exit, Failure, Report};
use crate::output::{escape, json_text, size_text, table, warn};
use crate::up::offline::{Access, Lake};

#[derive(Args)]
pub(crate) struct BackupsArguments {
    /// A destination of `nilas lake copy`: a directory, or s3://BUCKET/PREFIX
    lake: String,
}

#[derive(Args)]
pub(super) struct Choice {
    /// Restore the last backup that was finished by this time, such as 2026-03-01T12:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<Timestamp>,
    /// Restore the backup with this number, as `nilas lake backups` lists it
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    backup: Option<u64>,
}

impl BackupsArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report> {
        let store = Store::of(&Lake::open(&self.lake, Access::Read).await?);
        let mut numbers = Inventory::numbers(&store).await?;
        let identity = unless_damaged(Identity::read(&store).await)?.flatten();
        let is_started = identity.as_ref().is_some_and(|it| it.value.status == Status::Active);
        if is_started && !numbers.is_empty() {
            warn("this lake has been started, and may delete files that its backups need");
        }
        let recorded = identity.and_then(|it| it.value.inventory).filter(|_| !is_started);
        numbers.extend(recorded.filter(|it| it > numbers.last().unwrap_or(&0)));
        let objects = Objects::default();
        objects.load(&store).await?;
        let survey = Survey::read(&store, &objects, &Default::default()).await?;
        let mut backups = Vec::new();
        for number in numbers {
            backups.push(match Inventory::read(&store, number).await {
                Ok(it) => json!({
                    "number": number, "time": time_text(it.time_ms), "tables": it.catalog.tables.len(),
                    "databases": it.databases, "files": it.files, "bytes": it.bytes, "keep_ms": it.keep_ms,
                    "incomplete": it.incomplete, "damage": survey.damage(&store, &it),
                }),
                Err(failure) if is_damage(&failure) => {
                    json!({"number": number, "damage": failure.message})
                }
                Err(failure) => return Err(failure),
            });
        }
        let exit = Exit::failed_if(backups.last().is_some_and(|it| it["damage"].is_string()));
        let text = if json {
            json_text(&json!({"location": store.root, "backups": backups}))
        } else if backups.is_empty() {
            format!(
                "{} has no inventories, so a restore takes its objects as they are; each `nilas lake copy` into it adds one",
                escape(&self.lake)
            )
        } else {
            let heads = ["BACKUP", "TIME", "TABLES", "DATABASES", "FILES", "SIZE", "STATE"];
            table(heads, backups.iter().map(row))
        };
        Ok(Report { text, exit })
    }
}

fn row(backup: &Value) -> [String; 7] {
    let count = |name: &str| backup[name].as_u64().map_or("-".to_owned(), |it| it.to_string());
    let state = match (backup["damage"].as_str(), backup["incomplete"][0].as_str()) {
        (Some(damage), _) => format!("damaged: {}", escape(damage)),
        (None, Some(problem)) => format!("incomplete: {}", escape(problem)),
        (None, None) => "complete".to_owned(),
    };
    let time = backup["time"].as_str().unwrap_or("-").to_owned();
    let size = backup["bytes"].as_u64().map_or("-".to_owned(), size_text);
    [count("number"), time, count("tables"), count("databases"), count("files"), size, state]
}

impl Choice {
    /// What a copy of the lake in `store` reads: the chosen backup, the latest one, or else the lake as it is.
    pub(super) async fn source(
        &self,
        store: Store,
        identity: Option<&Identity>,
        allows_incomplete: bool,
        outcome: &mut Outcome,
    ) -> Result<Source> {
        let chosen = self.number(&store).await?;
        let latest = if chosen.is_none() { latest_number(&store, identity).await? } else { None };
        let Some(number) = chosen.or(latest) else { return Ok(Source::lake(store)) };
        // Between runs, the objects at their own names are the latest backup.
        let has_stand_in =
            latest.is_some() && identity.is_some_and(|it| it.status == Status::Copied);
        let (backup, damage) = match Backup::read(&store, number).await {
            Ok(backup) => {
                let damage = backup.damage.values().next().cloned();
                (Some(backup), damage)
            }
            Err(failure) if is_damage(&failure) => (None, Some(failure.message)),
            Err(failure) => return Err(failure),
        };
        if let Some(damage) = damage {
            let problem = format!("the inventory of backup {number} is damaged, as {damage}");
            let is_usable = has_stand_in || backup.is_some();
            if !is_usable || !allows_incomplete {
                let remedy = ", or add --allow-incomplete to copy what is there";
                let remedy = if is_usable { remedy } else { "" };
                return Err(format!("{problem}; choose another with --backup{remedy}").into());
            }
            outcome.problems.push(problem);
            if has_stand_in {
                return Ok(Source::lake(store));
            }
        }
        let backup = backup.expect("a backup without an inventory was refused or replaced");
        let gaps = &backup.inventory.incomplete;
        outcome
            .notes
            .extend(gaps.iter().map(|it| format!("backup {number} was made without {it}")));
        Ok(Source::backup(store, backup))
    }

    async fn number(&self, store: &Store) -> Result<Option<u64>> {
        if self.at.is_none() && self.backup.is_none() {
            return Ok(None);
        }
        let numbers = Inventory::numbers(store).await?;
        let Some(at) = self.at else {
            let number = self.backup.filter(|it| numbers.contains(it));
            return number.map(Some).ok_or_else(|| no_backup("with this number"));
        };
        let mut times = Vec::new();
        for number in numbers {
            let inventory = unless_damaged(Inventory::read(store, number).await)?;
            times.push((inventory.map(|it| it.time_ms), number));
        }
        // The greatest time, and not the greatest number: a later run's clock may have been far behind.
        let early = times.iter().filter(|it| it.0.is_some_and(|ms| ms <= at.as_millisecond()));
        let best = early.max().map(|it| it.1);
        match times.iter().find(|it| Some(it.1) > best) {
            Some((None, damaged)) => Err(format!(
                "the inventory of backup {damaged} is damaged, and may be that of this time; choose another with --backup"
            )
            .into()),
            _ => best.map(Some).ok_or_else(|| no_backup(&format!("that was finished by {at}"))),
        }
    }
}

/// `None` unless the lake is a copy with inventories that was never started.
pub(super) async fn latest_number(
    store: &Store,
    identity: Option<&Identity>,
) -> Result<Option<u64>> {
    let Some(identity) = identity else { return Ok(None) };
    let Some(recorded) = identity.inventory else { return Ok(None) };
    let state = unless_damaged(State::read(store).await)?.flatten();
    if !identity.is_unused(state.as_ref().map(|it| &it.value)) {
        return Ok(None);
    }
    let listed = Inventory::numbers(store).await?.pop().unwrap_or(0);
    Ok(Some(listed.max(recorded)).filter(|it| *it > 0))
}

fn no_backup(description: &str) -> Failure {
    Exit::NotFound.because(format!(
        "the source has no backup {description}; `nilas lake backups` lists those that it has"
    ))
}

pub(super) fn time_text(time_ms: i64) -> String {
    format!("{:.3}", Timestamp::from_millisecond(time_ms).unwrap_or(Timestamp::MAX))
}

fn parse_time(text: &str) -> std::result::Result<Timestamp, &'static str> {
    text.parse().map_err(|_| {
        "expected a date, a time and its offset, such as 2026-03-01T12:00Z or '2026-03-01 13:00+01:00'"
    })
}
