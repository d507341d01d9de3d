//! Brings the parts of multipart uploads to the origin, as soon as they are staged. A part changes no key, so it is not an
//! attempt. Which parts the origin has is not logged either: a new owner sends them again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::Method;
use nilas_ec::partition::{Name, Part, Record, Reply, Selector};
use tokio::sync::Mutex;

use super::flush::Flushing;
use super::propagate::Work;
use super::send::{SendFailure, Sent};
use super::{FLUSH_TIME_MAX, Partition};
use crate::request;

const PARTS_AT_ONCE: usize = 16;
/// The longest pause after a part has failed.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The MD5 of a part as the origin has it. It is locked while the part is sent.
type SentPart = Rc<Mutex<Option<[u8; 16]>>>;

/// By upload ID and part number.
#[derive(Default)]
pub(super) struct SentParts(RefCell<BTreeMap<String, BTreeMap<u16, SentPart>>>);

impl SentParts {
    fn get(&self, upload_id: &str, number: u16) -> SentPart {
        Rc::clone(
            self.0.borrow_mut().entry(upload_id.to_owned()).or_default().entry(number).or_default(),
        )
    }

    pub(super) fn forget(&self, upload_id: &str) {
        self.0.borrow_mut().remove(upload_id);
    }
}

impl Partition {
    /// Forgets the parts of uploads that have ended.
    pub(super) fn forget_ended_uploads(&self) {
        let (mut sent, state) = (self.sent_parts.0.borrow_mut(), self.state());
        if !sent.is_empty() {
            let completed =
                state.keys().values().filter_map(|key| key.version.as_deref()?.upload_id());
            let needed: BTreeSet<&str> =
                state.uploads().keys().map(|(_, id)| id.as_str()).chain(completed).collect();
            sent.retain(|id, parts| {
                needed.contains(id.as_str()) || parts.values().any(|it| Rc::strong_count(it) > 1)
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
                if !is_transient(
                    &Box::pin(partition.ensure_part(name, id, &part, since_ms, &Work::default()))
                        .await,
                ) {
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
        let query = format!("partNumber={}&{}", part.number, request::upload_query(id));
        *sent = None;
        let result = self
            .send_part(request::object(Method::PUT, &name.bucket, &name.key, query), &part, false)
            .await;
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
                let sent = self.send_parts(name, id, &parts.unwrap_or_default(), 0, &work).await;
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
