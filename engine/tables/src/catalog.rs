//! Watches Iceberg catalogs, and reports their tables and commits as [`CatalogEvent`]s.
//! `nilas-iceberg` defines the protocol, and `nilas-catalog-client` sends the requests.
//!
//! A catalog that is down, slow or faulty only delays updates: the S3 serving path never waits for
//! a watcher.
//!
//! Start with `catalog/watcher`, the main loop. `catalog/schedule` decides when each request is
//! sent, `catalog/quick` adds polls for tables in use, and `catalog/status` holds what the admin
//! pages show.

mod commit;
mod discovery;
pub(crate) mod event;
mod hint;
mod latest;
mod peers;
mod probe;
mod proxy;
mod quick;
mod registry;
mod schedule;
mod status;
#[cfg(test)]
mod stub;
#[cfg(test)]
mod tests;
mod unmatched;
mod watcher;

pub use event::CatalogEvent;
pub use hint::HintEnd;
use nilas_catalog_client::{client, transport, trouble};
pub use probe::probe;
pub use proxy::{
    CommitBarrier, CommitFiles, FileBarrier, ProxyContext, ProxyOutcome, ProxyServer, ProxyStats,
};
pub(crate) use quick::TableUse;
pub use registry::Catalogs;
pub use status::{CatalogCount, CatalogSnapshot, TableStatus};
pub use unmatched::{find_unmatched, log_unmatched};
