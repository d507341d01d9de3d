//! Resolves ambiguous completions of multipart uploads before their hold ends.
//!
//! An upload is completed or aborted only once. So when its ID is gone, a completion that is still on its way fails with
//! `NoSuchUpload`, and can no longer undo a later write. The ID is known to be gone when a repeated completion succeeds,
//! when an abort succeeds, and when any request gets `NoSuchUpload`.
//! Attempts that cannot be resolved this way wait for their hold.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use http::Method;
use nilas_base::doubled;
use nilas_ec::partition::{Action, Attempt, Name, Record, Timer, Version};
use nilas_origin::OriginRequest;

use super::Partition;
use crate::deferred::is_deferred;
use crate::multipart::{RESULT_BYTES_MAX, ResultDocument};
use crate::request;
use crate::service::Service;

/// How often an upload that is no longer needed is aborted before it is left to the bucket's lifecycle rules.
const ABORT_TRIES_MAX: u32 = 10;
const ABORT_PAUSE_MIN: Duration = Duration::from_secs(1);
const ABORT_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The unresolved attempts that end with an upload, by key and attempt ID, each with the upload's ID.
#[derive(Default)]
pub(super) struct Completions(RefCell<BTreeMap<(Name, u64), String>>);

/// The outcome of an abort.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Abort {
    /// The origin no longer has the upload.
    Gone,
    /// The origin will not abort it.
    Refused,
    /// It may work later.
    Failed,
}

impl Partition {
    /// Starts the hold of an attempt that has ended ambiguously. With `upload_id`, the attempt is resolved as soon as
    /// that upload is gone.
    pub(super) fn hold(self: &Rc<Self>, name: &Name, attempt: &Attempt, upload_id: Option<&str>) {
        // It stands for the earlier ones of its kind, whose holds end sooner.
        for earlier in self.attempts(name) {
            if earlier.id != attempt.id
                && (earlier.version, &earlier.action) == (attempt.version, &attempt.action)
                && self.upload_of(name, earlier.id).as_deref() == upload_id
            {
                self.append(Record::Resolve(name.clone(), earlier.id));
            }
        }
        self.restart_timer(Timer::Attempt(name.clone(), attempt.id));
        let Some(upload_id) = upload_id else { return };
        self.note_completion(name, attempt.id, upload_id);
        // The abort for a version that was replaced meanwhile may have ended before this attempt did.
        if self.state().version(name).is_none_or(|it| it.sequence != attempt.version) {
            self.abort_upload(name, upload_id.to_owned());
        }
    }

    /// Called when the origin has taken all parts of a version for the client's own upload, from this owner. That upload
    /// was thus open during all attempts of earlier owners, and is the one that they tried to complete. The log does not
    /// say which upload an attempt completes, but owners create another one only after the client's is gone.
    pub(super) fn adopt_completions(&self, name: &Name, version: &Version, upload_id: &str) {
        // In a log that release 28b3ed13 wrote, an upload that was still open may have been replaced if the key was dirty.
        if version.dirty_sequence != version.sequence || !ends_atomically(upload_id) {
            return;
        }
        for attempt in self.attempts(name) {
            if attempt.version == version.sequence && matches!(attempt.action, Action::Complete(_))
            {
                self.note_completion(name, attempt.id, upload_id);
            }
        }
    }

    /// Resolves the attempts to complete an upload that the origin no longer has.
    pub(super) fn upload_is_gone(self: &Rc<Self>, name: &Name, upload_id: &str) {
        for attempt in self.attempts(name) {
            if self.upload_of(name, attempt.id).as_deref() == Some(upload_id) {
                self.completions.0.borrow_mut().remove(&(name.clone(), attempt.id));
                self.append(Record::Resolve(name.clone(), attempt.id));
            }
        }
    }

    /// Aborts the upload of a key's version, which is about to be replaced or discarded.
    pub(super) fn abandon_upload_of(self: &Rc<Self>, name: &Name) {
        let id = self.state().version(name).and_then(|it| it.upload_id().map(str::to_owned));
        if let Some(id) = id.filter(|id| !is_deferred(id)) {
            self.abort_upload(name, id);
        }
    }

    /// Aborts an upload in the background.
    pub(super) fn abort_upload(self: &Rc<Self>, name: &Name, id: String) {
        let (service, partition) = (Rc::clone(&self.service), Rc::downgrade(self));
        let name = name.clone();
        self.service.shard.spawn(async move {
            for failures in 0..ABORT_TRIES_MAX {
                match abort(&service, &name, &id).await {
                    Abort::Gone => {
                        if let Some(owner) = partition.upgrade().filter(|it| !it.log.is_closed()) {
                            owner.upload_is_gone(&name, &id);
                        }
                        return;
                    }
                    Abort::Refused => return,
                    Abort::Failed => {}
                }
                let pause = doubled(ABORT_PAUSE_MIN, failures, ABORT_PAUSE_MAX);
                service.shard.reactor.sleep(pause).await;
            }
        });
    }

    fn attempts(&self, name: &Name) -> Vec<Attempt> {
        self.state().keys().get(name).map(|key| key.attempts.clone()).unwrap_or_default()
    }

    fn upload_of(&self, name: &Name, attempt_id: u64) -> Option<String> {
        self.completions.0.borrow().get(&(name.clone(), attempt_id)).cloned()
    }

    fn note_completion(&self, name: &Name, attempt_id: u64, upload_id: &str) {
        let (mut completions, state) = (self.completions.0.borrow_mut(), self.state());
        // Forgets those that were resolved in other ways.
        completions.retain(|(name, id), _| {
            state.keys().get(name).is_some_and(|key| key.attempts.iter().any(|it| it.id == *id))
        });
        completions.insert((name.clone(), attempt_id), upload_id.to_owned());
    }
}

/// Sends one AbortMultipartUpload.
pub(super) async fn abort(service: &Service, name: &Name, upload_id: &str) -> Abort {
    let query = request::upload_query(upload_id);
    let request =
        OriginRequest::for_object(Method::DELETE, &name.bucket, &name.key).with_raw_query(query);
    let Ok(mut answer) = service.forward(request, true).await else { return Abort::Failed };
    match answer.status {
        200..300 => Abort::Gone,
        404 => match service.local.collect(&mut answer, RESULT_BYTES_MAX).await {
            Ok(body) if ResultDocument::parse(&body).code.as_deref() == Some("NoSuchUpload") => {
                Abort::Gone
            }
            Ok(_) => Abort::Refused,
            Err(_) => Abort::Failed,
        },
        408 | 409 | 429 | 500.. => Abort::Failed,
        _ => Abort::Refused,
    }
}

/// Whether a completion cannot take effect once its upload is gone, even if it was already running. SeaweedFS reads the
/// parts and then writes the object, and nothing stops it in between, so there only a completion that the origin has itself
/// ended with an error is resolved early. It is recognised by its IDs, because a proxy can change its headers: the key's
/// SHA-1, an underscore and a random suffix.
pub(super) fn ends_atomically(upload_id: &str) -> bool {
    let hash = upload_id.split_once('_').map_or(upload_id, |(hash, _)| hash);
    hash.len() != 40 || !hash.bytes().all(|byte| byte.is_ascii_hexdigit())
}
