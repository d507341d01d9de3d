//! `_nilas/lake.json`, which says which lake this is, for which location it was written, and whether it may start.
//! A start and a copy both change it by conditional PUT before anything else, so they exclude each other.

use nilas_base::random_bytes;
use serde::{Deserialize, Serialize};

use super::Result;
use super::paths::is_within;
use super::state::State;
use super::store::{Condition, Store, Stored, changed_by_another, damaged};

pub(super) const OBJECT: &str = "_nilas/lake.json";
const VERSION: u64 = 1;

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Identity {
    version: u64,
    pub(super) id: String,
    pub(super) location: String,
    pub(super) status: Status,
    pub(super) source: Option<Original>,
    /// Random for each command, so that one that was superseded finds another ETag.
    run: Option<String>,
    /// The counter of the catalog's state at the end of the last copy. Releases that ignore `status` still change it.
    pub(super) copied_counter: Option<u64>,
    /// The number of the last finished copy's inventory, or 0. A release without inventories removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) inventory: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    Active,
    Copying,
    Copied,
    Adopting,
}

/// The lake from which another was copied.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Original {
    /// `None` if no release with identities has started it.
    pub(super) id: Option<String>,
    /// The location for which its paths were written.
    pub(super) location: String,
}

impl Identity {
    pub(super) fn new(store: &Store, status: Status, source: Original) -> Result<Identity> {
        let (id, location) = (random_id()?, store.root.clone());
        Ok(Identity {
            version: VERSION,
            id,
            location,
            status,
            source: Some(source),
            run: None,
            copied_counter: None,
            inventory: None,
        })
    }

    pub(super) async fn read(store: &Store) -> Result<Option<Stored<Identity>>> {
        let stored = store.read_json::<Identity>(OBJECT, VERSION).await?;
        if stored.as_ref().is_some_and(|it| hex::decode(&it.value.id).is_err()) {
            return Err(damaged(&store.path(OBJECT), "its ID is not hexadecimal"));
        }
        Ok(stored)
    }

    pub(super) fn for_new_run(self) -> Result<Identity> {
        Ok(Identity { run: Some(random_id()?), ..self })
    }

    /// Replaces the version `etag`.
    pub(super) async fn write(
        self,
        store: &Store,
        etag: Option<String>,
    ) -> Result<Stored<Identity>> {
        let etag = store.put_json(OBJECT, &self, &Condition::replacing(etag)).await?;
        Ok(Stored { value: self, etag })
    }

    /// Whether this is a copy that was never started. `state` is its catalog's.
    pub(super) fn is_unused(&self, state: Option<&State>) -> bool {
        match self.status {
            Status::Copying => true,
            Status::Copied => state.is_none_or(|it| Some(it.counter) == self.copied_counter),
            Status::Active | Status::Adopting => false,
        }
    }

    /// Fails if another command or a start has replaced this identity.
    pub(super) async fn confirm(&self, store: &Store) -> Result<()> {
        match Identity::read(store).await? {
            Some(stored) if stored.value.run == self.run => Ok(()),
            _ => Err(changed_by_another(&store.path(OBJECT))),
        }
    }
}

impl Original {
    /// Whether `other` is the same lake, which may have got its ID since.
    pub(super) fn may_be(&self, other: &Original) -> bool {
        self.location == other.location && (self.id.is_none() || self.id == other.id)
    }

    pub(super) async fn of(
        store: &Store,
        identity: Option<&Identity>,
        state: &State,
    ) -> Result<Original> {
        if let Some(Identity { id, location, .. }) = identity {
            return Ok(Original { id: Some(id.clone()), location: location.clone() });
        }
        // Without an identity, a copy shows in tables whose paths lead elsewhere although their files are here.
        let own_folder = store.path("tables");
        // Tables may have locations of their own, but those only count if no table is at home here.
        let has_own_table = state.tables.iter().any(|it| is_within(&it.metadata, &store.root));
        let boundary = if has_own_table { "/tables/" } else { "/" };
        for table in state.tables.iter().filter(|it| !is_within(&it.metadata, &own_folder)) {
            let is_after_scheme = |(at, _): &(usize, &str)| table.metadata[..*at].contains("://");
            for (at, _) in table.metadata.match_indices(boundary).filter(is_after_scheme) {
                if store.head(&store.path(&table.metadata[at + 1..])).await?.is_some() {
                    return Ok(Original { id: None, location: table.metadata[..at].to_owned() });
                }
            }
        }
        Ok(Original { id: None, location: store.root.clone() })
    }
}

fn random_id() -> Result<String> {
    Ok(hex::encode(random_bytes::<16>().map_err(|error| error.to_string())?))
}
