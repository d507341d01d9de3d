//! The lake's identity, which is checked before the catalog or any product runs.
//!
//! Iceberg's paths are absolute, so the tables of a lake that was copied by hand are still those of its original.
//! `_nilas/lake.json` therefore names the location for which the lake was written. In turn, `directory` remembers the
//! lake that `platform.path` belongs to, so that a disk that is not mounted does not pass for a new lake. Several
//! directories may serve one lake's tables, and `owner` decides which of them runs the rest.

mod directory;
mod earlier;
pub(crate) mod owner;

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use nilas_config::PlatformConfig;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::sync::watch;

use self::directory::{Directory, KnownLake, Record};
use self::earlier::Contents;
use crate::shared::document::Format;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::id::random_id;
use crate::shared::platform::Platform;

const OBJECT: &str = "_nilas/lake.json";
/// `nilas up` stops at a message that begins with this.
const REFUSAL: &str = "cannot open the lake";

/// What this process knows about its lake.
pub(crate) struct Lake {
    directory: Option<Directory>,
    opened: OnceLock<Identity>,
    /// Whether this process has become the owner.
    has_claimed: AtomicBool,
    /// Why this process runs no workers, once it has found another owner.
    displaced: watch::Sender<Option<String>>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Identity {
    id: String,
    location: String,
    status: Status,
    /// The members that `nilas lake` writes.
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    Copying,
    Adopting,
    /// Complete and never started, so `nilas lake copy` may still update it.
    Copied,
    Active,
}

impl Format for Identity {
    const VERSION: u32 = 1;
}

impl Lake {
    pub(crate) fn new(settings: &PlatformConfig) -> Lake {
        Lake {
            directory: settings.path.as_deref().map(Directory::new),
            opened: OnceLock::new(),
            has_claimed: AtomicBool::new(false),
            displaced: watch::Sender::new(None),
        }
    }

    /// Must come before anything else writes to `platform.path`.
    pub(crate) fn mark_new_directory(&self) {
        if let Some(directory) = &self.directory {
            directory.mark_if_new();
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.opened.get().is_some()
    }
}

impl Identity {
    /// The lake of which this one is a copy.
    fn source(&self) -> Option<&Value> {
        self.others.get("source").filter(|it| !it.is_null())
    }

    /// `known_id` is that of the lake which this directory last found at `here`.
    fn activate(self, here: &str, known_id: Option<&str>) -> Result<Identity> {
        let source_id = self.source().and_then(|source| source["id"].as_str());
        let problem = match self.status {
            Status::Adopting => format!("its adoption is not finished; repeat {}", adoption(here)),
            _ if self.location != here => return Err(copy_of(&self.location, here)),
            Status::Copying => format!(
                "a copy into it is not finished; repeat `nilas lake copy`, or use the last complete \
                 copy with {}",
                adoption(here)
            ),
            _ if known_id.is_some_and(|id| id != self.id && Some(id) != source_id) => format!(
                "{here} has another lake than at the last start; put the earlier one back, or move \
                 the folder platform.path away, and nilas.store with `nilas up`, since their jobs \
                 and databases belong to that one"
            ),
            Status::Copied | Status::Active => {
                return Ok(Identity { status: Status::Active, ..self });
            }
        };
        Err(ErrorKind::Conflict.error(problem))
    }
}

/// Fails with `Conflict` if the lake must not be used. After one success, it sends no request.
pub(crate) async fn open(platform: &Platform) -> Result<Identity> {
    if let Some(identity) = platform.lake.opened.get() {
        return Ok(identity.clone());
    }
    Box::pin(identify(platform)).await.map_err(|error| {
        error.kind.error(match error.kind {
            ErrorKind::Conflict => format!("{REFUSAL}: {error}"),
            _ => format!("the lake cannot be reached through the node (query.node): {error}"),
        })
    })
}

async fn identify(platform: &Platform) -> Result<Identity> {
    let Platform { lake, storage, .. } = platform;
    let here = format!("s3://{}/{}", storage.bucket(), storage.path(""));
    let here = here.trim_end_matches('/');
    // Read before the bucket, because a concurrent first start writes them in the opposite order.
    let record = lake.directory.as_ref().map(Directory::read).transpose()?.unwrap_or_default();
    let known_id = record.lake.as_ref().filter(|it| it.location == here).map(|it| it.id.as_str());
    let document = platform.documents.at::<Identity>(storage.path(OBJECT));
    let new = Identity {
        id: known_id.map_or_else(random_id, str::to_owned),
        location: here.to_owned(),
        status: Status::Active,
        others: Map::new(),
    };
    let is_missing = document.read().await?.is_none();
    if is_missing {
        let had_lake =
            known_id.is_some() || (record.is_from_earlier_release && platform.settings.catalog);
        match earlier::inspect(storage, here).await? {
            Contents::CopyOf(original) => return Err(copy_of(&original, here)),
            Contents::NoCatalog if had_lake => return Err(vanished(here)),
            // The catalog explains this, and serves only its repair. What the repair brings is inspected again.
            Contents::UnreadableCatalog => return Ok(new),
            Contents::NoCatalog | Contents::OwnCatalog => {}
        }
    }
    let stored = document
        .update(|found| found.unwrap_or_else(|| new.clone()).activate(here, known_id))
        .await;
    let identity = match stored {
        // A lake on a full disk must still open, so that tables can be dropped.
        Err(error) if is_missing && error.kind == ErrorKind::Unavailable => {
            tracing::warn!("the lake gets its identity at a later start: {error}");
            return Ok(lake.opened.get_or_init(|| new).clone());
        }
        stored => stored?,
    };
    let opened = lake.opened.get_or_init(|| {
        let known = Some(KnownLake { id: identity.id.clone(), location: here.to_owned() });
        if let Some(directory) = &lake.directory
            && record.lake != known
        {
            directory.write(&Record { lake: known, ..record });
        }
        identity
    });
    Ok(opened.clone())
}

fn adoption(here: &str) -> String {
    format!("`nilas lake adopt` on the directory of `nilas up`, or for a real bucket on {here}")
}

fn copy_of(original: &str, here: &str) -> ApiError {
    ErrorKind::Conflict.error(format!(
        "it was written for {original}, and its tables still name the files there; to make it a \
         lake of its own, run {}",
        adoption(here)
    ))
}

fn vanished(here: &str) -> ApiError {
    ErrorKind::Conflict.error(format!(
        "{here} had a lake at the last start, and has none now; mount or restore its data, or \
         move the folder platform.path away, and nilas.store with `nilas up`, to begin an empty lake"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_complete_lake_at_its_own_location_becomes_active() {
        for (status, here, known_id, problem) in [
            ("copied", "s3://b/p", None, None),
            ("active", "s3://b/p", Some("own"), None),
            ("copied", "s3://b/p", Some("source"), None),
            ("active", "s3://b/p", Some("other"), Some("another lake")),
            ("active", "s3://b/p2", None, Some("written for s3://b/p,")),
            ("copying", "s3://b/p", None, Some("nilas lake copy")),
            ("adopting", "s3://b/p", None, Some("adoption")),
        ] {
            let mut json = json!({"id": "own", "location": "s3://b/p", "source": {"id": "source"}});
            json["status"] = status.into();
            let outcome = Identity::deserialize(&json).unwrap().activate(here, known_id);
            json["status"] = "active".into();
            match problem {
                None => assert_eq!(json!(outcome.unwrap()), json),
                Some(problem) => assert!(outcome.is_err_and(|it| it.message.contains(problem))),
            }
        }
    }
}
