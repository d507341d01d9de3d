//! Brings the parts of multipart uploads to the origin, as soon as they are staged. A part changes no key, so it is not an
//! attempt. Which parts the origin has is not logged either: a new owner sends them again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::Method;
use nilas_base::Monotonic;
use nilas_ec::partition::{Name, Part, Record, Reply, Selector};
use nilas_origin::OriginRequest;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::flush::Flushing;
use super::propagate::Work;
use super::send::{SendFailure, Sent};
use super::{FLUSH_TIME_MAX, Partition};
use crate::call::PartClaim;
use crate::multipart::tee::CLAIM_TIME;
use crate::{deferred, request};

const PARTS_AT_ONCE: usize = 16;
/// The longest pause after a part has failed.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The MD5 of a part as the origin has it. It is locked while the part is sent.
type SentPart = Arc<Mutex<Option<[u8; 16]>>>;

/// By upload ID and part number.
#[derive(Default)]
pub(super) struct SentParts(RefCell<BTreeMap<String, BTreeMap<u16, SentPart>>>);

impl SentParts {
    fn get(&self, upload_id: &str, number: u16) -> SentPart {
        Arc::clone(
            self.0.borrow_mut().entry(upload_id.to_owned()).or_default().entry(number).or_default(),
        )
    }

    pub(super) fn forget(&self, upload_id: &str) {
        self.0.borrow_mut().remove(upload_id);
    }
}

/// The parts that their receivers are sending, by the claim's ID.
#[derive(Default)]
pub(super) struct Claims(RefCell<BTreeMap<u64, Claim>>);

struct Claim {
    sent: OwnedMutexGuard<Option<[u8; 16]>>,
    expires_at: Monotonic,
}

impl Claims {
    pub(super) fn end(&self, id: u64, md5: Option<[u8; 16]>) {
        if let Some(mut claim) = self.0.borrow_mut().remove(&id) {
            *claim.sent = md5;
        }
    }
}

impl Partition {
    /// Leaves the first sending of a part to its receiver, and returns the origin's ID of the upload.
    pub(super) async fn claim_part(&self, claim: &PartClaim) -> Option<String> {
        let PartClaim { name, upload_id, number, id } = claim;
        let expires_at = self.service.local.now().after(CLAIM_TIME);
        let origin_id =
            self.origin_upload_id(name, upload_id, 0, &Work::urgent(self)).await.ok()?;
        let sent = self.sent_parts.get(&origin_id, *number).try_lock_owned().ok()?;
        if sent.is_some() || self.log.is_closed() || !self.is_upload_open(name, upload_id) {
            return None;
        }
        self.claims.0.borrow_mut().insert(*id, Claim { sent, expires_at });
        Some(origin_id)
    }

    pub(super) fn renew_claim(&self, id: u64) -> Reply {
        if let Some(claim) = self.claims.0.borrow_mut().get_mut(&id) {
            claim.expires_at = self.service.local.now().after(CLAIM_TIME);
        }
        Reply::Done
    }

    /// Lets a part go to the origin without being logged, unless a logged one would be sent over it.
    pub(super) fn bypass_part(&self, name: Name, upload_id: String, number: u16) -> Reply {
        match self.state().uploads().get(&(name, upload_id)) {
            Some(upload) if !upload.parts.contains_key(&number) => Reply::Relay,
            _ => Reply::Refused,
        }
    }

    pub(super) fn expire_claims(&self) {
        let now = self.service.local.now();
        self.claims.0.borrow_mut().retain(|_, it| now < it.expires_at && !self.log.is_closed());
    }

    /// Forgets the parts of uploads that have ended.
    pub(super) fn forget_ended_uploads(self: &Rc<Self>) {
        let backings = self.release_backings();
        let (mut sent, state) = (self.sent_parts.0.borrow_mut(), self.state());
        if !sent.is_empty() {
            let completed =
                state.keys().values().filter_map(|key| key.version.as_deref()?.upload_id());
            let open = state.uploads().keys().map(|(_, id)| id).chain(&backings);
            let needed: BTreeSet<&str> = open.map(String::as_str).chain(completed).collect();
            sent.retain(|id, parts| {
                needed.contains(id.as_str()) || parts.values().any(|it| Arc::strong_count(it) > 1)
            });
        }
    }

    /// Sends a part of an open upload in the background, until the origin has it or refuses it.
    pub(super) fn propagate_part(self: &Rc<Self>, name: &Name, id: &str, number: u16) {
        let (partition, upload) = (Rc::clone(self), (name.clone(), id.to_owned()));
        let since_ms = self.service.shard.reactor.clock().wall().0;
        self.service.shard.spawn(async move {
            let (name, id) = &upload;
            for failures in 1.. {
                let part = partition
                    .state()
                    .uploads()
                    .get(&upload)
                    .and_then(|it| it.parts.get(&number).cloned());
                let Some(part) = part.filter(|_| !partition.log.is_closed()) else { return };
                if deferred::may_become_put(
                    &partition.service,
                    name,
                    (id, number),
                    part.content.length(),
                ) {
                    return;
                }
                let sending = async {
                    let work = Work::default();
                    let id = partition.origin_upload_id(name, id, since_ms, &work).await?;
                    partition.ensure_part(name, &id, &part, since_ms, &work).await
                };
                if !is_transient(&Box::pin(sending).await) {
                    return;
                }
                partition.service.shard.reactor.sleep(partition.pause(failures, PAUSE_MAX)).await;
            }
        });
    }

    /// Sends the parts that the origin does not have. After a failure, those in flight go on to their ends.
    pub(super) async fn send_parts(
        &self,
        name: &Name,
        id: &str,
        parts: &[Part],
        since_ms: u64,
        work: &Work,
    ) -> Sent<()> {
        let outcome = RefCell::new(Ok(()));
        let sending = stream::iter(parts).for_each_concurrent(PARTS_AT_ONCE, async |part| {
            if outcome.borrow().is_ok()
                && let Err(failure) = self.ensure_part(name, id, part, since_ms, work).await
            {
                *outcome.borrow_mut() = Err(failure);
            }
        });
        sending.await;
        outcome.into_inner()
    }

    async fn ensure_part(
        &self,
        name: &Name,
        id: &str,
        part: &Part,
        since_ms: u64,
        work: &Work,
    ) -> Sent<()> {
        let sent = self.sent_parts.get(id, part.number);
        if *sent.lock().await == Some(part.md5) {
            return Ok(());
        }
        let _turn = self.turn(name, since_ms, Some(&part.content), work).await;
        let mut sent = sent.lock().await;
        // While it waited, the part may have been sent, replaced or dropped.
        let Some(part) = self.current_part(name, part).filter(|_| *sent != Some(part.md5)) else {
            return Ok(());
        };
        if self.log.is_closed() {
            return Err(SendFailure::Declined);
        }
        let query = request::part_query(id, part.number);
        *sent = None;
        let request =
            OriginRequest::for_object(Method::PUT, &name.bucket, &name.key).with_raw_query(query);
        let result = self.scheduled(work, pin!(self.send_part(name, request, &part, false))).await;
        self.service.gate(&name.bucket).note_origin(result != Err(SendFailure::Down));
        *sent = result.is_ok().then_some(part.md5);
        result
    }

    /// The part with its present holders, if an upload to the key or its version still has it.
    fn current_part(&self, name: &Name, part: &Part) -> Option<Part> {
        let state = self.state();
        let uploads = state
            .uploads()
            .range((name.clone(), String::new())..)
            .take_while(|((it, _), _)| it == name);
        let completed =
            state.version(name).and_then(|version| version.object.as_ref()).and_then(|object| {
                let index =
                    object.parts().binary_search_by_key(&part.number, |it| it.number).ok()?;
                Some(&object.parts()[index])
            });
        let mut candidates =
            uploads.filter_map(|(_, upload)| upload.parts.get(&part.number)).chain(completed);
        candidates.find(|it| (it.md5, &it.checksum) == (part.md5, &part.checksum)).cloned()
    }

    /// Sends an upload's parts, and closes it. One that is already completed has its key flushed.
    pub(super) async fn flush_upload(self: &Rc<Self>, name: &Name, id: &str) -> Reply {
        if self.state().version(name).is_some_and(|version| version.upload_id() == Some(id)) {
            return self.flush(&Selector::Key(name.clone())).await;
        }
        let (_flushing, upload) =
            (Flushing::new(self, name, Some(id)), (name.clone(), id.to_owned()));
        let (reactor, work) = (&self.service.shard.reactor, Work::urgent(self));
        let sending = async {
            for failures in 1.. {
                let parts = self
                    .state()
                    .uploads()
                    .get(&upload)
                    .map(|it| it.parts.values().cloned().collect::<Vec<_>>());
                let Some(parts) = parts else { break };
                let sent = match self.hand_over(name, id, &work).await {
                    Ok(id) => self.send_parts(name, &id, &parts, 0, &work).await,
                    Err(SendFailure::Stuck(reason)) => {
                        tracing::warn!(
                            bucket = name.bucket,
                            key = name.key,
                            "an incomplete multipart upload cannot be moved to the origin, so its \
                             client must start again: {reason}; check the node's permissions"
                        );
                        break;
                    }
                    Err(failure) => Err(failure),
                };
                // The origin reports a part that it has refused as missing.
                if !is_transient(&sent) || self.log.is_closed() {
                    break;
                }
                reactor.sleep(self.pause(failures, Duration::from_secs(1))).await;
            }
        };
        if reactor.timeout(FLUSH_TIME_MAX, Box::pin(sending)).await.is_err() {
            return Reply::Timeout;
        }
        if self.state().uploads().contains_key(&upload) {
            self.append(Record::CloseUpload(upload.0, upload.1));
        }
        Reply::Done
    }
}

fn is_transient(sent: &Sent<()>) -> bool {
    use SendFailure::{Ambiguous, Conflict, Declined, Down};
    matches!(sent, Err(Down | Declined | Conflict | Ambiguous))
}
