//! The catalog's state, as far as a copy must understand it. All other members are carried over as they are.
//! `docs/FORMATS.md` describes them.

use nilas_base::Clock;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Result;
use super::paths::Paths;
use super::store::{Condition, Store, Stored};
use crate::exit::Exit;

pub(super) const OBJECT: &str = "_nilas/catalog.json";
pub(super) const VERSION_MAX: u64 = VERSION_WITH_VIEWS;
const VERSION_WITH_VIEWS: u64 = 2;
const MARKER_OBJECT: &str = "_nilas/catalog.created";
/// How far an origin's clock can be ahead of this one, and still accept its requests.
const CLOCK_SKEW_MS_MAX: u64 = 15 * 60 * 1000;

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct State {
    pub(super) counter: u64,
    namespaces: Vec<Value>,
    pub(super) tables: Vec<Table>,
    /// A view is copied like a table without snapshots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) views: Vec<Table>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) dropped: Vec<Table>,
    /// Dropped views and tables whose records are objects of their own.
    #[serde(skip)]
    pub(super) archived: Vec<Table>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Table {
    namespace: Vec<String>,
    name: String,
    pub(super) location: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    other_folders: Vec<String>,
    pub(super) metadata: String,
    pub(super) digest: String,
    /// Of a dropped table: the location of the lake that may delete its files.
    #[serde(skip_serializing_if = "Option::is_none")]
    lake: Option<String>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl State {
    pub(super) async fn read(store: &Store) -> Result<Option<Stored<State>>> {
        store.read_json(OBJECT, VERSION_MAX).await
    }

    pub(super) async fn require(store: &Store) -> Result<Stored<State>> {
        State::read(store).await?.ok_or_else(|| {
            Exit::NotFound.because(format!(
                "{} is missing; name a lake that uses the built-in catalog, or a copy that was finished. If the lake has lost this file, run `nilas catalog restore`",
                store.path(OBJECT)
            ))
        })
    }

    /// Makes it the state of a copy, whose files must be in place.
    pub(super) async fn write(&self, store: &Store, condition: &Condition) -> Result<()> {
        let mut state = self.clone();
        state.tables.iter_mut().chain(&mut state.dropped).for_each(Table::protect_copied_files);
        store.put_json(OBJECT, &state, condition).await?;
        store.put(&store.path(MARKER_OBJECT), Default::default(), &Condition::Any).await.map(drop)
    }

    /// The tables and the views, also those that were dropped.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter().chain(&self.views).chain(&self.dropped).chain(&self.archived)
    }

    /// Forgets the dropped tables that cannot come back, and those of other lakes.
    pub(super) fn retain_recoverable(&mut self, paths: &Paths, destination: &str) {
        let is_recoverable = |record: &Table| {
            let lake = record.lake.as_deref().unwrap_or_default().trim_end_matches('/');
            paths.moved_folder(lake) == destination
                && record.rest.get("status").is_none_or(|it| it != "purging")
        };
        self.dropped.retain(is_recoverable);
        self.archived.retain(|record| is_recoverable(record) && record.id().is_some());
    }

    /// Completes a state whose entries have been moved or left out.
    pub(super) fn move_namespaces_and_set_version(&mut self, paths: &Paths) {
        for namespace in &mut self.namespaces {
            if let Some(Value::String(folder)) = namespace.pointer_mut("/properties/location") {
                *folder = paths.moved_folder(folder);
            }
        }
        // Only a state with views has version 2, and the last one may have been left out.
        if self.views.is_empty() && self.rest.get("version") == Some(&VERSION_WITH_VIEWS.into()) {
            self.rest.insert("version".to_owned(), Value::from(1));
        }
    }
}

impl Table {
    pub(super) fn moved(&self, paths: &Paths) -> Table {
        Table {
            location: paths.moved_folder(&self.location),
            other_folders: self.other_folders.iter().map(|it| paths.moved_folder(it)).collect(),
            metadata: paths.moved(&self.metadata),
            lake: self.lake.as_ref().map(|it| paths.moved_folder(it.trim_end_matches('/'))),
            ..self.clone()
        }
    }

    /// The catalog knows the files that were in a folder before the table by their times, which a copy does not keep. So
    /// all that such a folder has now counts as earlier than the table.
    pub(super) fn protect_copied_files(&mut self) {
        let folders = self.rest.get_mut("prior_content").and_then(Value::as_array_mut);
        for until in folders.into_iter().flatten().filter_map(|it| it.get_mut("files_until_ms")) {
            if let Some(until_ms @ 1..) = until.as_u64() {
                *until = until_ms.max(Clock::system().wall().0 + CLOCK_SKEW_MS_MAX).into();
            }
        }
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.lake.is_some()
    }

    pub(super) fn full_name(&self) -> String {
        format!("{}.{}", self.namespace.join("."), self.name)
    }

    /// Of a dropped table.
    pub(super) fn id(&self) -> Option<&str> {
        self.rest.get("id")?.as_str().filter(|id| id.bytes().all(|it| it.is_ascii_hexdigit()))
    }

    /// The folders whose files matter only if the table names them. One that had files before the table is not among
    /// them, except for its metadata.
    pub(super) fn own_folders(&self) -> impl Iterator<Item = String> {
        let folders = [&self.location].into_iter().chain(&self.other_folders).enumerate();
        folders.map(|(position, folder)| {
            let content = self.rest.get("prior_content").and_then(|it| it.get(position));
            let suffix = if content.is_some_and(|it| it != "empty") { "metadata/" } else { "" };
            format!("{}/{suffix}", folder.trim_end_matches('/'))
        })
    }
}
