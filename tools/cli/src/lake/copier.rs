//! What all steps of a copy share, and the groups in which they collect the entries of the inventory.
//! It also remembers which files of tables the source has lost or changed, for the notes at the end of the run.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use tokio::sync::Semaphore;

use super::Result;
use super::destination::Destination;
use super::digest::{Digest, Version};
use super::inventory::Entry;
use super::paths::{Paths, Route};
use super::source::{Found, Source};
use super::transfer::TRANSFERS_MAX;

/// Each is in memory, with the list of its files.
const MANIFESTS_MAX: usize = 4;

pub(super) struct Copier {
    pub(super) source: Source,
    pub(super) destination: Destination,
    pub(super) paths: Paths,
    /// It is acquired before `transfers`, and that before the lock of a name.
    pub(super) manifests: Semaphore,
    transfers: Semaphore,
    /// Files of tables that only the destination still has whole.
    pub(super) lost_files: RefCell<BTreeSet<String>>,
    /// The content in the last backup, by name. A failed run may have changed the destination's objects since.
    pub(super) backed_up: RefCell<BTreeMap<Rc<str>, Digest>>,
    /// Files of tables whose content has changed at the source.
    pub(super) changed_files: RefCell<BTreeSet<String>>,
}

impl Copier {
    pub(super) fn new(source: Source, destination: Destination) -> Copier {
        let (identity, root) = (destination.identity(), &source.store.root);
        let written_for = identity.source.as_ref().map_or(root, |it| &it.location);
        Copier {
            paths: Paths::new(written_for, root, &destination.store.root, &identity.id),
            source,
            destination,
            manifests: Semaphore::new(MANIFESTS_MAX),
            transfers: Semaphore::new(TRANSFERS_MAX),
            lost_files: RefCell::default(),
            backed_up: RefCell::default(),
            changed_files: RefCell::default(),
        }
    }

    /// The route of an object that keeps its name within the lake.
    pub(super) fn route_of(&self, name: &str) -> Route {
        Route { from: self.source.store.path(name), to: self.destination.store.path(name) }
    }

    /// What the destination is known to have at the route's end.
    pub(super) fn copied(&self, route: &Route) -> Option<Entry> {
        self.destination.objects.entry(self.name(route))
    }

    /// Whether the destination has other content at the route's end than the last backup has.
    pub(super) fn differs_from_backup(&self, route: &Route) -> bool {
        let backed_up = self.backed_up.borrow().get(self.name(route)).copied();
        backed_up.zip(self.copied(route)).is_some_and(|(digest, copy)| digest != copy.digest)
    }

    fn name<'a>(&self, route: &'a Route) -> &'a str {
        self.destination.store.name(&route.to).expect("every route ends in the destination")
    }
}

/// The objects of one table or database, or all the others. Its methods return the size at the destination.
pub(super) struct Group<'a> {
    pub(super) copier: &'a Copier,
    entries: RefCell<BTreeMap<Rc<str>, Entry>>,
}

impl<'a> Group<'a> {
    pub(super) fn new(copier: &'a Copier) -> Group<'a> {
        Group { copier, entries: RefCell::default() }
    }

    pub(super) fn into_entries(self) -> Vec<Entry> {
        self.entries.into_inner().into_values().collect()
    }

    pub(super) fn add(&self, entry: Entry) -> u64 {
        let bytes = entry.bytes;
        self.entries.borrow_mut().insert(Rc::clone(&entry.name), entry);
        bytes
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.entries.borrow().contains_key(name)
    }

    pub(super) fn remove(&self, name: &str) {
        self.entries.borrow_mut().remove(name);
    }

    /// Takes the destination's object if it was made from this version of the source's.
    pub(super) fn reuse(&self, route: &Route, version: Version, is_rewritten: bool) -> Option<u64> {
        let entry = self.copier.copied(route)?;
        let is_current = entry.source == Some(version) && entry.is_rewritten == is_rewritten;
        is_current.then(|| self.add(entry))
    }

    /// Copies an object that is not expected to change.
    pub(super) async fn mirror(&self, route: &Route) -> Result<u64> {
        self.mirror_found(route, self.copier.source.find(&route.from).await?).await
    }

    pub(super) async fn mirror_found(&self, route: &Route, found: Found) -> Result<u64> {
        let Copier { source, destination, transfers, .. } = self.copier;
        if destination.is_adoption() && route.from == route.to {
            return Ok(found.bytes);
        }
        let (_permit, name) = (transfers.acquire().await, self.copier.name(route));
        let _lock = destination.lock(name).await?;
        match self.reuse(route, found.version, false) {
            Some(bytes) => Ok(bytes),
            None => Ok(self.add(destination.mirror(source, &route.from, found, name).await?)),
        }
    }

    /// Copies an object whose new content depends only on its old content.
    pub(super) async fn rewrite(
        &self,
        route: &Route,
        convert: impl AsyncFnOnce(Vec<u8>) -> Result<Vec<u8>>,
    ) -> Result<u64> {
        let Copier { source, destination, transfers, .. } = self.copier;
        let found = source.find(&route.from).await?;
        let (_permit, name) = (transfers.acquire().await, self.copier.name(route));
        let _lock = destination.lock(name).await?;
        if let Some(bytes) = self.reuse(route, found.version, true) {
            return Ok(bytes);
        }
        let (content, version) = source.read(&route.from).await?;
        Ok(self.add(destination.put(name, convert(content).await?, version, true).await?))
    }

    /// Stores content that was made from the `version` of the source's object, and from others.
    pub(super) async fn write(
        &self,
        route: &Route,
        content: Vec<u8>,
        version: Version,
    ) -> Result<u64> {
        let (destination, name) = (&self.copier.destination, self.copier.name(route));
        let _lock = destination.lock(name).await?;
        Ok(self.add(destination.put(name, content, version, true).await?))
    }
}
