//! An admitted query: its caller, its memory, the tables that it loads, and the wrappers that end its work when it
//! is cancelled, times out or exceeds a memory limit.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use datafusion::execution::memory_pool::MemoryPool;
use datafusion::execution::{SendableRecordBatchStream, SessionState};
use datafusion::physical_plan::stream::{RecordBatchReceiverStream, RecordBatchStreamAdapter};
use futures::{FutureExt, TryStreamExt};
use nilas_config::{QueryRole, size_text};

use super::admission::Ticket;
use super::{Progress, QueryOptions, Service};
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Access, Freshness, Table, TableName};
use crate::text::uuids;

/// Batches that execution may be ahead of the client.
const BATCHES_AHEAD_MAX: usize = 1;
/// How DataFusion's error for a full spill directory names its own setting.
const SPILL_LIMIT_MARK: &str = "datafusion.runtime.max_temp_directory_size";

/// A running query.
pub(crate) struct Query {
    /// The ID by which its caller can cancel it.
    pub id: String,
    /// Who runs it.
    pub caller: Arc<Caller>,
    /// What the request chose.
    pub options: QueryOptions,
    /// The process.
    pub service: Arc<Service>,
    /// Its memory.
    pub pool: Arc<dyn MemoryPool>,
    /// Which columns of its result are UUIDs.
    pub uuids: uuids::Sources,
    /// Set once the statement is known to write.
    is_write: AtomicBool,
    /// Set once the statement is known to change nothing.
    only_reads: AtomicBool,
    /// The tables that it has loaded.
    pub(super) tables: Mutex<Vec<TableName>>,
    ticket: Ticket,
}

impl Query {
    pub(super) fn new(
        service: Arc<Service>,
        caller: Arc<Caller>,
        options: QueryOptions,
        ticket: Ticket,
    ) -> Self {
        let (id, pool) = (ticket.entry.id.clone(), service.sessions.new_pool());
        Self {
            id,
            caller,
            options,
            service,
            pool,
            uuids: uuids::Sources::default(),
            is_write: AtomicBool::new(false),
            only_reads: AtomicBool::new(false),
            tables: Mutex::default(),
            ticket,
        }
    }

    /// A new session on this query's memory. Execute a plan with the session that planned it.
    pub(crate) fn session(&self) -> SessionState {
        self.service.sessions.new_session(&self.pool, &self.ticket.entry.control)
    }

    /// Refuses what `query.role` excludes.
    pub(crate) fn permit(&self, access: Access) -> Result<()> {
        let message = match (self.service.config.role, access) {
            (QueryRole::Query, Access::Write | Access::Admin) => {
                "this process has query.role = \"query\" and refuses writes; send them to one with the role write or all"
            }
            (QueryRole::Write, Access::Read) => {
                "this process has query.role = \"write\" and refuses queries; send them to one with the role query or all"
            }
            _ => return Ok(()),
        };
        Err(ErrorKind::Forbidden.error(message))
    }

    /// Notes whether the statement only reads, and refuses any other in a read-only request.
    pub(crate) fn declare(&self, only_reads: bool) -> Result<()> {
        if self.options.is_read_only && !only_reads {
            return Err(ErrorKind::InvalidInput.error(
                "this statement changes something, and was not run; with read_only or a result in \
                 Parquet, send a statement that only reads",
            ));
        }
        self.only_reads.store(only_reads, Ordering::Relaxed);
        Ok(())
    }

    /// Whether the statement has been declared to change nothing.
    pub(crate) fn only_reads(&self) -> bool {
        self.only_reads.load(Ordering::Relaxed)
    }

    /// Loads a table as this query's caller.
    pub(crate) async fn load(&self, name: &TableName, access: Access) -> Result<Arc<Table>> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner).push(name.clone());
        let is_write = self.is_write.load(Ordering::Relaxed);
        let freshness = if is_write { Freshness::Revalidate } else { self.options.freshness };
        let table = if is_write && access == Access::Read {
            self.service.lakehouse.load_source(&self.caller, name).await?
        } else {
            self.service.lakehouse.load(&self.caller, name, access, freshness).await?
        };
        self.uuids.add_table(table.metadata.clone());
        Ok(table)
    }

    /// Makes every later load ask the catalog. A write that copied a cached snapshot would miss rows for good.
    pub(crate) fn read_current_snapshots(&self) {
        self.is_write.store(true, Ordering::Relaxed);
    }

    /// Fails if the query is cancelled or has timed out. Long computations call it, since they never yield.
    pub(crate) fn check(&self) -> Result<()> {
        self.ticket.entry.control.check()
    }

    /// Runs `work` until it ends, the query is cancelled, or it exceeds `query.timeout` or a memory limit.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let control = &self.ticket.entry.control;
        // After a panic `work` is dropped, and nothing else has seen its state.
        let work = AssertUnwindSafe(control.account.clone().scope(work));
        let outcome = tokio::select! {
            biased;
            reason = control.stopped() => return Err(reason),
            outcome = work.catch_unwind() => outcome,
        };
        let outcome = outcome.unwrap_or_else(|panic| {
            Err(QueryError::behind_panic(&*panic).unwrap_or_else(QueryError::panicked))
        });
        outcome.inspect_err(|error| self.forget_stale_tables(error)).map_err(|it| self.reworded(it))
    }

    /// [`Query::run`] for a stream. A task of its own polls `rows`, so that a stopped query frees its
    /// memory and spill files even while the client does not read.
    pub(crate) fn guard(
        self: &Arc<Self>,
        mut rows: SendableRecordBatchStream,
    ) -> SendableRecordBatchStream {
        let schema = rows.schema();
        let mut channel =
            RecordBatchReceiverStream::builder(Arc::clone(&schema), BATCHES_AHEAD_MAX);
        let (sender, query) = (channel.tx(), Arc::clone(self));
        let forward = async move {
            while let Some(batch) = rows.try_next().await? {
                if sender.send(Ok(batch)).await.is_err() {
                    break;
                }
                // A source that is always ready must not keep the thread.
                tokio::task::consume_budget().await;
            }
            Ok::<(), QueryError>(())
        };
        channel.spawn(async move { Ok(query.run(forward).await?) });
        let state = (Arc::clone(self), channel.build());
        let batches = futures::stream::try_unfold(state, |(query, mut received)| async move {
            let batch = query.run(async { Ok(received.try_next().await?) }).await?;
            Ok(batch.map(|batch| (batch, (query, received))))
        });
        Box::pin(RecordBatchStreamAdapter::new(schema, batches))
    }

    /// The counters that the list of queries and the result's statistics show.
    pub(crate) fn progress(&self) -> &Arc<Progress> {
        &self.ticket.entry.progress
    }

    /// The time since the request arrived.
    pub(crate) fn elapsed(&self) -> Duration {
        self.service.clock.now().since(self.ticket.entry.arrival)
    }

    fn reworded(&self, error: QueryError) -> QueryError {
        if !error.message.contains(SPILL_LIMIT_MARK) {
            return error;
        }
        too_large(&format!(
            "the query does not fit into query.query_memory_bytes, and the running queries need more \
             disk space than query.spill_bytes ({})",
            size_text(self.service.config.spill_bytes)
        ))
    }
}

/// The error for a query that exceeds what one machine is configured to do.
pub(super) fn too_large(problem: &str) -> QueryError {
    ErrorKind::LimitExceeded.error(format!(
        "{problem}; raise the setting, or run the query on Trino or Spark (see `nilas connect`)"
    ))
}
