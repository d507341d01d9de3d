//! What a run knows about the destination's objects: one listing, compared with inventories and kept up to date.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::TryStreamExt;

use super::Result;
use super::digest::Version;
use super::inventory::{Entry, version_name};
use super::layout::without_empty_segments;
use super::store::Store;

/// By name within the lake.
#[derive(Default)]
pub(super) struct Objects(RefCell<BTreeMap<Rc<str>, Object>>);

#[derive(Clone)]
pub(super) struct Object {
    pub(super) bytes: u64,
    pub(super) etag: Version,
    /// Its content, if that is known.
    pub(super) entry: Option<Entry>,
    /// Whether a page has its name, which shows that a copy has written it.
    pub(super) is_recorded: bool,
    /// Whether this run has written it.
    pub(super) is_written: bool,
}

impl Objects {
    pub(super) async fn load(&self, store: &Store) -> Result<()> {
        let mut listing = store.list_all("");
        while let Some(listed) = listing.try_next().await? {
            self.observe(&listed.name, listed.bytes, &listed.etag);
        }
        Ok(())
    }

    pub(super) fn get(&self, name: &str) -> Option<Object> {
        self.0.borrow().get(name).cloned()
    }

    pub(super) fn entry(&self, name: &str) -> Option<Entry> {
        self.get(name)?.entry
    }

    pub(super) fn names(&self) -> Vec<Rc<str>> {
        self.0.borrow().keys().cloned().collect()
    }

    /// Forgets the object's content unless this is the known version.
    pub(super) fn observe(&self, name: &str, bytes: u64, etag: &str) {
        let (mut objects, etag) = (self.0.borrow_mut(), Version::of_etag(etag));
        let new = Object { bytes, etag, entry: None, is_recorded: false, is_written: false };
        match objects.get_mut(name) {
            Some(known) if (known.bytes, known.etag) == (bytes, etag) => {}
            Some(known) => *known = Object { is_recorded: known.is_recorded, ..new },
            None => drop(objects.insert(name.into(), new)),
        }
    }

    /// Takes what a page says about an object, if the object has not changed since.
    pub(super) fn learn(&self, entry: &Entry) {
        let mut objects = self.0.borrow_mut();
        let Some(object) = objects.get_mut(&entry.name) else { return };
        object.is_recorded = true;
        if (object.bytes, object.etag) == (entry.bytes, entry.etag)
            && (entry.source.is_some() || object.entry.is_none())
        {
            object.entry = Some(entry.clone());
        }
    }

    /// For an object that was just read or written.
    pub(super) fn insert(&self, entry: Entry, is_written: bool) {
        let was_written = self.get(&entry.name).is_some_and(|it| it.is_written);
        let (name, bytes, etag) = (Rc::clone(&entry.name), entry.bytes, entry.etag);
        let is_written = is_written || was_written;
        let object = Object { bytes, etag, entry: Some(entry), is_recorded: true, is_written };
        self.0.borrow_mut().insert(name, object);
    }

    pub(super) fn forget_content(&self, name: &str) {
        if let Some(object) = self.0.borrow_mut().get_mut(name) {
            object.entry = None;
        }
    }

    pub(super) fn remove(&self, name: &str) {
        self.0.borrow_mut().remove(name);
    }

    /// Whether the entry's content is at its name or among the earlier versions, as far as that shows without a read.
    pub(super) fn may_hold(&self, entry: &Entry) -> bool {
        let matches = |name: &str| {
            self.get(name).is_some_and(|it| {
                it.bytes == entry.bytes && it.entry.is_none_or(|it| it.digest == entry.digest)
            })
        };
        matches(&entry.name)
            || matches(&version_name(entry.digest))
            || without_empty_segments(&entry.name).is_some_and(|name| matches(&name))
    }
}
