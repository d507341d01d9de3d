//! The state of one write-back partition: what its log's records add up to, and the rules that follow from it.
//! An attempt may reach the origin long after it was sent. The rules keep the origin from returning to the state on
//! which such an attempt is conditional, so it can never undo a later write.

mod call;
mod fallback;
mod record;

pub use call::{Backlog, Call, Completion, Found, Listed, Reply, Selector, Stuck, Wanted};
pub use record::{Action, Attempt, Body, Content, Headers, Name, Object, Part, Record, Version};

use std::collections::BTreeMap;
use std::rc::Rc;

use nilas_base::Monotonic;

use crate::mutation::Mutation;
use crate::{Blob, BlobId};

/// A key that is dirty or has attempts without an outcome.
#[derive(Clone, Debug, Default)]
pub struct KeyState {
    /// The newest version, until the origin has it.
    pub version: Option<Rc<Version>>,
    /// The attempts that may still take effect.
    pub attempts: Vec<Attempt>,
}

impl KeyState {
    /// Whether the version must wait until an attempt is resolved.
    pub fn is_delayed(&self) -> bool {
        let Some(version) = &self.version else { return false };
        let delays = |attempt: &Attempt| match (&attempt.action, &version.object) {
            (Action::Delete, object) => object.is_some(),
            // SeaweedFS checks a completion's condition and writes the object in two steps.
            (Action::Complete(_), _) => attempt.version != version.sequence,
            (Action::Upload(_), None) => true,
            (Action::Upload(condition), Some(object)) => {
                attempt.version != version.sequence && condition.as_ref() == Some(&object.etag)
            }
        };
        self.attempts.iter().any(delays) && !Mutation::UnresolvedIgnored.is_planted()
    }

    /// Whether a write may be relayed.
    pub fn is_settled(&self) -> bool {
        self.version.is_none()
            && (self.attempts.is_empty() || Mutation::UnresolvedIgnored.is_planted())
    }
}

/// A multipart upload whose parts are staged.
#[derive(Clone, Debug, Default)]
pub struct Upload {
    /// The headers that it was created with.
    pub headers: Headers,
    /// Its parts by number.
    pub parts: BTreeMap<u16, Part>,
}

/// Something that ends when a time has passed. Times are not logged: a new owner starts them all again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// An attempt with an ambiguous outcome can no longer take effect.
    Attempt(Name, u64),
    /// Neither can a relayed write.
    Relay(Name, u64),
    /// An upload is idle.
    Upload(Name, String),
}

/// See the module.
#[derive(Debug, Default)]
pub struct State {
    keys: BTreeMap<Name, KeyState>,
    /// The IDs of the relayed writes that may take effect. An empty key stands for all of its bucket.
    relays: BTreeMap<Name, Vec<u64>>,
    uploads: BTreeMap<(Name, String), Upload>,
    /// When each timer is due. A record that ends the thing also ends its timer.
    pub timers: BTreeMap<Timer, Monotonic>,
    size: Size,
}

/// The bytes that some state needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// In records, about.
    pub record_bytes: u64,
    /// In blobs.
    pub blob_bytes: u64,
}

impl State {
    /// The keys that are dirty or have attempts.
    pub fn keys(&self) -> &BTreeMap<Name, KeyState> {
        &self.keys
    }

    /// A key's dirty version.
    pub fn version(&self, name: &Name) -> Option<&Rc<Version>> {
        self.keys.get(name)?.version.as_ref()
    }

    /// The open uploads, by key and upload ID.
    pub fn uploads(&self) -> &BTreeMap<(Name, String), Upload> {
        &self.uploads
    }

    /// Whether a relayed write may take effect on a key.
    pub fn has_relay(&self, name: &Name) -> bool {
        // A short term relays no write to a key that it has inherited.
        let may_hit = |id: &u64| *id != fallback::LOST_RELAYS_ID || !self.keys.contains_key(name);
        let covers = |ids: &Vec<u64>| ids.iter().any(may_hit);
        !self.relays.is_empty()
            && (self.relays.contains_key(name)
                || self.relays.get(&name.whole_bucket()).is_some_and(covers))
    }

    /// Whether no key is dirty or has an attempt, and no upload is open.
    pub fn is_clean(&self) -> bool {
        self.keys.is_empty() && self.uploads.is_empty()
    }

    /// Whether it is clean, and no relayed write may take effect either.
    pub fn is_empty(&self) -> bool {
        self.is_clean() && self.relays.is_empty()
    }

    /// What a snapshot would take.
    pub fn size(&self) -> Size {
        self.size
    }

    /// Every blob that is needed, with its key.
    pub fn blobs(&self) -> impl Iterator<Item = (&Name, &Blob)> {
        let versions = self.keys.iter().flat_map(|(name, key)| {
            key.version.iter().flat_map(|version| version.blobs()).map(move |blob| (name, blob))
        });
        let parts = self.uploads.iter().flat_map(|((name, _), upload)| {
            upload.parts.values().filter_map(|part| part.content.blob()).map(move |it| (name, it))
        });
        versions.chain(parts)
    }

    /// Records that rebuild the state. Applied to it, any number of them changes nothing, so a snapshot may be cut off.
    pub fn snapshot(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for (name, key) in &self.keys {
            records
                .extend(key.version.iter().map(|it| Record::Version(name.clone(), (**it).clone())));
            records.extend(key.attempts.iter().map(|it| Record::Attempt(name.clone(), it.clone())));
        }
        for (name, ids) in &self.relays {
            records.extend(ids.iter().map(|id| Record::OpenRelay(name.clone(), *id)));
        }
        for ((name, id), upload) in &self.uploads {
            records.push(Record::OpenUpload(name.clone(), id.clone(), upload.headers.clone()));
            let parts = upload.parts.values();
            records.extend(parts.map(|part| Record::Part(name.clone(), id.clone(), part.clone())));
        }
        records
    }

    /// Everything that has or needs a timer.
    pub fn timed(&self) -> Vec<Timer> {
        let attempts = self.keys.iter().flat_map(|(name, key)| {
            key.attempts.iter().map(|attempt| Timer::Attempt(name.clone(), attempt.id))
        });
        let relays = self.relays.iter();
        let relays =
            relays.flat_map(|(name, ids)| ids.iter().map(|id| Timer::Relay(name.clone(), *id)));
        let uploads = self.uploads.keys().map(|(name, id)| Timer::Upload(name.clone(), id.clone()));
        attempts.chain(relays).chain(uploads).collect()
    }

    /// Applies a record. One about something that is not there has no effect, so a replay may start at any release.
    pub fn apply(&mut self, record: Record) {
        match record {
            Record::Version(name, version) => {
                if let Some(id) = version.upload_id() {
                    self.close_upload(name.clone(), id.to_owned());
                }
                self.change_key(name, |key| key.version = Some(Rc::new(version)));
            }
            Record::Clean(name, sequence) => self.change_key(name, |key| match &mut key.version {
                Some(newer) if newer.sequence > sequence => {
                    let newer = Rc::make_mut(newer);
                    (newer.dirty_sequence, newer.dirty_since_ms) =
                        (sequence + 1, newer.modified_ms);
                }
                version => *version = None,
            }),
            Record::Attempt(name, attempt) => self.change_key(name, |key| {
                key.attempts.retain(|other| other.id != attempt.id);
                key.attempts.push(attempt);
            }),
            Record::Resolve(name, id) => {
                self.timers.remove(&Timer::Attempt(name.clone(), id));
                self.change_key(name, |key| key.attempts.retain(|attempt| attempt.id != id));
            }
            Record::OpenRelay(name, id) => self.change_relay(name, id, true),
            Record::CloseRelay(name, id) => {
                self.timers.remove(&Timer::Relay(name.clone(), id));
                self.change_relay(name, id, false);
            }
            Record::OpenUpload(name, id, headers) => {
                if !self.uploads.contains_key(&(name.clone(), id.clone())) {
                    self.size.add(Size::of(&name, &(&id, &headers), []));
                    self.uploads.insert((name, id), Upload { headers, parts: BTreeMap::new() });
                }
            }
            Record::Part(name, id, part) => self.put_part(&(name, id), part),
            Record::CloseUpload(name, id) => self.close_upload(name, id),
            Record::Moved(name, blob) => self.move_blob(name, &blob),
        }
    }

    fn change_key(&mut self, name: Name, change: impl FnOnce(&mut KeyState)) {
        let mut key = self.keys.remove(&name).unwrap_or_default();
        self.size.subtract(Size::of_key(&name, &key));
        change(&mut key);
        self.size.add(Size::of_key(&name, &key));
        if key.version.is_some() || !key.attempts.is_empty() {
            self.keys.insert(name, key);
        }
    }

    fn change_relay(&mut self, name: Name, id: u64, is_open: bool) {
        let (mut ids, size) =
            (self.relays.remove(&name).unwrap_or_default(), Size::of(&name, &id, []));
        if ids.contains(&id) {
            ids.retain(|other| *other != id);
            self.size.subtract(size);
        }
        if is_open {
            ids.push(id);
            self.size.add(size);
        }
        if !ids.is_empty() {
            self.relays.insert(name, ids);
        }
    }

    fn put_part(&mut self, upload: &(Name, String), part: Part) {
        let Some(Upload { parts, .. }) = self.uploads.get_mut(upload) else { return };
        self.size.add(Size::of_part(upload, &part));
        if let Some(old) = parts.insert(part.number, part) {
            self.size.subtract(Size::of_part(upload, &old));
        }
    }

    fn close_upload(&mut self, name: Name, id: String) {
        self.timers.remove(&Timer::Upload(name.clone(), id.clone()));
        let Some((key, upload)) = self.uploads.remove_entry(&(name, id)) else { return };
        self.size.subtract(Size::of(&key.0, &(&key.1, &upload.headers), []));
        upload.parts.values().for_each(|part| self.size.subtract(Size::of_part(&key, part)));
    }

    /// The record that changes nothing, except that `new` holds the bytes of the blob `old`. It repeats a version or a
    /// part, as a snapshot does, so every release can read it. `None` if the key no longer needs that blob.
    pub fn record_replacing(&self, name: &Name, old: BlobId, new: &Blob) -> Option<Record> {
        if let Some(((name, id), part)) = self.part_replacing(name, old, new) {
            return Some(Record::Part(name, id, part));
        }
        let version = self.version(name).filter(|it| it.blobs().any(|blob| blob.id == old))?;
        let mut version = Version::clone(version);
        version.replace_blob(old, new);
        Some(Record::Version(name.clone(), version))
    }

    /// The open upload that has the blob `old`, and its part with `new` instead.
    fn part_replacing(
        &self,
        name: &Name,
        old: BlobId,
        new: &Blob,
    ) -> Option<((Name, String), Part)> {
        let uploads = self.uploads.range((name.clone(), String::new())..);
        uploads.take_while(|((other, _), _)| other == name).find_map(|(key, upload)| {
            let part = upload.parts.values().find(|it| it.content.is_blob(old))?;
            Some((key.clone(), Part { content: Content::Staged(new.clone()), ..part.clone() }))
        })
    }

    fn move_blob(&mut self, name: Name, blob: &Blob) {
        match self.part_replacing(&name, blob.id, blob) {
            Some((upload, part)) => self.put_part(&upload, part),
            None => self.change_key(name, |key| {
                key.version
                    .iter_mut()
                    .for_each(|version| Rc::make_mut(version).replace_blob(blob.id, blob));
            }),
        }
    }
}

impl Size {
    /// What an entry, its record's variant and the version bytes take.
    const RECORD_OVERHEAD_BYTES: usize = 8;
    /// What an entry takes to name a blob, at most.
    const BLOB_OVERHEAD_BYTES: u64 = 32;

    fn of<'a>(
        name: &Name,
        fields: &impl serde::Serialize,
        blobs: impl IntoIterator<Item = &'a Blob>,
    ) -> Size {
        let record_bytes =
            (Size::RECORD_OVERHEAD_BYTES + crate::wire::size(&(name, fields))) as u64;
        let mut size = Size { record_bytes, blob_bytes: 0 };
        for blob in blobs {
            size.add(Size { record_bytes: Size::BLOB_OVERHEAD_BYTES, blob_bytes: blob.length });
        }
        size
    }

    fn of_key(name: &Name, key: &KeyState) -> Size {
        let mut size = Size::default();
        key.version.iter().for_each(|it| size.add(Size::of(name, &**it, it.blobs())));
        key.attempts.iter().for_each(|attempt| size.add(Size::of(name, attempt, [])));
        size
    }

    fn of_part((name, id): &(Name, String), part: &Part) -> Size {
        Size::of(name, &(id, part), part.content.blob())
    }

    fn add(&mut self, other: Size) {
        self.record_bytes += other.record_bytes;
        self.blob_bytes += other.blob_bytes;
    }

    fn subtract(&mut self, other: Size) {
        self.record_bytes -= other.record_bytes;
        self.blob_bytes -= other.blob_bytes;
    }
}
