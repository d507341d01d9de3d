//! What a copy reads: a lake as it is now, or exactly the objects of one inventory.
//! It is never written to, so it may be read-only.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use futures_util::TryStreamExt;

use super::Result;
use super::digest::{Digest, Version};
use super::inventory::{Backup, Inventory, version_name};
use super::state::State;
use super::store::{Store, missing};
use super::transfer::altered;
use crate::exit::Exit;

/// One version of an object.
#[derive(Clone, Copy)]
pub(super) struct Found {
    pub(super) bytes: u64,
    pub(super) version: Version,
    /// Only an inventory has it.
    pub(super) digest: Option<Digest>,
}

/// By name within the lake.
pub(super) type Listing = BTreeMap<Rc<str>, Found>;

pub(super) struct Source {
    pub(super) store: Store,
    /// The backup that is restored.
    pub(super) inventory: Option<Inventory>,
    /// The inventory's objects. For a lake, its objects at the start of the run.
    objects: RefCell<Listing>,
}

impl Source {
    pub(super) fn lake(store: Store) -> Source {
        Source { store, inventory: None, objects: RefCell::default() }
    }

    pub(super) fn backup(store: Store, backup: Backup) -> Source {
        let objects = backup.groups.into_values().flatten().map(|entry| {
            let version = Version::of(entry.digest.to_string());
            (entry.name, Found { bytes: entry.bytes, version, digest: Some(entry.digest) })
        });
        Source {
            store,
            inventory: Some(backup.inventory),
            objects: RefCell::new(objects.collect()),
        }
    }

    /// Whether objects may come and go during the copy.
    pub(super) fn is_live(&self) -> bool {
        self.inventory.is_none()
    }

    /// One listing replaces a request for each of the tables' files.
    pub(super) async fn load(&self) -> Result<()> {
        if self.is_live() {
            match self.list_all("").await {
                Ok(listing) => drop(self.objects.replace(listing)),
                // One unreadable file fails a directory's listing, but concerns at most one table.
                Err(failure) if failure.exit == Exit::Denied => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    pub(super) async fn state(&self) -> Result<State> {
        match &self.inventory {
            Some(inventory) => Ok(inventory.catalog.clone()),
            None => Ok(State::require(&self.store).await?.value),
        }
    }

    /// As of the start of the run.
    pub(super) fn listed(&self, name: &str) -> Option<Found> {
        self.objects.borrow().get(name).copied()
    }

    /// For an object that is not expected to change.
    pub(super) async fn find(&self, path: &str) -> Result<Found> {
        match self.store.name(path).and_then(|name| self.listed(name)) {
            Some(found) => Ok(found),
            None => self.find_now(path).await,
        }
    }

    pub(super) async fn find_now(&self, path: &str) -> Result<Found> {
        let found = if self.is_live() {
            self.store.head(path).await?.map(|head| Found::live(head.bytes, &head.etag))
        } else {
            self.store.name(path).and_then(|name| self.listed(name))
        };
        found.ok_or_else(|| missing(path))
    }

    /// The objects whose names now begin with `prefix`.
    pub(super) async fn list_all(&self, prefix: &str) -> Result<Listing> {
        if self.is_live() {
            let listed = self.store.list_all(prefix);
            return listed
                .map_ok(|it| (it.name.into(), Found::live(it.bytes, &it.etag)))
                .try_collect()
                .await;
        }
        let objects = self.objects.borrow();
        let following = objects.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let within = following.take_while(|(name, _)| name.starts_with(prefix));
        Ok(within.map(|(name, found)| (Rc::clone(name), *found)).collect())
    }

    /// The same, but a folder is one name that ends with a slash.
    pub(super) async fn list_folder(&self, prefix: &str) -> Result<Listing> {
        if self.is_live() {
            let listed = self.store.list_folder(prefix);
            return listed
                .map_ok(|it| (it.name.into(), Found::live(it.bytes, &it.etag)))
                .try_collect()
                .await;
        }
        let mut listing = Listing::new();
        for (name, found) in self.list_all(prefix).await? {
            let end = name[prefix.len()..].find('/').map_or(name.len(), |at| prefix.len() + at + 1);
            listing.insert(name[..end].into(), found);
        }
        Ok(listing)
    }

    /// The whole content, and its version.
    pub(super) async fn read(&self, path: &str) -> Result<(Vec<u8>, Version)> {
        if self.is_live() {
            let object = self.store.get(path, None).await?;
            return Ok((object.value, Version::of_etag(&object.etag)));
        }
        let found = self.find(path).await?;
        let read = async |place: &str| {
            let content = self.store.read(place).await?;
            if Some(Digest::of(&content)) != found.digest {
                return Err(altered(place));
            }
            Ok((content, found.version))
        };
        self.at_each_place(path, found, read).await
    }

    /// Calls `read` with the object's path, and if the content is not there, with the place of its earlier versions.
    /// A concurrent run writes that place first, so one of the two has the content.
    pub(super) async fn at_each_place<T>(
        &self,
        path: &str,
        found: Found,
        read: impl AsyncFn(&str) -> Result<T>,
    ) -> Result<T> {
        match (read(path).await, found.digest) {
            (Err(first), Some(digest)) if first.exit == Exit::NotFound => {
                let result = read(&self.store.path(&version_name(digest))).await;
                result.map_err(|second| if second.exit == Exit::NotFound { first } else { second })
            }
            (result, _) => result,
        }
    }
}

impl Found {
    fn live(bytes: u64, etag: &str) -> Found {
        Found { bytes, version: Version::of_etag(etag), digest: None }
    }
}
