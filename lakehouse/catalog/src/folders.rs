//! How the folders of tables relate to those of namespaces.
//! The node knows only prefixes, so a key has rights on a namespace by covering its folder. A table must therefore
//! neither take that folder, nor change its namespace while a key would keep or lack its rights on the table.

use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::{Namespace, TableName};
use nilas_service::access::Mode;
use uuid::Uuid;

use crate::access::covers;
use crate::error::{Result, bad_request};
use crate::location::Location;
use crate::names::{self, namespace_folder};
use crate::state::{Entry, State, Swap};

/// The location of a new table that requests none. `root` is `platform.location`.
pub(crate) fn default_location(
    root: &Location,
    state: &State,
    name: &TableName,
    uuid: Uuid,
) -> String {
    let usual = root.join(&names::default_folder(name, uuid));
    // A table can be older than the namespace whose folder it has. New tables then go beside it.
    match state
        .tables()
        .chain(state.views())
        .flat_map(|(_, it)| it.folders())
        .find(|it| it.contains(&usual))
    {
        Some(taken) if *taken != usual => {
            format!("{taken}-{}", usual.path().filename().unwrap_or_default())
        }
        _ => usual.to_string(),
    }
}

/// Checks that a table gains no folder in which a namespace's further tables belong.
pub(crate) fn check_leaves_room(root: &Location, state: &State, swap: &Swap) -> Result<()> {
    let is_new = |folder: &&Location| swap.expected.as_ref().is_none_or(|it| !it.owns(folder));
    for folder in swap.next.folders().filter(is_new) {
        for (name, properties) in state.namespaces() {
            let usual = root.join(&namespace_folder(name));
            let chosen = properties.get("location").filter(|_| *name == swap.name.namespace);
            let chosen = chosen.and_then(|it| Location::parse(it).ok());
            if folder.contains(&usual) || chosen.is_some_and(|it| folder.contains(&it)) {
                return Err(bad_request(format!(
                    "{folder} is needed for all tables of the namespace {name}; append the table's \
                     name to it, or request no location"
                )));
            }
        }
    }
    Ok(())
}

/// Whether a key reaches a table of `namespace` only because it has files in another namespace's folder.
pub(crate) fn is_exposed(
    key: &NodeKey,
    root: &Location,
    namespace: &Namespace,
    table: &Entry,
) -> bool {
    let all = root.join("tables");
    let mut parents = table.folders().map(Location::parent).filter(|it| all.contains(it));
    !covers(key, &root.join(&namespace_folder(namespace)), Mode::ReadOnly)
        && parents.any(|parent| covers(key, &parent, Mode::ReadOnly))
}

/// Checks that all keys would have the rights on a table that its new name suggests.
pub(crate) fn check_rights_follow(
    keys: &[NodeKey],
    root: &Location,
    table: &Entry,
    from: &TableName,
    to: &TableName,
) -> Result<()> {
    let Some(problem) = rename_problem(keys, root, table, from, to) else { return Ok(()) };
    Err(bad_request(format!(
        "a rename moves none of the table's files, so {problem}; copy it with CREATE TABLE {to} AS \
         SELECT * FROM {from}, and purge the original"
    )))
}

/// Describes a key that would not have those rights on a renamed table or view.
pub(crate) fn rename_problem(
    keys: &[NodeKey],
    root: &Location,
    table: &Entry,
    from: &TableName,
    to: &TableName,
) -> Option<String> {
    for key in keys {
        let problem = |namespace: &Namespace| {
            if is_exposed(key, root, namespace, table) {
                return Some("would still reach it");
            }
            let is_left_out = covers(key, &root.join(&namespace_folder(namespace)), Mode::ReadOnly)
                && !covers(key, &table.location, Mode::ReadOnly);
            is_left_out.then_some("would not reach it")
        };
        if let (None, Some(problem)) = (problem(&from.namespace), problem(&to.namespace)) {
            return Some(format!("the access key {} {problem}", key.access_key));
        }
    }
    None
}
