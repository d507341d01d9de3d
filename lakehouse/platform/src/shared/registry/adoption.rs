//! Decides whose position a worker continues from. A position belongs to a table and a source, and not to a name.
//!
//! A worker's positions and idempotency keys are stored under its *position name*, which is at first its own name. A new
//! name that writes the table of an undeployed worker from the same source gets that worker's position name, and so
//! is the same worker from then on. Nothing in the tables or the bucket has to be copied, and a run of the former name that
//! is still in flight is fenced like any late attempt. The rows in Postgres follow by a trigger (`16_adoption.sql`).
//!
//! A worker that is split or merged has no single predecessor. For a source in which it has no position, it reads the
//! one that another worker has left in its output (`find_abandoned`).

use std::collections::{BTreeMap, BTreeSet};

use deadpool_postgres::Transaction;

use super::revision::{self, Revision, State};
use crate::shared::Context;
use crate::shared::cloud_event::{CATALOG_SOURCE, COMMIT_TYPE};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{OutputMode, Record, Trigger};
use crate::shared::tables::{TableName, Tables};

/// The start of a position's property. The position name, a dot and the source follow.
pub(crate) const POSITION_PREFIX: &str = "nilas.position.";
/// The same for a schedule's position. Only the position name follows.
pub(crate) const INTERVALS_PREFIX: &str = "nilas.intervals.";
/// All schedules are one source. No queue or table has this name.
pub(crate) const SCHEDULE: &str = "@schedule";
/// The newest revision of each worker, the most recent first.
const WORKERS: &str = "SELECT document FROM (
        SELECT DISTINCT ON (position_name) sequence, document FROM revisions WHERE position_name IS NOT NULL
        ORDER BY position_name, sequence DESC
    ) AS newest ORDER BY sequence DESC";

/// What a worker can have a position in, by the names in the positions' properties.
pub(crate) fn sources(record: &Record) -> BTreeSet<String> {
    let name = |trigger: &Trigger| match trigger {
        Trigger::Cron(_) => Some(SCHEDULE.to_owned()),
        Trigger::Queue { queue, .. } => Some(queue.clone()),
        Trigger::Event { event_type, source, subject, .. } if event_type == COMMIT_TYPE => {
            let Some(subject) = subject else { return Some("*".to_owned()) };
            let catalog = source.as_ref()?.strip_prefix(CATALOG_SOURCE).map(str::to_owned);
            Some(TableName { catalog, ..subject.parse().ok()? }.to_string())
        }
        Trigger::Event { .. } | Trigger::Webhook { .. } => None,
    };
    record.triggers.iter().filter_map(name).collect()
}

/// The position name and the source, if a table's property is a position.
fn parse_property(name: &str) -> Option<(&str, &str)> {
    match name.strip_prefix(INTERVALS_PREFIX) {
        Some(owner) => Some((owner, SCHEDULE)),
        None => name.strip_prefix(POSITION_PREFIX)?.split_once('.'),
    }
}

/// The name and value of a position in `source` whose worker no longer writes `table` from there.
pub(crate) async fn find_abandoned<'a>(
    context: &Context,
    table: &TableName,
    properties: &'a BTreeMap<String, String>,
    source: &str,
) -> Result<Option<(&'a String, &'a String)>> {
    let sql =
        "SELECT document FROM revisions WHERE position_name = $1 ORDER BY sequence DESC LIMIT 1";
    for (name, value) in properties {
        let Some((owner, _)) = parse_property(name).filter(|it| it.1 == source) else { continue };
        let owner =
            revision::select(&context.database.client().await?, sql, &[&owner]).await?.pop();
        let is_in_use = owner.is_some_and(|Revision { state, record, .. }| {
            let sources = sources(&record);
            state != State::Undeployed
                && record.written_tables().any(|it| it == table)
                && (sources.contains(source) || sources.contains("*"))
        });
        if !is_in_use {
            return Ok(Some((name, value)));
        }
    }
    Ok(None)
}

/// Sets the position name of a worker that is being deployed, and returns what its author should know.
/// `latest` is the newest revision of its name.
pub(super) async fn decide(
    tables: &Tables,
    transaction: &Transaction<'_>,
    record: &mut Record,
    latest: Option<&Revision>,
) -> Result<Vec<String>> {
    let workers = revision::select(transaction, WORKERS, &[]).await?;
    let own = workers.iter().find(|it| it.name == record.name);
    let is_name_taken = workers.iter().any(|it| it.record.position_name() == record.name);
    let (mut warnings, mut predecessors) = (Vec::new(), Vec::new());
    // A name that a container has had comes with state of its own.
    if own.is_none() && latest.is_none_or(|it| it.record.kind == record.kind) {
        predecessors = find_predecessors(tables, record, &workers).await?;
    }
    let position_name = match (own.map(|it| &it.record).or(predecessors.first().copied()), latest) {
        (Some(same), _) => same.position_name().to_owned(),
        (None, Some(latest)) if is_name_taken => format!("{}@{}", record.name, latest.revision + 1),
        (None, _) => record.name.clone(),
    };
    record.position_name = Some(position_name).filter(|it| *it != record.name);
    if let [first, others @ ..] = predecessors.as_slice() {
        warnings.push(format!(
            "it continues from the position of the undeployed worker {}, and takes over that \
             worker's state and runs; what that worker has handled does not run again",
            first.name
        ));
        let competing = others.iter().filter(|it| !sources(it).is_disjoint(&sources(first)));
        warnings.extend(competing.map(|other| {
            format!(
                "{} wrote from the same source too, and may have stopped elsewhere; check its \
                 tables for missing or repeated rows",
                other.name
            )
        }));
    }
    let deployed = workers.iter().filter(|it| it.state != State::Undeployed);
    let current = own.filter(|it| it.state != State::Undeployed).map(|it| &it.record);
    for other in deployed.map(|it| &it.record).filter(|it| it.name != record.name) {
        let Some((table, source)) = overlap(record, other) else { continue };
        if current.is_some_and(|it| overlap(it, other).is_some()) {
            continue;
        }
        if record.adds_rows() && latest.is_some_and(|it| is_same_worker(&it.record, other)) {
            return Err(ErrorKind::Conflict.error(format!(
                "{0} has taken over the position of {1}, so {1} would add its rows to {table} a \
                 second time; first run `nilas undeploy {0}`",
                other.name, record.name
            )));
        }
        warnings.push(format!(
            "{0} is still deployed, and both will write to {table} from {source}{1}; if this is a \
             rename, run `nilas undeploy {0}` now, and next time before you deploy the new name",
            other.name,
            if record.adds_rows() { ", so rows that both produce are added twice" } else { "" }
        ));
        if own.is_none() {
            mark_copy(transaction, record, other).await?;
        }
    }
    Ok(warnings)
}

/// The undeployed workers that wrote to the same place from the same source.
async fn find_predecessors<'a>(
    tables: &Tables,
    record: &Record,
    workers: &'a [Revision],
) -> Result<Vec<&'a Record>> {
    // The properties stay with a table that is renamed.
    let mut owners = BTreeSet::new();
    for output in record.outputs.values() {
        let Some(table) = tables.load(&output.table).await? else { continue };
        owners.extend(
            table.properties.keys().filter_map(|it| Some(parse_property(it)?.0.to_owned())),
        );
    }
    let mut found = Vec::new();
    for former in workers.iter().filter(|it| it.state == State::Undeployed).map(|it| &it.record) {
        let has_same_target = owners.contains(former.position_name())
            || shared_table(record, former).is_some()
            || only_send_to_same_queue(record, former);
        if has_same_target && has_same_source(tables, record, former).await? {
            found.push(former);
        }
    }
    Ok(found)
}

async fn has_same_source(tables: &Tables, record: &Record, former: &Record) -> Result<bool> {
    let (own, earlier) = (sources(record), sources(former));
    if !own.is_disjoint(&earlier) {
        return Ok(true);
    }
    // A table that is gone may have been renamed. A subscriber then recognises it by its UUID.
    if own.iter().any(|it| it.contains('.')) {
        let is_configured = |name: &TableName| {
            tables.catalogs().iter().any(|it| name.catalog.as_ref() == Some(&it.settings().name))
        };
        for name in earlier.iter().filter_map(|it| it.parse().ok()).filter(is_configured) {
            if tables.load(&name).await?.is_none() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn is_same_worker(one: &Record, other: &Record) -> bool {
    one.kind == other.kind && one.position_name() == other.position_name()
}

fn shared_table<'a>(one: &'a Record, other: &Record) -> Option<&'a TableName> {
    one.written_tables().find(|table| other.written_tables().any(|it| it == *table))
}

/// For workers without tables, a queue takes the place of the table.
fn only_send_to_same_queue(one: &Record, other: &Record) -> bool {
    one.written_tables().chain(other.written_tables()).next().is_none()
        && one.grants.queues.iter().any(|it| other.grants.queues.contains(it))
}

/// A table that both write, and a description of a source that both read.
fn overlap<'a>(one: &'a Record, other: &Record) -> Option<(&'a TableName, String)> {
    let table = shared_table(one, other)?;
    let source = match sources(one).intersection(&sources(other)).next()?.as_str() {
        SCHEDULE => "a schedule".to_owned(),
        "*" => "all commits".to_owned(),
        table if table.contains('.') => format!("the commits of {table}"),
        queue => format!("the queue {queue}"),
    };
    Some((table, source))
}

/// Marks a worker that appends and differs from a deployed one only in its name, as after a rename in the wrong order.
async fn mark_copy(transaction: &Transaction<'_>, record: &Record, other: &Record) -> Result<()> {
    let (name, position_name) = (other.name.clone(), other.position_name.clone());
    let appending = record.outputs.values().find(|it| it.mode == OutputMode::Append);
    if let Some(table) = appending.map(|it| &it.table).or(record.grants.write.first())
        && *other == (Record { name, position_name, ..record.clone() })
    {
        let cause = format!(
            "it was deployed beside {}, which has the same record, so {table} may have rows twice",
            other.name
        );
        let remedy = format!("run `nilas undeploy {}`, delete the repeated rows", other.name);
        let mark = "INSERT INTO losses VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
        transaction.execute(mark, &[&record.name, &cause, &remedy]).await?;
    }
    Ok(())
}
