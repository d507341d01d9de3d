//! A JSON object in the bucket that several processes change, such as a claim or a database's ledger.
//!
//! - Reads go past the cache, where an old copy could hide another process's claim.
//! - Writes are conditional, and begin only once the origin has shown that it enforces conditions.
//! - A change takes effect at most once. Each write adds a random ID to the member `write_ids`, so a writer whose
//!   response was lost can tell whether it succeeded, even if others have written since.

#[cfg(test)]
mod tests;

use std::marker::PhantomData;
use std::sync::Arc;

use nilas_catalog::Storage;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::OnceCell;

use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::id::random_id;

const WRITE_ATTEMPTS_MAX: usize = 8;
/// A write can be recognised until this many others have followed it.
const WRITE_IDS_MAX: usize = 16;

/// A struct that is stored as a document. It needs no field for the members `version` and `write_ids`.
pub(crate) trait Format: Serialize + DeserializeOwned + Clone + PartialEq {
    /// A document of any other version is refused.
    const VERSION: u32;
}

/// The bucket in which documents are kept.
pub(crate) struct Documents {
    store: Arc<dyn ObjectStore>,
    uncached: Arc<dyn ObjectStore>,
    /// Where the origin is tested.
    probe_folder: Path,
    origin_checked: OnceCell<()>,
}

impl Documents {
    pub(crate) fn new(storage: &Storage) -> Documents {
        Documents {
            store: Arc::new(storage.store().clone()),
            uncached: Arc::new(storage.uncached().clone()),
            probe_folder: storage.path("_nilas"),
            origin_checked: OnceCell::new(),
        }
    }

    /// Trusts the store to enforce conditions.
    #[cfg(test)]
    pub(crate) fn for_test(store: Arc<dyn ObjectStore>) -> Documents {
        Documents {
            uncached: Arc::clone(&store),
            store,
            probe_folder: Path::default(),
            origin_checked: OnceCell::new_with(Some(())),
        }
    }

    pub(crate) fn at<T: Format>(&self, path: Path) -> Document<'_, T> {
        Document { documents: self, path, format: PhantomData }
    }

    async fn check_origin(&self) -> Result<()> {
        let check = || nilas_catalog::check_conditional_puts(&*self.store, &self.probe_folder);
        let checked = self.origin_checked.get_or_try_init(check).await;
        checked.copied().map_err(|message| ErrorKind::Unavailable.error(message))
    }
}

/// Its errors are `Conflict` if the object is damaged or of another version, and `Unavailable` if the bucket fails.
pub(crate) struct Document<'a, T> {
    documents: &'a Documents,
    path: Path,
    format: PhantomData<T>,
}

#[derive(Deserialize)]
struct Header {
    version: u32,
    /// Oldest first.
    #[serde(default)]
    write_ids: Vec<String>,
}

struct Stored<T> {
    value: Option<T>,
    write_ids: Vec<String>,
    /// Replaces exactly what was read.
    mode: PutMode,
}

impl<T: Format> Document<'_, T> {
    /// Returns `None` if the object is missing.
    pub(crate) async fn read(&self) -> Result<Option<T>> {
        Ok(self.load().await?.value)
    }

    /// Stores and returns what `change` makes of the current value, and calls it again if another writer came first.
    /// An equal value is not written. After `Unavailable`, the change may have taken effect.
    pub(crate) async fn update(&self, mut change: impl FnMut(Option<T>) -> Result<T>) -> Result<T> {
        let mut stored = self.load().await?;
        // A request that has failed can still arrive, so any attempt may turn out to be the one that succeeded.
        let mut attempts: Vec<(String, T)> = Vec::new();
        loop {
            let value = change(stored.value.clone())?;
            if stored.value.as_ref() == Some(&value) {
                return Ok(value);
            }
            self.documents.check_origin().await?;
            let id = random_id();
            let Err(error) = self.write(&stored, &value, &id).await else { return Ok(value) };
            attempts.push((id, value));
            let current = self.load().await?;
            if let Some((_, value)) = attempts.iter().find(|it| current.write_ids.contains(&it.0)) {
                return Ok(value.clone());
            }
            if attempts.len() == WRITE_ATTEMPTS_MAX || !current.names_all_writes_since(&stored) {
                return Err(self.unavailable("write", &error));
            }
            stored = current;
        }
    }

    async fn load(&self) -> Result<Stored<T>> {
        let object = match self.documents.uncached.get(&self.path).await {
            Err(object_store::Error::NotFound { .. }) => {
                return Ok(Stored { value: None, write_ids: Vec::new(), mode: PutMode::Create });
            }
            result => result.map_err(|error| self.unavailable("read", &error))?,
        };
        let version = UpdateVersion { e_tag: object.meta.e_tag.clone(), version: None };
        let json = object.bytes().await.map_err(|error| self.unavailable("read", &error))?;
        let refuse = |problem: String| {
            ErrorKind::Conflict.error(format!("the object {} {problem}", self.path))
        };
        let damaged = |error| refuse(format!("is damaged ({error}); restore it from a copy"));
        let header: Header = serde_json::from_slice(&json).map_err(damaged)?;
        if header.version != T::VERSION {
            return Err(refuse(format!("has version {}; upgrade nilas-platform", header.version)));
        }
        let value = Some(serde_json::from_slice(&json).map_err(damaged)?);
        Ok(Stored { value, write_ids: header.write_ids, mode: PutMode::Update(version) })
    }

    async fn write(&self, stored: &Stored<T>, value: &T, id: &str) -> object_store::Result<()> {
        let dropped = (stored.write_ids.len() + 1).saturating_sub(WRITE_IDS_MAX);
        let mut write_ids = stored.write_ids[dropped..].to_vec();
        write_ids.push(id.to_owned());
        let mut json = json!(value);
        json["version"] = T::VERSION.into();
        json["write_ids"] = write_ids.into();
        let (body, options) = (json.to_string().into(), stored.mode.clone().into());
        self.documents.store.put_opts(&self.path, body, options).await.map(drop)
    }

    fn unavailable(&self, action: &str, error: &object_store::Error) -> ApiError {
        ErrorKind::Unavailable.error(format!("cannot {action} {}: {error}", self.path))
    }
}

impl<T> Stored<T> {
    fn names_all_writes_since(&self, earlier: &Stored<T>) -> bool {
        match earlier.write_ids.last() {
            Some(last) => self.write_ids.contains(last),
            None => self.write_ids.len() < WRITE_IDS_MAX,
        }
    }
}
