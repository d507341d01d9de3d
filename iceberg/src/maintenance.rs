//! The properties that decide what maintenance does to a table, and which of its files are deleted.
//! The catalog, the platform, the query process and `nilas lake` must agree on them.

use serde::{Deserialize, Serialize};

/// Users may set table properties with this prefix, unlike the other `nilas.` properties.
pub const SETTING_PREFIX: &str = "nilas.maintenance.";
/// The table property that turns automatic maintenance off. See [`is_on`].
pub const ENABLED: &str = "nilas.maintenance.enabled";
/// Iceberg's table property that forbids expiry and deletion. See [`is_on`].
pub const GC_ENABLED: &str = "gc.enabled";
/// Iceberg's table property that says whether metadata files are deleted when they leave the log.
pub const DELETE_AFTER_COMMIT: &str = "write.metadata.delete-after-commit.enabled";

/// Followed by `TIME_MS-BYTES-RANDOM`. The value is the location of a list of files that wait for their deletion. The
/// built-in catalog refuses commits that name a file on such a list.
pub const DELETION_LIST_PREFIX: &str = "nilas.deletion-list.";
/// The prefix of properties whose value is JSON, in which `file` names a file with the idempotency
/// keys of expired snapshots.
pub const EXPIRED_KEYS_PREFIX: &str = "nilas.expired-keys.";
/// The folder for deletion lists and expired keys, within a table's location. Spark's
/// `remove_orphan_files` skips folders that begin with `_`.
pub const FOLDER: &str = "metadata/_maintenance/";

/// Followed by the name of a tag or branch. The value is when it was set to an older snapshot, in milliseconds since 1970.
pub const REFERENCED_PREFIX: &str = "nilas.referenced-ms.";
/// Followed by a snapshot's ID. The value is when a tag or branch last left it, if the metadata does not show that.
pub const RETIRED_PREFIX: &str = "nilas.retired-ms.";

/// A parameter of requests to the built-in catalog: the key that its journal records in addition to
/// the sender's.
pub const CALLER_PARAMETER: &str = "nilas-caller";
/// In the `config` of a view from a catalog that understands [`CALLER_PARAMETER`].
pub const JOURNAL_CONFIG: &str = "nilas.journal";

/// In the summary of a `replace` snapshot that automatic maintenance has written.
pub const SNAPSHOT_MARK: &str = "nilas.maintenance";

/// In the `config` of a load from the built-in catalog, if the table gets no automatic commit until it is adopted.
pub const REGISTERED_CONFIG: &str = "nilas.registered";
/// In the same `config`: a JSON object with the [`PriorContent`] of each of the table's folders.
pub const FOLDERS_CONFIG: &str = "nilas.folders";

/// What a folder held when it was assigned to a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PriorContent {
    /// Nothing, so the table owns the folder.
    Empty,
    /// Files that were written up to this time, in milliseconds since 1970. They are never deleted. 0 if it is unknown.
    FilesUntilMs(i64),
}

impl PriorContent {
    /// Nothing is known about the folder.
    pub const UNKNOWN: Self = Self::FilesUntilMs(0);

    /// Whether a file with this time of modification was in the folder before the table.
    pub fn had_file(self, modified_ms: i64) -> bool {
        matches!(self, Self::FilesUntilMs(until_ms @ 1..) if modified_ms <= until_ms)
    }
}

/// Whether a value of [`ENABLED`] or [`GC_ENABLED`] means on. Engines can set any value, and a
/// misspelt one was probably meant to turn the work off.
pub fn is_on(value: Option<impl AsRef<str>>) -> bool {
    value.is_none_or(|it| it.as_ref().eq_ignore_ascii_case("true"))
}
