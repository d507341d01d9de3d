//! The signal that stops a query. The listener shares it with the query that a request begins, so that it can end
//! the response even while the query's thread is busy or its client does not read.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use crate::error::{QueryError, Result};
use crate::memory::Account;

tokio::task_local! {
    static OF_REQUEST: Arc<Control>;
}

/// Stops the query of one request.
#[derive(Debug, Default)]
pub(crate) struct Control {
    /// The ID of the query, once it has begun.
    pub query_id: OnceLock<String>,
    /// The memory that the request has allocated.
    pub account: Account,
    reason: OnceLock<QueryError>,
    stopped: CancellationToken,
}

impl Control {
    /// Makes this the control of the queries that `request` begins, and charges it for what `request` allocates.
    pub(crate) async fn scope<T>(self: Arc<Self>, request: impl Future<Output = T>) -> T {
        self.account.clone().scope(OF_REQUEST.scope(self, request)).await
    }

    /// The control of the current request, or a new one outside of a request.
    pub(super) fn current() -> Arc<Self> {
        OF_REQUEST.try_with(Arc::clone).unwrap_or_default()
    }

    /// Stops the query. The first reason stays.
    pub(crate) fn stop(&self, reason: QueryError) {
        self.reason.get_or_init(|| reason);
        self.stopped.cancel();
    }

    /// Fails if the query is stopped or has exceeded a memory limit.
    pub(super) fn check(&self) -> Result<()> {
        self.reason.get().cloned().map_or_else(|| self.account.check(), Err)
    }

    /// Waits until the query is stopped, and returns why.
    pub(crate) async fn stopped(&self) -> QueryError {
        self.stopped.cancelled().await;
        self.reason.get().expect("the reason is set first").clone()
    }
}
