//! What all requests share: the catalogs, the credentials, the memory and spill budgets, and the list of queries.
//! [`Service::begin`] admits a [`Query`], which holds its share of them until it is dropped.

mod admission;
mod budget;
mod checkpoints;
mod control;
mod dependencies;
mod growth;
mod interrupt;
mod join_keys;
mod memory;
mod options;
mod query;
mod search;
mod session;
mod spill;
mod stale;
mod totals;
mod variants;
mod vector_files;

use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use nilas_base::Clock;
use nilas_config::{Config, QueryConfig, SearchConfig};
use tokio::runtime::Handle;

use self::admission::Admission;
pub(crate) use self::admission::Progress;
pub(crate) use self::control::Control;
pub(crate) use self::dependencies::{
    true_schema, without_dependencies, without_false_dependencies,
};
pub(crate) use self::growth::check_growth;
pub(crate) use self::join_keys::add_null_safe_keys;
pub(crate) use self::options::QueryOptions;
pub(crate) use self::query::Query;
pub(crate) use self::search::INDEX_PROPERTY_PREFIX;
use self::search::Searches;
use self::session::Sessions;
pub(crate) use self::spill::limit_batches;
pub(crate) use self::vector_files::VectorFiles;
use crate::caller::{Caller, Keys};
use crate::error::Result;
use crate::lakehouse::Lakehouse;

/// How often the system's memory limits are read while queries run.
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the process.
pub(crate) struct Service {
    /// The catalogs and their tables.
    pub lakehouse: Arc<Lakehouse>,
    /// `[query]`.
    pub config: QueryConfig,
    /// `[search]`.
    pub search: SearchConfig,
    /// Index builds, loads into the search cache, and their counters.
    pub searches: Searches,
    /// The node's credentials.
    pub keys: Arc<Keys>,
    /// The time.
    pub clock: Clock,
    /// The running and waiting queries.
    pub admission: Admission,
    /// DataFusion's settings, and the memory and spill space of all queries.
    pub sessions: Sessions,
    /// Runs the time limits. No query executes on it, so they fire on time.
    timers: Handle,
}

impl Service {
    /// Fails if a catalog's settings or `query.spill_path` cannot be used.
    pub(crate) fn new(config: &Config, timers: Handle) -> Result<Self> {
        let keys = Arc::new(Keys::new(config));
        Ok(Self {
            lakehouse: Arc::new(Lakehouse::new(config, Arc::clone(&keys))?),
            config: config.query.clone(),
            search: config.search.clone(),
            searches: Searches::new(&config.search, Clock::system()),
            keys,
            clock: Clock::system(),
            admission: Admission::new(&config.query),
            sessions: Sessions::new(&config.query)?,
            timers,
        })
    }

    /// Identifies the sender of a request by Signature Version 4, Basic or Bearer.
    pub(crate) fn authenticate(&self, request: &Parts) -> Result<Arc<Caller>> {
        Ok(Arc::new(self.keys.authenticate(request, self.clock.wall())?))
    }

    /// Identifies the sender of an `Authorization` header with the scheme Basic or Bearer.
    pub(crate) fn authenticate_header(&self, authorization: &str) -> Result<Arc<Caller>> {
        Ok(Arc::new(self.keys.authenticate_header(authorization)?))
    }

    /// Stops the queries that have exceeded a memory limit, so that their clients need not wait for the step that
    /// they are in. The allocator only marks them. Runs until the process ends.
    pub(crate) async fn watch_memory(self: Arc<Self>) {
        loop {
            tokio::time::sleep(MEMORY_INTERVAL).await;
            let queries = self.admission.all();
            if !queries.is_empty() {
                crate::memory::refresh();
            }
            self.lakehouse.trim_column_cache();
            for query in queries {
                if let Err(reason) = query.control.account.check() {
                    query.control.stop(reason);
                }
            }
        }
    }

    /// Waits until the caller may run another query. It is listed under `description` until it is dropped.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        caller: Arc<Caller>,
        description: String,
        options: QueryOptions,
    ) -> Result<Arc<Query>> {
        if !options.is_verified {
            self.lakehouse.verify(&caller).await?;
        }
        let mut ticket = self.admission.enter(&caller.id, description, self.clock.now())?;
        ticket.wait_for_turn(&self.timers, self.config.timeout).await?;
        Ok(Arc::new(Query::new(Arc::clone(self), caller, options, ticket)))
    }
}
