//! The owner's side of [`crate::deferred`] uploads. It creates an upload at the origin when the first part is to be sent.
//! That upload's ID is only in memory until a version or an alias names it: a new owner sends all parts again anyway, so
//! it creates another one.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use nilas_ec::partition::{Body, Headers, Name, Object, Part, Record, Reply};
use tokio::sync::Mutex;

use super::Partition;
use super::propagate::Work;
use super::send::{SendFailure, Sent};
use crate::deferred::{alias, is_deferred};

/// The origin's upload for a deferred one.
#[derive(Default)]
struct Backing {
    origin_id: Option<String>,
    /// Whether a version or an alias may name it, so that it must not be aborted when the deferred upload ends.
    is_shared: bool,
    has_alias: bool,
}

/// It is locked while the upload or its alias is created.
type LockedBacking = Rc<Mutex<Backing>>;

/// By key and deferred ID.
#[derive(Default)]
pub(super) struct Backings(RefCell<BTreeMap<(Name, String), LockedBacking>>);

impl Backings {
    fn get(&self, name: &Name, id: &str) -> LockedBacking {
        Rc::clone(self.0.borrow_mut().entry((name.clone(), id.to_owned())).or_default())
    }
}

impl Partition {
    pub(super) fn close_deferred(self: &Rc<Self>, name: Name, id: String) -> Reply {
        if !is_deferred(&id) || !self.is_upload_open(&name, &id) {
            return Reply::Relay;
        }
        self.append(Record::CloseUpload(name, id));
        Reply::Done
    }

    /// The origin's ID for any upload that is open or is the key's version.
    pub(super) async fn origin_upload_id(
        &self,
        name: &Name,
        id: &str,
        since_ms: u64,
        work: &Work,
    ) -> Sent<String> {
        if !is_deferred(id) {
            return Ok(id.to_owned());
        }
        let backing = self.backings.get(name, id);
        if let Some(origin_id) = &backing.lock().await.origin_id {
            return Ok(origin_id.clone());
        }
        let _turn = self.turn(name, since_ms, None, work).await;
        let mut backing = backing.lock().await;
        if let Some(origin_id) = &backing.origin_id {
            return Ok(origin_id.clone());
        }
        let headers = self.upload_headers(name, id).ok_or(SendFailure::Declined)?;
        let created = self.create_upload(name, &headers).await;
        self.service.gate(&name.bucket).note_origin(created != Err(SendFailure::Down));
        Ok(backing.origin_id.insert(created?).clone())
    }

    /// The same for a caller that goes on to complete or abort the origin's upload.
    pub(super) async fn take_origin_upload(
        &self,
        name: &Name,
        id: &str,
        since_ms: u64,
        work: &Work,
    ) -> Sent<String> {
        let backing = self.backings.get(name, id);
        let origin_id = self.origin_upload_id(name, id, since_ms, work).await?;
        backing.lock().await.is_shared = true;
        Ok(origin_id)
    }

    /// The headers that an upload was created with; `None` if this owner no longer needs it.
    fn upload_headers(&self, name: &Name, id: &str) -> Option<Headers> {
        if self.log.is_closed() {
            return None;
        }
        let state = self.state();
        if let Some(upload) = state.uploads().get(&(name.clone(), id.to_owned())) {
            return Some(upload.headers.clone());
        }
        let version = state.version(name).filter(|version| version.upload_id() == Some(id))?;
        Some(version.object.as_ref()?.headers.clone())
    }

    /// The origin's ID under which the rest of an open upload is relayed. A deferred upload gets its alias.
    pub(super) async fn hand_over(
        self: &Rc<Self>,
        name: &Name,
        id: &str,
        work: &Work,
    ) -> Sent<String> {
        if !is_deferred(id) {
            return Ok(id.to_owned());
        }
        let backing = self.backings.get(name, id);
        self.take_origin_upload(name, id, 0, work).await?;
        let mut backing = backing.lock().await;
        let own = backing.origin_id.clone().expect("it was created above");
        if backing.has_alias {
            return Ok(own);
        }
        let creation = alias::creation(&self.service, name, id, &own);
        let alias = Name::new(&creation.bucket, creation.key.as_deref().unwrap_or_default());
        let named = match self.send(&alias, creation).await {
            Ok(_) => own.clone(),
            // An earlier try or another owner has created it.
            Err(SendFailure::Condition) => {
                let named = alias::read(&self.service, name, id).await;
                named.ok().flatten().ok_or(SendFailure::Declined)?
            }
            Err(failure) => return Err(failure),
        };
        if named != own {
            self.abort_upload(name, own);
        }
        backing.has_alias = true;
        Ok(backing.origin_id.insert(named).clone())
    }

    /// Makes a completed object name the origin's upload, if that exists yet. Later owners can then go on with it.
    pub(super) fn name_origin_upload(&self, name: &Name, object: &mut Object) {
        if let Body::Parts { upload_id, .. } = &mut object.body
            && is_deferred(upload_id)
            && let Ok(mut backing) = self.backings.get(name, upload_id).try_lock()
            && let Some(origin_id) = backing.origin_id.clone()
        {
            backing.is_shared = true;
            *upload_id = origin_id;
        }
    }

    /// A completion logs the version and then closes the deferred upload, and the previous owner may have failed in
    /// between. Repairs rely on each blob being named once.
    pub(super) fn close_completed_uploads(self: &Rc<Self>) {
        let mut completed = Vec::new();
        for ((name, id), upload) in self.state().uploads() {
            let Some(version) = self.state().version(name).cloned() else { continue };
            let blobs: BTreeSet<_> = version.blobs().map(|blob| blob.id).collect();
            let is_used =
                |part: &Part| part.content.blob().is_some_and(|it| blobs.contains(&it.id));
            if upload.parts.values().any(is_used) {
                completed.push(Record::CloseUpload(name.clone(), id.clone()));
            }
        }
        completed.into_iter().for_each(|record| self.append(record));
    }

    /// Aborts the origin's uploads that nothing needs any more. Returns the IDs of the others, unless they are locked.
    pub(super) fn release_backings(self: &Rc<Self>) -> Vec<String> {
        let mut backings = self.backings.0.borrow_mut();
        backings.retain(|(name, id), backing| {
            let Some(backing) = Rc::get_mut(backing).map(Mutex::get_mut) else { return true };
            let is_needed = self.upload_headers(name, id).is_some();
            if !is_needed
                && !backing.is_shared
                && let Some(origin_id) = backing.origin_id.take()
            {
                self.abort_upload(name, origin_id);
            }
            is_needed
        });
        backings.values().filter_map(|it| it.try_lock().ok()?.origin_id.clone()).collect()
    }
}
