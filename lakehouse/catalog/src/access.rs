//! What a key may do. It sees the tables whose location it covers, and commits to them with the mode `read_write`.
//! Creating, dropping, renaming and moving need the mode `admin`.

use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::{Namespace, TableName};
use nilas_service::access::{Mode, SYSTEM_NAMESPACE};

use crate::error::{Kind, Result, bad_request};
use crate::location::Location;
use crate::names::namespace_folder;
use crate::state::{Entry, State};

/// The folder of the catalog's state, and of the node's own objects in any bucket.
const RESERVED_FOLDER: &str = "_nilas";

pub(crate) fn covers(key: &NodeKey, folder: &Location, mode: Mode) -> bool {
    key.allows(folder.bucket(), &folder.prefix(), mode)
}

pub(crate) fn check_admin(key: &NodeKey) -> Result<()> {
    if key.mode() < Mode::Admin {
        return Err(Kind::Forbidden.error(
            "creating, dropping, renaming and moving need an access key with the mode admin",
        ));
    }
    Ok(())
}

/// Checks that a key may give a table this name. The platform runs what the tables of its own namespace say.
pub(crate) fn check_new_name(key: &NodeKey, root: &Location, name: &TableName) -> Result<()> {
    check_admin(key)?;
    if is_system(name) && !covers(key, &root.join(&namespace_folder(&name.namespace)), Mode::Admin)
    {
        return Err(Kind::Forbidden.error(format!(
            "{SYSTEM_NAMESPACE} belongs to the platform; choose another namespace"
        )));
    }
    Ok(())
}

fn is_system(name: &TableName) -> bool {
    name.namespace.0 == [SYSTEM_NAMESPACE]
}

/// The error does not reveal the location.
pub(crate) fn check_table(
    key: &NodeKey,
    name: &TableName,
    table: &Entry,
    mode: Mode,
) -> Result<()> {
    if covers(key, &table.location, mode) {
        return Ok(());
    }
    Err(Kind::Forbidden.error(if covers(key, &table.location, Mode::ReadOnly) {
        format!("changing the table {name} needs credentials with the mode read_write")
    } else if is_system(name) {
        format!(
            "{name} is a system table; use an access key with the mode admin and without buckets \
             or prefixes"
        )
    } else {
        format!("the buckets and prefixes of these credentials do not cover the table {name}")
    }))
}

/// A key that can create tables sees every namespace. Other restricted keys see those that lead to their tables and views.
pub(crate) fn sees_namespace(key: &NodeKey, state: &State, namespace: &Namespace) -> bool {
    key.is_unrestricted()
        || key.mode() == Mode::Admin
        || state
            .tables_under(namespace)
            .chain(state.views_under(namespace))
            .any(|(_, it)| covers(key, &it.location, Mode::ReadOnly))
}

/// Checks that a key may give a table this folder. `root` is `platform.location`.
pub(crate) fn check_new_folder(key: &NodeKey, root: &Location, folder: &Location) -> Result<()> {
    check_admin(key)?;
    if !covers(key, folder, Mode::Admin) {
        return Err(Kind::Forbidden.error(format!(
            "the buckets and prefixes of this access key do not cover {folder}; request a location \
             that they cover"
        )));
    }
    let prefix = folder.prefix();
    if prefix.is_empty()
        || prefix.split('/').any(|segment| segment == RESERVED_FOLDER)
        || folder.contains(&root.join("tables"))
    {
        return Err(bad_request(format!(
            "{folder} is reserved: a table cannot take a whole bucket, {RESERVED_FOLDER}/, or the \
             folder of all tables; choose a folder of its own"
        )));
    }
    Ok(())
}
