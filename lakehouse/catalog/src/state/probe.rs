//! Confirms that the origin enforces conditional PUTs. Without them, two writers would overwrite each other's commits.

use futures::future::join_all;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};
use uuid::Uuid;

use crate::error::storage_failure;

/// Simultaneous writes also expose a store that checks the condition without a lock.
const RIVALS: usize = 4;

/// Tests the origin with a temporary object in `folder`. The error is a message for the operator.
pub async fn check_conditional_puts(store: &dyn ObjectStore, folder: &Path) -> Result<(), String> {
    let path = folder.clone().join(format!("probe-{}", Uuid::new_v4().simple()));
    let outcome = async {
        let created = race(store, &path, PutMode::Create).await?;
        race(store, &path, PutMode::Update(created)).await.map(drop)
    };
    let outcome = outcome.await;
    // An object that stays behind does no harm.
    let _ = store.delete(&path).await;
    outcome
}

/// Returns the version of the only write that succeeded.
async fn race(
    store: &dyn ObjectStore,
    path: &Path,
    mode: PutMode,
) -> Result<UpdateVersion, String> {
    let write = |_| store.put_opts(path, Uuid::new_v4().to_string().into(), mode.clone().into());
    let mut outcomes = join_all((0..RIVALS).map(write)).await;
    if outcomes.iter().flatten().count() > 1 {
        return Err(String::from(
            "the origin does not enforce If-Match and If-None-Match on PUT, so commits could be \
             lost and are refused; put platform.location into a store that does",
        ));
    }
    let winner = outcomes.iter().position(Result::is_ok).unwrap_or_default();
    let action = format!("test conditional writes with {path}");
    outcomes
        .swap_remove(winner)
        .map(Into::into)
        .map_err(|error| storage_failure(&action, &error).message)
}
