//! Public paths that release 0.1.0 offered for items that live in the lower crates.

/// Delivers the index of table files to the shards.
pub mod authority {
    pub use nilas_cache::object::freshness::TableRoots;
    pub use nilas_cache::port::table_index::{
        TableIndexPort as AuthorityPort, TableIndexQueue as AuthorityQueue, *,
    };
}

/// Reads that the node makes through its own cache.
pub mod inner {
    pub use nilas_cache::port::read::{
        ReadError as InnerReadError, ReadPort as InnerReadPort, ReadQueue as InnerReadQueue,
        ReadRequest as InnerRead, ReadResponse as InnerBytes, *,
    };
}

/// The node's counters, and their Prometheus and JSON forms.
pub mod metrics {
    pub use nilas_cache::metrics::*;

    pub use crate::admin::metrics::{
        CONTENT_TYPE, Exposition, NodeFacts, prometheus_text, stats_json, summary_json, tables_text,
    };
}

/// Object store clients.
pub mod origin {
    use std::sync::Arc;

    use nilas_base::Clock;
    use nilas_config::Config;
    pub use nilas_origin::{VendedKey as LentKey, VendedKeys as LentKeys, *};

    /// Calls [`nilas_origin::build_encrypting`] with the origins of a configuration.
    pub fn build(
        config: &Config,
        clock: &Clock,
        vended: &VendedKeys,
    ) -> Result<Arc<dyn Origin>, OriginSetupError> {
        let (default, groups) = (&config.origin.settings, &config.bucket_groups);
        build_encrypting(default, groups, &config.encryption(), clock, vended)
    }
}

/// Removes keys, prefixes and buckets from the cache.
pub mod purge {
    pub use nilas_cache::home::purge::{purge, serve_here};
    pub use nilas_cache::object::purge_log::{Era, Heard, Purge, PurgeLog, PurgeScope, Purged};
    pub use nilas_cache::port::purge::{
        PURGES_WAITING_MAX, PurgeError, PurgePort, PurgeQueue, serve,
    };
}

/// Watched tables, their warming and their heat.
pub mod tables {
    pub use nilas_tables::{
        Locations as Places, RegisteredTable as Shelved, Registry as Shelf,
        VendedKeyUpdater as Lender, *,
    };
}
