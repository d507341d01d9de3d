//! Copies the tables of one version of the catalog's state, so that a transaction is in the copy whole or not at all.
//! The source may delete that version's files meanwhile. The copy then continues with a newer version.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::copier::{Copier, Outcome};
use super::paths::Paths;
use super::store::{Store, Stored, is_local};
use super::{Result, metadata};
use crate::exit::Exit;

pub(super) const VERSION_WITH_VIEWS: u64 = 2;
pub(super) const OBJECT: &str = "_nilas/catalog.json";
const MARKER_OBJECT: &str = "_nilas/catalog.created";
const TABLES_IN_FLIGHT_MAX: usize = 4;
/// Each pass copies only what is new since the one before, so it is shorter.
const PASSES_MAX: usize = 20;

/// docs/FORMATS.md describes it.
#[derive(Deserialize, Serialize)]
pub(super) struct State {
    pub(super) counter: u64,
    #[serde(default)]
    write_ids: Vec<String>,
    namespaces: Vec<Value>,
    pub(super) tables: Vec<Table>,
    /// A view is copied like a table without snapshots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    views: Vec<Table>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Table {
    namespace: Vec<String>,
    name: String,
    pub(super) location: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) other_folders: Vec<String>,
    pub(super) metadata: String,
    pub(super) digest: String,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl State {
    pub(super) async fn read(store: &Store) -> Result<Option<Stored<State>>> {
        store.read_json(OBJECT).await
    }

    pub(super) async fn require(store: &Store) -> Result<Stored<State>> {
        State::read(store).await?.ok_or_else(|| {
            Exit::NotFound.because(format!(
                "{} is missing; name a lake that uses the built-in catalog, or a copy that was finished. If the lake has lost this file, run `nilas catalog restore`",
                store.path(OBJECT)
            ))
        })
    }

    pub(super) fn tables_and_views(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter().chain(&self.views)
    }

    /// Replaces the destination's version `etag`.
    pub(super) async fn write(&self, copier: &Copier, etag: Option<&str>) -> Result<()> {
        let store = &copier.destination;
        copier.identity.confirm(store).await?;
        store.swap_json(OBJECT, self, etag).await?;
        store.write(&store.path(MARKER_OBJECT), Default::default(), &copier.identity.id).await
    }

    /// Whether this state has all writes of `earlier`. `None` if those are too long ago to tell.
    pub(super) fn descends_from(&self, earlier: &State) -> Option<bool> {
        let Some(distance) = self.counter.checked_sub(earlier.counter) else { return Some(false) };
        Some(self.write_ids.get(distance as usize)? == earlier.write_ids.first()?)
    }

    /// The name of a table's folder has a random part, so unrelated lakes share none.
    pub(super) fn shares_a_table_with(&self, other: &State) -> bool {
        let has_folder =
            |name| other.tables.iter().any(|it| it.location.rsplit('/').next() == name);
        self.tables.iter().any(|table| has_folder(table.location.rsplit('/').next()))
    }
}

impl Table {
    fn moved(&self, paths: &Paths) -> Table {
        Table {
            location: paths.moved_folder(&self.location),
            other_folders: self.other_folders.iter().map(|it| paths.moved_folder(it)).collect(),
            metadata: paths.moved(&self.metadata),
            ..self.clone()
        }
    }
}

/// Returns the destination's new state. A table that cannot be copied stays as it is in `previous`, or is left out.
pub(super) async fn copy_tables(
    copier: &Copier,
    previous: &[&Table],
    outcome: &mut Outcome,
) -> Result<State> {
    // By the path of each metadata file whose table is complete at the destination.
    let mut digests: BTreeMap<_, _> =
        previous.iter().map(|it| (it.metadata.clone(), it.digest.clone())).collect();
    let mut state = State::require(&copier.source).await?.value;
    let mut problems = copy_pass(copier, &state, &mut digests).await?;
    for _ in 1..PASSES_MAX {
        if problems.is_empty() {
            break;
        }
        let newer = State::require(&copier.source).await?.value;
        if newer.tables_and_views().filter(|it| problems.contains_key(&it.metadata)).count()
            >= problems.len()
        {
            // No commit explains the failures.
            break;
        }
        state = newer;
        problems = copy_pass(copier, &state, &mut digests).await?;
    }
    outcome.problems.extend(problems.into_values());
    let moved = |table: &Table| {
        let table = table.moved(&copier.paths);
        if let Some(digest) = digests.get(&table.metadata) {
            return Some(Table { digest: digest.clone(), ..table });
        }
        let earlier = previous.iter().find(|it| it.location == table.location)?;
        Some(Table { metadata: earlier.metadata.clone(), digest: earlier.digest.clone(), ..table })
    };
    state.tables = state.tables.iter().filter_map(moved).collect();
    state.views = state.views.iter().filter_map(moved).collect();
    // Only a state with views has version 2, and the last one may have been left out.
    if state.views.is_empty() && state.rest.get("version") == Some(&Value::from(VERSION_WITH_VIEWS))
    {
        state.rest.insert("version".to_owned(), Value::from(1));
    }
    // Their records name the original's files, which this lake must never delete.
    if state.rest.remove("dropped").is_some() {
        outcome
            .notes
            .push("dropped tables can be brought back or purged only in the original".to_owned());
    }
    for namespace in &mut state.namespaces {
        if let Some(Value::String(folder)) = namespace.pointer_mut("/properties/location") {
            *folder = copier.paths.moved_folder(folder);
        }
    }
    outcome.tables = state.tables.len();
    Ok(state)
}

/// Returns what is wrong with each table that failed, by its metadata file.
async fn copy_pass(
    copier: &Copier,
    state: &State,
    digests: &mut BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>> {
    let is_new = |table: &&Table| !digests.contains_key(&copier.paths.moved(&table.metadata));
    let tables: Vec<&Table> = state.tables_and_views().filter(is_new).collect();
    let (total, mut left) = (state.tables_and_views().count(), tables.len());
    let mut results = stream::iter(tables)
        .map(|table| async move { (table, metadata::copy_table(copier, table).await) })
        .buffer_unordered(TABLES_IN_FLIGHT_MAX);
    let mut problems = BTreeMap::new();
    loop {
        copier.set_step(format!("{} of {total} tables", total - left));
        let Some((table, result)) = results.next().await else { return Ok(problems) };
        left -= 1;
        match result {
            Ok(digest) => digests.insert(copier.paths.moved(&table.metadata), digest),
            Err(failure) if is_local(&failure) => {
                let is_view = state.views.iter().any(|it| it.metadata == table.metadata);
                let problem = format!(
                    "the {} {}.{}: {}",
                    if is_view { "view" } else { "table" },
                    table.namespace.join("."),
                    table.name,
                    failure.message
                );
                problems.insert(table.metadata.clone(), problem)
            }
            Err(failure) => return Err(failure),
        };
    }
}
