//! Deletes stored code that no kept revision needs, if `platform.maintenance` is on.
//!
//! - An archive is deleted under the registry's lock, after Postgres has caught up with Iceberg. A deploy or rollback
//!   checks under that lock that its archive exists, so no new revision names a deleted one.
//! - A deploy, rollback or check writes its archive again, and a recent archive stays. That covers those that do not
//!   hold the lock, and a revision whose append arrives late.
//! - Code stays for a time after it was replaced. That covers running attempts, and `nilas lake copy`, which copies
//!   the revisions before the code.

use std::collections::BTreeSet;

use deadpool_postgres::GenericClient;
use futures::TryStreamExt;
use jiff::{SignedDuration, Timestamp};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

use super::{code, journal};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::{Context, runner};

/// For each name, also if it is undeployed.
pub(super) const KEPT_VERSIONS: i64 = 10;
pub(super) const KEPT_DAYS: i32 = 30;
const DELETED_AT_ONCE_MAX: usize = 1000;

const KEPT: &str = "
    WITH uses AS (
        SELECT name, document->>'code' AS code, sequence,
            lead((document->>'created_at')::timestamptz) OVER (PARTITION BY name ORDER BY sequence) AS replaced_at
        FROM revisions),
    versions AS (
        SELECT code, max(replaced_at) AS replaced_at, rank() OVER (PARTITION BY name ORDER BY max(sequence) DESC)
        FROM uses GROUP BY name, code)
    SELECT code FROM versions WHERE rank <= $1 OR replaced_at > now() - make_interval(days => $2)";

pub(crate) async fn remove_unused_code(context: &Context) {
    if context.platform.settings.maintenance
        && let Err(error) = remove_all(context).await
    {
        tracing::warn!("cannot delete unused code; trying again in a day: {error}");
    }
}

async fn remove_all(context: &Context) -> Result<()> {
    let (platform, storage) = (&context.platform, &context.platform.storage);
    let kept = kept(&context.database.client().await?).await?;
    // If the registry has been lost, the archives may be all that is left of the deployments.
    if kept.is_empty() {
        return Ok(());
    }
    let cutoff = Timestamp::now() - SignedDuration::from_hours(24 * i64::from(KEPT_DAYS));
    let listing = storage.store().list(Some(&storage.path(code::FOLDER)));
    let mut unused: Vec<ObjectMeta> = listing.try_collect().await.map_err(unavailable)?;
    unused.retain(|object| is_unused(context, object, &kept, cutoff));
    unused.truncate(DELETED_AT_ONCE_MAX);
    for object in unused {
        remove(context, &object.location, cutoff).await?;
    }
    runner::remove_unused_bundles(platform, &kept, cutoff).await.map_err(unavailable)
}

async fn remove(context: &Context, path: &Path, cutoff: Timestamp) -> Result<()> {
    let store = context.platform.storage.uncached();
    let mut client = context.database.client().await?;
    let transaction = journal::lock(context, &mut client).await?;
    let kept = kept(&transaction).await?;
    let object = store.get(path).await.map_err(unavailable)?;
    if !is_unused(context, &object.meta, &kept, cutoff) {
        return Ok(transaction.commit().await?);
    }
    let archive = object.bytes().await.map_err(unavailable)?;
    let deleted = context.platform.storage.store().delete(path).await;
    if let Err(error) = transaction.commit().await {
        // The lock may have ended before the deletion, and a rollback may have chosen this archive since.
        context.platform.storage.store().put(path, archive.into()).await.map_err(unavailable)?;
        return Err(error.into());
    }
    deleted.map_err(unavailable)
}

async fn kept(client: &impl GenericClient) -> Result<BTreeSet<String>> {
    let rows = client.query(KEPT, &[&KEPT_VERSIONS, &KEPT_DAYS]).await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// False for any object that is not named like an archive.
fn is_unused(
    context: &Context,
    object: &ObjectMeta,
    kept: &BTreeSet<String>,
    cutoff: Timestamp,
) -> bool {
    let digest = object.location.filename().unwrap_or_default().trim_end_matches(".tar");
    hex::decode(digest).is_ok_and(|bytes| bytes.len() == 32)
        && code::object(&context.platform, digest) == object.location
        && !kept.contains(digest)
        && object.last_modified.timestamp() < cutoff.as_second()
}

fn unavailable(error: object_store::Error) -> ApiError {
    ErrorKind::Unavailable.error(error.to_string())
}
