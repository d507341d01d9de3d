//! The events that catalog watchers emit, in the order in which they were observed. Other modules
//! act on them.

use bytes::Bytes;
use nilas_iceberg::catalog::{StorageCredentials, TableName};

use std::sync::Arc;

/// A change or error that a watcher has observed.
#[derive(Clone, Debug)]
pub enum CatalogEvent {
    /// A table was loaded for the first time, or its metadata has changed.
    TableSeen(Box<TableSeen>),
    /// New credentials for a table whose metadata is the same.
    CredentialsRenewed {
        catalog: Arc<str>,
        table: TableName,
        /// All current vended credentials of the table.
        credentials: StorageCredentials,
    },
    /// A previously loaded table no longer exists.
    TableGone { catalog: Arc<str>, table: TableName },
    /// A request failed. The last known state remains in effect.
    CatalogTrouble {
        catalog: Arc<str>,
        /// The table, if the request was for one.
        table: Option<TableName>,
        /// A human-readable error message.
        cause: String,
    },
}

/// A table as the catalog returned it.
#[derive(Clone, Debug)]
pub struct TableSeen {
    pub catalog: Arc<str>,
    pub table: TableName,
    pub etag: Option<String>,
    /// The location of the metadata file, exactly as the catalog stated it.
    pub metadata_location: Option<String>,
    /// The metadata's JSON, byte for byte.
    pub metadata: Bytes,
    /// The vended credentials for the table's files.
    pub credentials: StorageCredentials,
}
