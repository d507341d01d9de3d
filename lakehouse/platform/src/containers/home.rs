//! The directory of a stateful container, which has its lock, its volume and its snapshot.
//!
//! The lock keeps a second instance off this machine, but not off another. So the directory has a random ID, and a claim
//! in the bucket names the one directory in which the container may run. A leader whose directory is another, or is
//! lost, refuses to start the container. An undeploy releases the claim.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nilas_launcher::{create_private, unless_missing};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::fleet::settings;
use crate::shared::Context;
use crate::shared::document::Format;
use crate::shared::error::ErrorKind;
use crate::shared::record::OnIdle;
use crate::shared::registry::Revision;

const ID_FILE: &str = "id";

/// The object `_nilas/containers/NAME.json`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Claim {
    /// The content of the directory's [`ID_FILE`].
    directory_id: String,
    /// The newest revision that was started there.
    revision: i64,
    /// Where that was, for messages.
    location: String,
}

impl Format for Claim {
    const VERSION: u32 = 1;
}

pub(super) struct Home {
    pub path: PathBuf,
}

/// Ties a snapshot to the revisions that may restore it, and to the replica's ID.
pub(super) fn snapshot_label(revision: &Revision, id: &str) -> String {
    format!("{}/{id}", revision.instance_key())
}

impl Home {
    pub(crate) fn new(context: &Context, name: &str) -> Home {
        let root = context.platform.settings.path.as_ref().expect("workers need platform.path");
        let path = root.join("containers").join(name);
        Home { path: std::path::absolute(&path).unwrap_or(path) }
    }

    /// The ID of the replica in the snapshot, if there is one that this revision restores.
    pub(crate) fn suspended_id(&self, revision: &Revision) -> Option<String> {
        if settings(revision).on_idle != OnIdle::Suspend {
            return None;
        }
        let label = nilas_launcher::snapshot_label(&self.path)?;
        label.strip_prefix(&snapshot_label(revision, "")).map(str::to_owned)
    }

    /// Removes the snapshot, unless the deployed revision restores it.
    pub(crate) async fn discard_stale_snapshot(&self, deployed: Option<&Revision>) {
        let is_stale = deployed.and_then(|it| self.suspended_id(it)).is_none();
        if is_stale && nilas_launcher::snapshot_label(&self.path).is_some() {
            let path = self.path.clone();
            if let Ok(Err(error)) =
                spawn_blocking(move || nilas_launcher::discard_snapshot(&path)).await
            {
                tracing::warn!("cannot remove the snapshot in {}: {error}", self.path.display());
            }
        }
    }

    /// Fails unless the container belongs to this directory, or to none so far.
    pub(crate) async fn claim(&self, context: &Context, revision: &Revision) -> Result<(), String> {
        let (name, path) = (&revision.name, self.path.display());
        let storage = &context.platform.storage;
        let object = storage.path("_nilas/containers").join(format!("{name}.json"));
        let unusable = |error: io::Error| format!("cannot use {path} (platform.path): {error}");
        let document = context.platform.documents.at::<Claim>(object);
        let stored = document.read().await.map_err(|error| error.message)?;
        let own_id =
            unless_missing(fs::read_to_string(self.path.join(ID_FILE))).map_err(unusable)?;
        if let Some(claim) = &stored {
            let is_own = own_id.as_ref() == Some(&claim.directory_id);
            if is_own && claim.revision >= revision.revision {
                return Ok(());
            }
            if !is_own && !was_undeployed_after(context, name, claim.revision).await {
                return Err(format!(
                    "its directory is lost or on another machine, and was last {}; move it to \
                     {path} on this machine, or run `nilas undeploy {name}` and deploy again to \
                     start without it",
                    claim.location
                ));
            }
        }
        let directory_id = match own_id {
            Some(id) => id,
            None => {
                let path = self.path.clone();
                let created = spawn_blocking(move || create_id(&path)).await;
                created.unwrap_or_else(|error| Err(error.into())).map_err(unusable)?
            }
        };
        let location = format!("{path} at {}", context.platform.advertised_url());
        let claim = Claim { directory_id, revision: revision.revision, location };
        let written = document.update(|current| {
            if current != stored {
                return Err(
                    ErrorKind::Conflict.error("another process has just claimed it; try again")
                );
            }
            Ok(claim.clone())
        });
        written.await.map(drop).map_err(|error| error.message)
    }
}

/// While Postgres is down, the claim stands.
async fn was_undeployed_after(context: &Context, name: &str, revision: i64) -> bool {
    let sql = "SELECT FROM revisions
        WHERE name = $1 AND revision > $2 AND document->>'state' = 'undeployed' LIMIT 1";
    let Ok(client) = context.database.client().await else { return false };
    matches!(client.query_opt(sql, &[&name, &revision]).await, Ok(Some(_)))
}

/// The ID is durable before a claim names it.
fn create_id(directory: &Path) -> io::Result<String> {
    let id = uuid::Uuid::new_v4().to_string();
    create_private(directory)?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(id.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist_noclobber(directory.join(ID_FILE))?;
    // The directory itself, `containers` and `platform.path`.
    for changed in directory.ancestors().take(3) {
        File::open(changed)?.sync_all()?;
    }
    Ok(id)
}
