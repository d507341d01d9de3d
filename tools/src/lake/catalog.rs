//! Copies the tables of one version of the catalog's state, so that a transaction is in the copy whole or not at all.
//! The source may delete that version's files meanwhile. The copy then continues with a newer version.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};

use super::copier::{Copier, Group};
use super::inventory::{ALL_TABLES, Backup, Entry, Groups};
use super::report::Outcome;
use super::state::{State, Table};
use super::store::{is_local, unless_missing};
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
    let mut copies = previous.map(|it| unchanged_tables(copier, it)).unwrap_or_default();
    let mut state = read_state(copier).await?;
    let mut problems = copy_pass(copier, &state, &mut copies).await?;
    for _ in 1..PASSES_MAX {
        if problems.is_empty() {
            break;
        }
        let newer = read_state(copier).await?;
        if newer.entries().filter(|it| problems.contains_key(&it.metadata)).count()
            >= problems.len()
        {
            // No commit explains the failures.
            break;
        }
        state = newer;
        problems = copy_pass(copier, &state, &mut copies).await?;
    }
    // Some engines delete a table's files themselves, after they have dropped it.
    let (dropped, others): (Vec<_>, Vec<_>) =
        problems.into_values().partition(|it| it.is_dropped && copier.source.is_live());
    outcome.note_all("dropped tables that are left out", dropped.iter().map(|it| &it.message));
    outcome.problems.extend(others.into_iter().map(|it| it.message));

    let mut groups = Groups::new();
    for tables in [&mut state.tables, &mut state.views, &mut state.dropped] {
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
    state.move_namespaces_and_set_version(&copier.paths);
    outcome.tables = state.tables.len();
    outcome.note_all(
        "files that the source has lost or truncated, and that this copy still has",
        copier.lost_files.take(),
    );
    outcome.note_all(
        "files of tables that have changed at the source since the last backup",
        copier.changed_files.take(),
    );
    Ok((state, groups))
}

async fn read_state(copier: &Copier) -> Result<State> {
    let mut state = copier.source.state().await?;
    state.retain_recoverable(&copier.paths, &copier.destination.store.root);
    Ok(state)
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
