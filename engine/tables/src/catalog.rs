//! Iceberg catalogs, watched: which tables there are and what each is now, told as [`CatalogEvent`]s. What the
//! protocol says is `nilas-iceberg`'s; here are the configuration, the connections, the proofs and the time.
//! A catalog that is down, slow or wrong costs freshness: nothing that serves waits for anything here.
//! `catalog/watcher` is the story, `catalog/schedule` says what is asked when, `catalog/status` what is shown.

mod client;
mod commit;
mod discovery;
mod event;
mod headers;
mod hint;
mod latest;
mod peers;
mod probe;
mod proof;
mod proxy;
mod registry;
mod schedule;
mod session;
mod settings;
mod sigv4;
mod status;
#[cfg(test)]
mod stub;
#[cfg(test)]
mod tests;
mod transport;
mod trouble;
mod unmatched;
mod watcher;

pub use event::{CatalogEvent, TableSeen};
pub use headers::RequestHeaders;
pub use hint::HintEnd;
pub use latest::TableFacts;
pub use probe::probe;
pub use proxy::{
    CommitBarrier, CommitFiles, FileBarrier, ProxyContext, ProxyOutcome, ProxyServer, ProxyStats,
};
pub use registry::{Catalogs, EVENTS_WAITING_MAX};
pub use session::CatalogSession;
pub use settings::{CatalogSettings, OAuth2Settings, ProofSource, ProxySettings, SigV4Settings};
pub use status::{CatalogCount, CatalogSnapshot, TableStatus};
pub use trouble::Trouble;
pub use unmatched::{find_unmatched, log_unmatched};
