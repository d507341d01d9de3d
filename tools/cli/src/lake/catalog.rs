//! Copies the tables of one version of the catalog's state, so that a transaction is in the copy whole or not at all.
//! The source may delete that version's files meanwhile. The copy then continues with a newer version.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};

use super::copier::{Copier, Group};
use super::digest::Version;
use super::inventory::{ALL_TABLES, Backup, Entry, Groups};
use super::layout::ARCHIVE;
use super::report::Outcome;
use super::state::{State, Table};
use super::store::{is_local, parse_json, unless_damaged, unless_missing};
use super::transfer::TRANSFERS_MAX;
use super::{Result, metadata};

const TABLES_IN_FLIGHT_MAX: usize = 4;
/// Each pass copies only what is new since the one before, so it is shorter.
const PASSES_MAX: usize = 20;

/// A table that is complete at the destination.
struct Copied {
    digest: String,
    entries: Vec<Entry>,
}

/// By the metadata file at the destination.
type Copies = BTreeMap<String, Copied>;

struct Problem {
    message: String,
    is_dropped: bool,
}

/// Returns the destination's new state and its tables' files. A table that cannot be copied stays as it is in
/// `previous`, or is left out.
pub(super) async fn copy_tables(
    copier: &Copier,
    previous: Option<&Backup>,
    outcome: &mut Outcome,
) -> Result<(State, Groups)> {
    let entries = previous.iter().flat_map(|it| it.groups.values().flatten());
    let digests = entries.filter(|it| it.source.is_some()).map(|it| (it.name.clone(), it.digest));
    copier.backed_up.replace(digests.collect());
    let mut copies = previous.map(|it| unchanged_tables(copier, it)).unwrap_or_default();
    let mut state = copy_one_version(copier, &mut copies, outcome).await?;
    let mut groups = Groups::new();
    for tables in [&mut state.tables, &mut state.views, &mut state.dropped, &mut state.archived] {
        for table in std::mem::take(tables) {
            let mut table = table.moved(&copier.paths);
            let copied = match (copies.remove(&table.metadata), previous) {
                (None, Some(previous)) => earlier_copy(copier, previous, &mut table).await?,
                (copied, _) => copied,
            };
            if let Some(Copied { digest, entries }) = copied {
                groups.insert(table.metadata.clone(), entries);
                table.digest = digest;
                tables.push(table);
            }
        }
    }
    groups.insert(ARCHIVE.to_owned(), write_archive(copier, &state).await?);
    state.move_namespaces_and_set_version(&copier.paths);
    outcome.tables = state.tables.len();
    outcome.note_all(
        "files that the source has lost or truncated, and that this copy still has",
        copier.lost_files.take(),
    );
    outcome.note_all(
        "files of tables that have changed at the source since the last backup, and so may be damaged in this one",
        copier.changed_files.take(),
    );
    Ok((state, groups))
}

/// Returns the version of the source's state that was copied.
async fn copy_one_version(
    copier: &Copier,
    copies: &mut Copies,
    outcome: &mut Outcome,
) -> Result<State> {
    let mut unreadable = BTreeSet::new();
    let mut state = read_state(copier, &mut unreadable).await?;
    let mut problems = copy_pass(copier, &state, copies).await?;
    for _ in 1..PASSES_MAX {
        if problems.is_empty() {
            break;
        }
        let newer = read_state(copier, &mut unreadable).await?;
        if newer.entries().filter(|it| problems.contains_key(&it.metadata)).count()
            >= problems.len()
        {
            // No commit explains the failures.
            break;
        }
        state = newer;
        problems = copy_pass(copier, &state, copies).await?;
    }
    let (dropped, others): (Vec<_>, Vec<_>) = problems.into_values().partition(|it| it.is_dropped);
    outcome.problems.extend(others.into_iter().map(|it| it.message));
    let unreadable = unreadable.into_iter().map(|path| format!("the dropped table in {path}"));
    let dropped = dropped.into_iter().map(|it| it.message).chain(unreadable);
    if copier.source.is_live() {
        // Some engines delete a table's files themselves, after they have dropped it.
        outcome.note_all("dropped tables that cannot be read are left out", dropped);
    } else {
        outcome.problems.extend(dropped);
    }
    Ok(state)
}

/// Adds the archived records that it cannot read to `unreadable`.
async fn read_state(copier: &Copier, unreadable: &mut BTreeSet<String>) -> Result<State> {
    let mut state = copier.source.state().await?;
    let (source, listing) = (&copier.source, copier.source.list_all(ARCHIVE).await?);
    let read = async |name: &str| {
        let path = source.store.path(name);
        let record = source.read(&path).await.and_then(|it| parse_json(&path, &it.0, 1));
        // The catalog skips a damaged record too.
        unless_damaged::<Table>(record).map(|record| record.ok_or(path))
    };
    let mut records = stream::iter(listing.keys()).map(|name| read(name)).buffered(TRANSFERS_MAX);
    while let Some(record) = records.try_next().await? {
        match record {
            Ok(record) => state.archived.push(record),
            Err(path) => drop(unreadable.insert(path)),
        }
    }
    state.retain_recoverable(&copier.paths, &copier.destination.store.root);
    Ok(state)
}

async fn write_archive(copier: &Copier, state: &State) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let by_id = BTreeMap::from_iter(state.archived.iter().filter_map(|it| Some((it.id()?, it))));
    for (id, record) in by_id {
        let mut record = record.clone();
        record.protect_copied_files();
        let json = serde_json::to_vec(&record).expect("all keys are strings");
        let (name, version) = (format!("{ARCHIVE}{id}.json"), Version::of(&json));
        entries.push(copier.destination.put(&name, json, version, true).await?);
    }
    Ok(entries)
}

/// The tables of the previous backup whose files are all as they were, on both sides.
fn unchanged_tables(copier: &Copier, previous: &Backup) -> Copies {
    let verified = |entry: &Entry| {
        let copy = copier.destination.objects.entry(&entry.name)?;
        let version = copier.source.listed(&entry.name)?.version;
        (copy.digest == entry.digest && copy.source == Some(version)).then_some(copy)
    };
    let unchanged = previous.inventory.catalog.entries().filter_map(|table| {
        let entries =
            previous.group(&table.metadata)?.iter().map(verified).collect::<Option<_>>()?;
        Some((table.metadata.clone(), Copied { digest: table.digest.clone(), entries }))
    });
    unchanged.collect()
}

/// Sets `table` back to its version in the previous backup.
async fn earlier_copy(
    copier: &Copier,
    previous: &Backup,
    table: &mut Table,
) -> Result<Option<Copied>> {
    let earlier = previous.inventory.catalog.entries().find(|it| it.location == table.location);
    let Some(earlier) = earlier.filter(|_| !table.is_dropped()) else { return Ok(None) };
    let Some(entries) = previous.group(&earlier.metadata).or(previous.group(ALL_TABLES)) else {
        return Ok(None);
    };
    table.metadata.clone_from(&earlier.metadata);
    let entries = unless_missing(copier.destination.reinstate(entries).await)?;
    Ok(entries.map(|entries| Copied { digest: earlier.digest.clone(), entries }))
}

/// Returns what is wrong with each table that failed, by its metadata file.
async fn copy_pass(
    copier: &Copier,
    state: &State,
    copies: &mut Copies,
) -> Result<BTreeMap<String, Problem>> {
    let is_new = |table: &&Table| !copies.contains_key(&copier.paths.moved(&table.metadata));
    let tables: Vec<&Table> = state.entries().filter(is_new).collect();
    let (total, mut left) = (state.entries().count(), tables.len());
    let copy = |table| async move {
        let group = Group::new(copier);
        let result = metadata::copy_table(&group, table).await;
        (table, result.map(|digest| Copied { digest, entries: group.into_entries() }))
    };
    let mut results = stream::iter(tables).map(copy).buffer_unordered(TABLES_IN_FLIGHT_MAX);
    let mut problems = BTreeMap::new();
    loop {
        copier.destination.set_step(format!("{} of {total} tables", total - left));
        let Some((table, result)) = results.next().await else { return Ok(problems) };
        left -= 1;
        match result {
            Ok(copied) => drop(copies.insert(copier.paths.moved(&table.metadata), copied)),
            Err(failure) if is_local(&failure) => {
                let is_view = state.views.iter().any(|it| it.metadata == table.metadata);
                let kind = match (is_view, table.is_dropped()) {
                    (true, _) => "view",
                    (false, true) => "dropped table",
                    (false, false) => "table",
                };
                let message = format!("the {kind} {}: {}", table.full_name(), failure.message);
                let problem = Problem { message, is_dropped: table.is_dropped() };
                problems.insert(table.metadata.clone(), problem);
            }
            Err(failure) => return Err(failure),
        }
    }
}
