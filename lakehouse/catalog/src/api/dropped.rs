//! The endpoints under `/v1/nilas/dropped`, for `UNDROP TABLE`, the commands of `nilas catalog`, and `nilas doctor`.
//! A dropped table is named by its ID, since several can have had the same name.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::call::{Call, no_content};
use crate::Catalog;
use crate::dropped::Found;
use crate::error::{Result, storage_failure};
use crate::state::{DropStatus, Dropped};

const LISTINGS_IN_FLIGHT_MAX: usize = 16;
/// For reading the archive, and again for measuring. Together they are within the patience of `nilas doctor`.
const MEASURING_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Choice {
    id: String,
    /// For a purge whose owner has not looked at this table.
    #[serde(default)]
    cautious: bool,
}

/// With `?sizes=false`, it lists no folder. With `?archived=true`, it has views and long-dropped tables too.
pub(super) async fn list(call: Call) -> Result<Response> {
    let has_sizes = call.parameter("sizes").is_none_or(|it| it != "false");
    let all = match call.parameter("archived").as_deref() {
        Some("true") => call.catalog.all_dropped(&call.key).await?,
        _ => in_state(&call).await?,
    };
    let mut items = Vec::new();
    for found in all {
        items.push(describe(Arc::clone(&call.catalog), found, has_sizes));
    }
    let items: Vec<Value> = stream::iter(items).buffered(LISTINGS_IN_FLIGHT_MAX).collect().await;
    Ok(Json(json!({"dropped": items})).into_response())
}

/// The space of this catalog's own dropped tables that only a purge by the owner frees.
pub(super) async fn space(call: Call) -> Result<Response> {
    let (catalog, deadline) = (&call.catalog, || Instant::now() + MEASURING_TIME_MAX);
    let (all, mut is_partial) = match timeout_at(deadline(), catalog.all_dropped(&call.key)).await {
        Ok(all) => (all?, false),
        Err(_) => (in_state(&call).await?, true),
    };
    let mut measurements = Vec::new();
    for Found { record, .. } in all {
        let is_own = !record.is_view && !record.entry.is_registered(&catalog.storage.root);
        if is_own && record.status == DropStatus::Kept {
            measurements.push(measure(Arc::clone(catalog), record));
        }
    }
    let mut sizes = stream::iter(measurements).buffer_unordered(LISTINGS_IN_FLIGHT_MAX);
    let (end, mut tables, mut total_bytes) = (deadline(), 0_u64, 0_u64);
    loop {
        match timeout_at(end, sizes.next()).await {
            Ok(Some(Ok((files, bytes)))) => {
                tables += u64::from(files > 0);
                total_bytes += bytes;
            }
            Ok(Some(Err(_))) => is_partial = true,
            Ok(None) => break,
            Err(_) => {
                is_partial = true;
                break;
            }
        }
    }
    let body = json!({"tables": tables, "bytes": total_bytes, "partial": is_partial});
    Ok(Json(body).into_response())
}

pub(super) async fn restore(call: Call) -> Result<Response> {
    let Choice { id, .. } = call.json()?;
    call.catalog.undrop(&call.key, &call.actor(), id).await?;
    Ok(no_content())
}

pub(super) async fn purge(call: Call) -> Result<Response> {
    let Choice { id, cautious } = call.json()?;
    let files = call.catalog.purge_now(&call.key, &call.actor(), id, cautious).await?;
    Ok(Json(json!({"deleted-files": files})).into_response())
}

async fn in_state(call: &Call) -> Result<Vec<Found>> {
    let records = call.catalog.dropped(&call.key).await?.into_iter();
    Ok(records.map(|record| Found { record, is_archived: false }).collect())
}

/// A folder that cannot be listed must not hide the others.
async fn describe(catalog: Arc<Catalog>, found: Found, has_sizes: bool) -> Value {
    let Found { record, is_archived } = found;
    let mut item = json!({
        "id": record.id,
        "type": if record.is_view { "view" } else { "table" },
        "namespace": record.namespace,
        "name": record.name,
        "location": record.entry.location,
        "metadata-location": record.entry.metadata,
        "dropped-at-ms": record.dropped_at_ms,
        "dropped-by": record.dropped_by.as_ref().map(|it| &it.key),
        "status": record.status,
        "archived": is_archived,
    });
    if has_sizes {
        match measure(catalog, record).await {
            Ok((files, bytes)) => (item["files"], item["bytes"]) = (files.into(), bytes.into()),
            Err(error) => item["error"] = error.message.into(),
        }
    }
    item
}

/// The number of files in a record's location, and their bytes.
async fn measure(catalog: Arc<Catalog>, record: Arc<Dropped>) -> Result<(u64, u64)> {
    let folder = &record.entry.location;
    let listing = catalog.storage.client(folder).list(Some(folder.path()));
    let sum = listing.try_fold((0_u64, 0_u64), |(files, bytes), file| {
        std::future::ready(Ok((files + 1, bytes + file.size)))
    });
    sum.await.map_err(|error| storage_failure(&format!("list {folder}"), &error))
}
