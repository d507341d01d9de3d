//! Writes the objects of a copy, and skips those that are there already.
//!
//! **No content is lost by a write.** Before an object is replaced, its content is copied to the folder of earlier
//! versions, where every inventory that names it still finds it. The write is conditional on the version that was
//! saved, so this also holds for a run that another one has superseded. Only `retention` deletes.

use std::cell::RefCell;
use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::{Mutex, MutexGuard};

use super::Result;
use super::digest::{Digest, Version, slot_of};
use super::identity::{Identity, Status};
use super::inventory::{self, Entry, PROGRESS, version_name};
use super::layout::without_empty_segments;
use super::objects::Objects;
use super::source::{Found, Source};
use super::store::{Condition, Store, Stored, unless_missing};
use super::transfer::{PART_BYTES, Reader, TRANSFERS_MAX, Writer, altered};

/// Enough that a small file seldom waits for an unrelated large one.
const NAME_LOCKS: usize = 1024;

pub(super) struct Destination {
    pub(super) store: Store,
    pub(super) objects: Objects,
    pub(super) writer: Writer,
    /// As this run has written it.
    identity: RefCell<Stored<Identity>>,
    /// The entries that no page has yet.
    unsaved: RefCell<Vec<Entry>>,
    locks: Vec<Mutex<()>>,
    /// What the progress line shows.
    pub(super) step: RefCell<String>,
}

impl Destination {
    /// Replaces the identity's version `etag`, after which no earlier run can finish.
    pub(super) async fn claim(
        store: Store,
        identity: Identity,
        etag: Option<String>,
    ) -> Result<Destination> {
        let identity = identity.for_new_run()?.write(&store, etag).await?;
        Ok(Destination {
            store,
            objects: Objects::default(),
            writer: Writer::default(),
            identity: RefCell::new(identity),
            unsaved: RefCell::default(),
            locks: (0..NAME_LOCKS).map(|_| Mutex::new(())).collect(),
            step: RefCell::default(),
        })
    }

    pub(super) fn identity(&self) -> Identity {
        self.identity.borrow().value.clone()
    }

    pub(super) async fn set_identity(&self, identity: Identity) -> Result<()> {
        let etag = self.identity.borrow().etag.clone();
        self.identity.replace(identity.write(&self.store, Some(etag)).await?);
        Ok(())
    }

    /// Fails if another run has taken the destination.
    pub(super) async fn confirm(&self) -> Result<()> {
        self.identity().confirm(&self.store).await
    }

    /// An adoption rewrites a lake in place, and keeps neither inventories nor earlier versions.
    pub(super) fn is_adoption(&self) -> bool {
        self.identity.borrow().value.status == Status::Adopting
    }

    pub(super) fn set_step(&self, step: impl Into<String>) {
        self.step.replace(step.into());
    }

    /// Tables may share a file, so its writers take turns.
    pub(super) async fn lock(&self, name: &str) -> Result<MutexGuard<'_, ()>> {
        let guard = self.locks[slot_of(name, NAME_LOCKS)].lock().await;
        if without_empty_segments(name).is_some()
            && let Some(head) = self.store.head(&self.store.path(name)).await?
        {
            self.objects.observe(name, head.bytes, &head.etag);
        }
        Ok(guard)
    }

    /// What is at `name`. An object that no page describes is read.
    pub(super) async fn identify(&self, name: &str) -> Result<Option<Entry>> {
        let Some(object) = self.objects.get(name) else { return Ok(None) };
        if object.entry.is_some() {
            return Ok(object.entry);
        }
        let path = self.store.path(name);
        let Some(reader) = unless_missing(Reader::open(&self.store, &path, None).await)? else {
            self.objects.remove(name);
            return Ok(None);
        };
        let (bytes, etag) = (reader.head.bytes, reader.head.etag.clone());
        let entry = new_entry(name, bytes, reader.finish().await?, &etag);
        Ok(Some(self.record(entry, false)))
    }

    /// The object at `name`, if it has this content.
    async fn find(&self, name: &str, bytes: u64, digest: Digest) -> Result<Option<Entry>> {
        if self.objects.get(name).is_none_or(|it| it.bytes != bytes) {
            return Ok(None);
        }
        Ok(self.identify(name).await?.filter(|it| it.digest == digest))
    }

    /// Writes content that comes from the version `source` of an object.
    pub(super) async fn put(
        &self,
        name: &str,
        content: Vec<u8>,
        source: Version,
        is_rewritten: bool,
    ) -> Result<Entry> {
        let (bytes, digest, source) = (content.len() as u64, Digest::of(&content), Some(source));
        if let Some(entry) = self.find(name, bytes, digest).await? {
            return Ok(self.record(Entry { source, is_rewritten, ..entry }, false));
        }
        let condition = self.preserve(name).await?;
        let etag =
            self.writer.put(&self.store, &self.store.path(name), content, &condition).await?;
        Ok(self
            .record(Entry { source, is_rewritten, ..new_entry(name, bytes, digest, &etag) }, true))
    }

    /// Copies the source's object at `from` as it is.
    pub(super) async fn mirror(
        &self,
        source: &Source,
        from: &str,
        found: Found,
        name: &str,
    ) -> Result<Entry> {
        if found.bytes <= PART_BYTES {
            let (content, version) = source.read(from).await?;
            return self.put(name, content, version, false).await;
        }
        // A lake's object may have changed since it was found.
        let version_of = |reader: &Reader<'_>| match found.digest {
            Some(_) => found.version,
            None => Version::of_etag(&reader.head.etag),
        };
        if self.objects.get(name).is_some_and(|it| it.bytes == found.bytes) {
            let (version, digest) = match found.digest {
                Some(digest) => (found.version, digest),
                None => {
                    let reader = Reader::open(&source.store, from, None).await?;
                    (version_of(&reader), reader.finish().await?)
                }
            };
            if let Some(entry) = self.find(name, found.bytes, digest).await? {
                let entry = Entry { source: Some(version), is_rewritten: false, ..entry };
                return Ok(self.record(entry, false));
            }
        }
        let (path, condition) = (self.store.path(name), self.preserve(name).await?);
        let transfer = async |place: &str| {
            let reader = Reader::open(&source.store, place, found.digest).await?;
            let (bytes, version) = (reader.head.bytes, version_of(&reader));
            if found.digest.is_some() && bytes != found.bytes {
                return Err(altered(place));
            }
            let (digest, etag) =
                self.writer.transfer(reader, &self.store, &path, &condition).await?;
            Ok(Entry { source: Some(version), ..new_entry(name, bytes, digest, &etag) })
        };
        Ok(self.record(source.at_each_place(from, found, transfer).await?, true))
    }

    /// Saves the content at `name` among the earlier versions. Returns the condition for replacing it.
    pub(super) async fn preserve(&self, name: &str) -> Result<Condition> {
        if self.objects.get(name).is_none() {
            return Ok(Condition::Absent);
        }
        let path = self.store.path(name);
        let Some(mut reader) = unless_missing(Reader::open(&self.store, &path, None).await)? else {
            return Ok(Condition::Absent);
        };
        let (bytes, etag) = (reader.head.bytes, reader.head.etag.clone());
        if self.is_adoption() {
            return Ok(Condition::Etag(etag));
        }
        self.objects.observe(name, bytes, &etag);
        if let Some(Entry { digest, .. }) = self.identify(name).await? {
            reader.expect(digest);
            let saved = version_name(digest);
            let to = self.store.path(&saved);
            // Content that has decayed is of no use to any backup.
            let result = self.writer.transfer(reader, &self.store, &to, &Condition::Any).await;
            if let Some((_, saved_etag)) = unless_missing(result)? {
                self.objects.observe(&saved, bytes, &saved_etag);
            }
        }
        self.confirm().await?;
        // A write that is abandoned may still take effect.
        self.objects.forget_content(name);
        Ok(Condition::Etag(etag))
    }

    /// Puts the content of an earlier backup's entries back at their names. Fails if some of it is lost.
    pub(super) async fn reinstate(&self, entries: &[Entry]) -> Result<Vec<Entry>> {
        let reinstate = async |entry: &Entry| {
            let name = &entry.name;
            let _lock = self.lock(name).await?;
            if let Some(found) = self.find(name, entry.bytes, entry.digest).await? {
                return Ok(Entry { etag: found.etag, ..entry.clone() });
            }
            let (saved, path) =
                (self.store.path(&version_name(entry.digest)), self.store.path(name));
            let reader = Reader::open(&self.store, &saved, Some(entry.digest)).await;
            let reader = unless_missing(reader)?.ok_or_else(|| altered(&path))?;
            let condition = self.preserve(name).await?;
            let (_, etag) = self.writer.transfer(reader, &self.store, &path, &condition).await?;
            Ok(self.record(Entry { etag: Version::of_etag(&etag), ..entry.clone() }, true))
        };
        stream::iter(entries).map(reinstate).buffered(TRANSFERS_MAX).try_collect().await
    }

    fn record(&self, entry: Entry, is_written: bool) -> Entry {
        if !self.is_adoption() && self.objects.entry(&entry.name).as_ref() != Some(&entry) {
            self.unsaved.borrow_mut().push(entry.clone());
        }
        self.objects.insert(entry.clone(), is_written);
        entry
    }

    /// Records names before they are written. After a crash, their objects are then known to be this command's own.
    pub(super) async fn announce(&self, names: impl Iterator<Item = &str>) -> Result<()> {
        let new = names.filter(|name| self.objects.get(name).is_none());
        let entries =
            new.map(|name| Entry { etag: Version::ZERO, ..new_entry(name, 0, Digest::ZERO, "") });
        self.write_progress(&Vec::from_iter(entries)).await
    }

    /// Records what has been copied since the last call, so that the next run need not compare it with the source.
    pub(super) async fn save_progress(&self) -> Result<()> {
        self.write_progress(&self.unsaved.take()).await
    }

    /// For the moment at which an inventory has all entries.
    pub(super) fn discard_progress(&self) {
        self.unsaved.take();
    }

    async fn write_progress(&self, entries: &[Entry]) -> Result<()> {
        for page in entries.chunks(inventory::PAGE_ENTRIES_MAX) {
            let id = inventory::write_page(&self.store, PROGRESS, page, &BTreeSet::new()).await?;
            self.objects.observe(&inventory::page_name(PROGRESS, id), 0, "");
        }
        Ok(())
    }
}

fn new_entry(name: &str, bytes: u64, digest: Digest, etag: &str) -> Entry {
    let etag = Version::of_etag(etag);
    Entry { name: name.into(), bytes, digest, etag, source: None, is_rewritten: false }
}
