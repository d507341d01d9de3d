//! Names of namespaces and tables. They are data: any printable text will do, and only a harmless part of it
//! appears in a table's location.

use nilas_iceberg::catalog::{Namespace, TableName};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::error::{Result, bad_request};

/// Joins the levels of a namespace in a URL.
pub(crate) const SEPARATOR: &str = "\u{1f}";
/// For a table's name, and for all levels of a namespace together.
const NAME_BYTES_MAX: usize = 255;
const LEVELS_MAX: usize = 16;
const FOLDER_NAME_CHARACTERS_MAX: usize = 60;

/// A table's name in a request or a response.
#[derive(Serialize, Deserialize)]
pub(crate) struct Identifier {
    namespace: Vec<String>,
    name: String,
}

impl From<Identifier> for TableName {
    fn from(identifier: Identifier) -> Self {
        Self { namespace: Namespace(identifier.namespace), name: identifier.name }
    }
}

impl From<&TableName> for Identifier {
    fn from(table: &TableName) -> Self {
        Self { namespace: table.namespace.0.clone(), name: table.name.clone() }
    }
}

pub(crate) fn check_namespace(namespace: &Namespace) -> Result<()> {
    if !(1..=LEVELS_MAX).contains(&namespace.0.len()) {
        return Err(bad_request(format!("a namespace must have 1 to {LEVELS_MAX} levels")));
    }
    namespace.0.iter().try_for_each(|level| check_name(level))?;
    check_name(&namespace.to_string())
}

pub(crate) fn check_name(name: &str) -> Result<()> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Err(bad_request(format!("a name must have 1 to {NAME_BYTES_MAX} bytes")));
    }
    if name.contains(char::is_control) {
        return Err(bad_request(format!("the name {name:?} has a control character; remove it")));
    }
    // HTTP clients resolve these in a URL, so a request for the table would address its namespace.
    if name == "." || name == ".." {
        return Err(bad_request(format!("{name:?} cannot be part of a URL; choose another name")));
    }
    Ok(())
}

/// The folder of a new table within `platform.location`.
pub(crate) fn default_folder(table: &TableName, uuid: Uuid) -> String {
    format!("{}/{}{}", namespace_folder(&table.namespace), plain(&table.name), folder_suffix(uuid))
}

/// A UUID of version 7, so that a table's time of creation survives expiry, copies and registration.
pub(crate) fn table_uuid(now_ms: i64) -> Uuid {
    let [_, _, _, _, _, _, random @ ..] = Uuid::new_v4().into_bytes();
    uuid::Builder::from_unix_timestamp_millis(now_ms.cast_unsigned(), &random).into_uuid()
}

/// How that folder's name ends. This part of a UUID is random.
pub(crate) fn folder_suffix(uuid: Uuid) -> String {
    format!("-{}", hex::encode(&uuid.as_bytes()[10..]))
}

/// Whether a folder's name ends in that way, for any UUID.
pub(crate) fn has_folder_suffix(folder: &str) -> bool {
    folder.rsplit_once('-').is_some_and(|(_, end)| hex::decode(end).is_ok_and(|it| it.len() == 6))
}

/// The folder of a namespace within `platform.location`. No two share one, so a key can be limited to it.
pub(crate) fn namespace_folder(namespace: &Namespace) -> String {
    let mut folder = "tables".to_owned();
    for level in &namespace.0 {
        let name = plain(level);
        folder += &format!("/{name}");
        if name != *level {
            folder += &format!("-{}", hex::encode(&Sha256::digest(level)[..8]));
        }
    }
    folder
}

/// Only letters, digits and underscores.
fn plain(name: &str) -> String {
    let replace = |it: char| if it.is_ascii_alphanumeric() { it } else { '_' };
    let name: String = name.chars().map(replace).take(FOLDER_NAME_CHARACTERS_MAX).collect();
    // Hadoop hides folders that begin with an underscore.
    if name.starts_with(char::is_alphanumeric) { name } else { format!("x{name}") }
}
