//! Tells from an object's name which part of a lake it belongs to.

use std::collections::BTreeSet;

use super::state::{State, Table};
use super::store::Store;

pub(super) const DATABASES: &str = "_nilas/databases/";
/// The records of dropped views and tables that are not in the catalog's state.
pub(super) const ARCHIVE: &str = "_nilas/journal/dropped/";
/// They are copied as they are. The containers' claims keep a stateful container from starting on an empty volume.
pub(super) const PLATFORM_FOLDERS: [&str; 5] = [
    "_nilas/code/",
    "_nilas/containers/",
    "_nilas/journal/events/",
    "_nilas/positions/",
    "_nilas/state/",
];
/// Only Nilas and the tables' writers put objects there.
pub(super) const MANAGED_FOLDERS: [&str; 3] = [INTERNAL, TABLES, EXTERNAL];
const INTERNAL: &str = "_nilas/";
const TABLES: &str = "tables/";
const EXTERNAL: &str = "external/";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part<'a> {
    /// It is copied only if a table names it.
    Tables,
    /// With the database's folder.
    Database(&'a str),
    /// The deployments' code and state, and what users have put into the lake's location.
    Other,
    /// Each lake has its own, such as its identity and its inventories.
    NotCopied,
}

pub(super) struct Layout {
    /// Each ends with a slash.
    table_folders: BTreeSet<String>,
}

impl Layout {
    /// The state must have the paths of the store's location.
    pub(super) fn of(state: &State, store: &Store) -> Layout {
        let folders = state.tables.iter().chain(&state.views).flat_map(Table::own_folders);
        let names = folders.filter_map(|it| store.name(&it).map(str::to_owned));
        Layout { table_folders: names.chain([TABLES, EXTERNAL].map(str::to_owned)).collect() }
    }

    pub(super) fn part<'a>(&self, name: &'a str) -> Part<'a> {
        let mut folders = name.match_indices('/').map(|(at, _)| &name[..=at]);
        if name.starts_with(DATABASES) {
            folders.nth(2).map_or(Part::NotCopied, Part::Database)
        } else if PLATFORM_FOLDERS.iter().chain([&ARCHIVE]).any(|folder| name.starts_with(folder)) {
            Part::Other
        } else if name.starts_with(INTERNAL) {
            Part::NotCopied
        } else if folders.any(|folder| self.table_folders.contains(folder)) {
            Part::Tables
        } else {
            Part::Other
        }
    }
}

pub(super) fn is_managed(name: &str) -> bool {
    MANAGED_FOLDERS.iter().any(|folder| name.starts_with(folder))
}

/// The name under which some object stores list an object whose name has empty segments.
pub(super) fn without_empty_segments(name: &str) -> Option<String> {
    let has_empty_segment = name.starts_with('/') || name.contains("//");
    has_empty_segment.then(|| Vec::from_iter(name.split('/').filter(|it| !it.is_empty())).join("/"))
}
