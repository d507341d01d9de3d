//! Builds the indexes that commits and searches have scheduled. Each build is a query of the caller who caused it,
//! so it has that caller's access and limits, and can be listed and cancelled.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::build::{Job, current};
use super::definition::defined_fields;
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::TableName;
use crate::service::{Query, QueryOptions, Service};
use crate::write;

/// Runs until the process ends.
pub(crate) async fn build_in_background(service: Arc<Service>) {
    loop {
        let (name, caller) = service.searches.next_build().await;
        match Box::pin(run(&service, &name, Arc::clone(&caller))).await {
            Ok(()) => {}
            Err(error) if error.kind == ErrorKind::QueueFull => {
                service.searches.request_build(&caller, &name);
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            // The table, its index or the snapshot is gone, so nothing is left to build.
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Conflict) => {
                tracing::debug!("the index build of {name} was abandoned: {error}");
            }
            Err(error) => {
                tracing::warn!(
                    "the index build of {name} failed, so its searches are slower: {error}"
                );
                service.searches.build_failed(name);
                service.searches.counters.failed_builds.fetch_add(1, Relaxed);
            }
        }
    }
}

async fn run(service: &Arc<Service>, name: &TableName, caller: Arc<Caller>) -> Result<()> {
    // The key may have been changed or revoked while the build waited.
    let caller = service.keys.revalidate(&caller).map(Arc::new).ok_or_else(|| {
        ErrorKind::Forbidden
            .error("the access key that scheduled it no longer exists, or has expired")
    })?;
    let description = format!("background index build of {name}");
    let query = service.begin(caller, description, QueryOptions::default()).await?;
    query.run(update_indexes(&query, name)).await
}

async fn update_indexes(query: &Arc<Query>, name: &TableName) -> Result<()> {
    let table = write::load(query, name).await?;
    if table.claim.is_registered {
        return Ok(());
    }
    for field_id in defined_fields(&table) {
        let turn = Arc::clone(&query.service.searches.build_turn).lock_owned().await;
        let source = current(query, write::reload(query, &table).await?).await?;
        if source.rows() >= query.service.search.index_rows_min
            && let Some(job) = Job::new(&source, field_id)?
        {
            job.run(turn).await?;
        }
    }
    Ok(())
}
