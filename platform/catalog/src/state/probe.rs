//! Confirms that the origin enforces conditional PUTs. Without them, two writers would overwrite each other's commits.

use futures::future::join_all;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};
use uuid::Uuid;

use crate::error::{Kind, Result, storage_failure};
use crate::storage::Storage;

/// Simultaneous writes also expose a store that checks the condition without a lock.
const RIVALS: usize = 4;

pub(super) async fn check_conditional_puts(storage: &Storage) -> Result<()> {
    let path = storage.path(&format!("_nilas/probe-{}", Uuid::new_v4().simple()));
    let outcome = async {
        let created = race(storage, &path, PutMode::Create).await?;
        race(storage, &path, PutMode::Update(created)).await.map(drop)
    };
    let outcome = outcome.await;
    // An object that stays behind does no harm.
    let _ = storage.store().delete(&path).await;
    outcome
}

/// Returns the version of the only write that succeeded.
async fn race(storage: &Storage, path: &Path, mode: PutMode) -> Result<UpdateVersion> {
    let write =
        |_| storage.store().put_opts(path, Uuid::new_v4().to_string().into(), mode.clone().into());
    let mut outcomes = join_all((0..RIVALS).map(write)).await;
    if outcomes.iter().flatten().count() > 1 {
        return Err(Kind::Unavailable.error(
            "the origin does not enforce If-Match and If-None-Match on PUT, so commits could be \
             lost and are refused; put platform.location into a store that does",
        ));
    }
    let winner = outcomes.iter().position(Result::is_ok).unwrap_or_default();
    let action = format!("test conditional writes in {}", storage.root);
    outcomes.swap_remove(winner).map(Into::into).map_err(|error| storage_failure(&action, &error))
}
