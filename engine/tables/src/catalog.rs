//! Iceberg catalogs, watched: which tables there are and what each is now, told as [`CatalogEvent`]s. What the
//! protocol says is `nilas-iceberg`'s, and `nilas-catalog-client` sends the requests.
//! A catalog that is down, slow or wrong costs freshness: nothing that serves waits for anything here.
//! `catalog/watcher` is the story, `catalog/schedule` says what is asked when, `catalog/status` what is shown.

mod commit;
mod discovery;
mod event;
mod hint;
mod latest;
mod peers;
mod probe;
mod proxy;
mod registry;
mod schedule;
mod status;
#[cfg(test)]
mod stub;
#[cfg(test)]
mod tests;
mod unmatched;
mod watcher;

pub use event::{CatalogEvent, TableSeen};
pub use hint::HintEnd;
pub use latest::TableFacts;
use nilas_catalog_client::{client, transport, trouble};
pub use probe::probe;
pub use proxy::{
    CommitBarrier, CommitFiles, FileBarrier, ProxyContext, ProxyOutcome, ProxyServer, ProxyStats,
};
pub use registry::{Catalogs, EVENTS_WAITING_MAX};
pub use status::{CatalogCount, CatalogSnapshot, TableStatus};
pub use unmatched::{find_unmatched, log_unmatched};
