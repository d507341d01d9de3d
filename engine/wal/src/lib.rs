//! Receives the write-ahead log of Postgres servers, and archives it. See docs/WAL.md.
//! [`name`], [`history`], [`protocol`], [`records`], [`archive`] and `backlog` do no I/O. A `stream` joins them to a
//! `session` with Postgres, a durable log and the bucket, on the log's own shard. [`Wal`] is the handle for the rest of the node.

pub mod archive;
mod backlog;
mod connection;
mod connector;
mod handle;
pub mod history;
pub mod mutation;
pub mod name;
mod prefetch;
pub mod protocol;
pub mod records;
mod relief;
mod session;
mod status;
mod stream;

#[cfg(test)]
mod tests;
// The body of the fuzz target names this crate as its users do.
#[cfg(test)]
extern crate self as nilas_wal;

pub use connector::Connector;
pub use handle::{RequestError, Wal};
use nilas_ec::Durability;
pub use prefetch::prefetch;
pub use session::ServerSettings;
pub use status::{Report, State, Status};
pub use stream::STREAM_MEMORY_BYTES;

/// One `[[wal]]` entry.
#[derive(Clone, Debug)]
pub struct StreamSettings {
    /// Its name, which Postgres sees as the `application_name`.
    pub name: String,
    /// Where it connects to.
    pub connector: Connector,
    /// The replication slot: lower-case letters, digits and underscores.
    pub slot: String,
    /// Where it is archived.
    pub location: archive::Location,
    /// The replicas of its log, if the user chose them. Otherwise the log has the cluster's tolerance.
    pub durability: Option<Durability>,
}

/// Why a stream does not advance. Either way it is tried again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// A connection or a request has failed.
    Failed(String),
    /// To continue would mix different WAL.
    Refused(String),
    /// WAL is missing, so the stream continues only after a reset.
    Gap(String),
}

impl Problem {
    pub(crate) fn message(&self) -> &str {
        let (Problem::Failed(text) | Problem::Refused(text) | Problem::Gap(text)) = self;
        text
    }
}

impl From<std::io::Error> for Problem {
    fn from(error: std::io::Error) -> Problem {
        Problem::Failed(format!("the connection to Postgres failed: {error}"))
    }
}

impl From<nilas_durable::NotConfirmed> for Problem {
    fn from(_: nilas_durable::NotConfirmed) -> Problem {
        Problem::Failed("its log cannot be written; see `nilas write-back status`".to_owned())
    }
}

impl From<nilas_durable::ObjectError> for Problem {
    fn from(error: nilas_durable::ObjectError) -> Problem {
        Problem::Failed(error.to_string())
    }
}
