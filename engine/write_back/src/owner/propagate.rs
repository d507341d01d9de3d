//! Brings dirty keys to the origin. Each has a task, which sends its newest version in one attempt at a time. An attempt is
//! logged before it is sent, and signed with an earlier date, so a later owner knows of it and of how long it can take.

use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

use http::Method;
use nilas_base::{Monotonic, doubled};
use nilas_ec::mutation::Mutation;
use nilas_ec::partition::{Action, Attempt, Body, Content, Name, Record, Version};
use nilas_origin::{Class, OriginRequest, Ticket};
use tokio::sync::Notify;

use super::offers::Offer;
use super::resolve::{self, Abort};
use super::send::{SendFailure, Sent, completion_document};
use super::stuck::{self, Failing};
use super::{FLUSH_TIME_MAX, Partition};
use crate::deferred::is_deferred;
use crate::gate::{Rank, STAGED_WEIGHT, Turn, Urgency};
use crate::request::{self, set_header};

/// The pauses after failures double from the first to the last.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The longest pause while the origin is down, when a try costs it nothing.
const DOWN_PAUSE_MAX: Duration = Duration::from_secs(4);
/// The longest pause while somebody waits.
const URGENT_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Failures that a HEAD or sending parts again should fix. After so many in a row, a key is stuck.
const QUICK_RETRIES_MAX: u32 = 8;
/// SeaweedFS fails `If-None-Match: *` for an absent key that is the directory of others. After so many such failures,
/// a PUT goes without a condition. Like a completion, it then delays every other version while it is unresolved. A
/// completion fails either way, so its key is stuck.
const ABSENT_REFUSALS_MAX: u32 = 3;
const MISSING_STORES_REASON: &str = "too many of its fragments are lost, or are on missing stores";
const DIRECTORY_REASON: &str = "the origin has no such key but refuses to create it; if it has a directory of that \
    name, write the object again with a single PUT";

/// What others know of a key's task.
#[derive(Default)]
pub(super) struct Work {
    /// The key has a new version, none, or an attempt less.
    pub(super) changed: Notify,
    /// Somebody has begun to wait for it.
    hurried: Notify,
    urgent_until: Cell<Option<Monotonic>>,
    /// Applies until then.
    urgency: Cell<Urgency>,
    /// The sequence number of a version that is stuck, and why.
    stuck: RefCell<Option<(u64, String)>>,
    /// The failures that may still pass by themselves.
    failing: RefCell<Option<Failing>>,
    /// The failures in a row, and the cause of the last.
    last_failure: Cell<Option<(u32, &'static str)>>,
}

impl Work {
    /// For sending that somebody waits for from the start.
    pub(super) fn urgent(partition: &Partition) -> Work {
        let until = partition.service.local.now().after(FLUSH_TIME_MAX);
        Work {
            urgent_until: Cell::new(Some(until)),
            urgency: Cell::new(Urgency::Awaited),
            ..Work::default()
        }
    }
}

/// What a key's task knows of the origin.
#[derive(Default)]
struct Origin {
    /// The ETag that it last had.
    etag: Option<String>,
    /// Whether that must be looked up first.
    is_doubted: bool,
    /// The failed conditions since it was last seen to have the key.
    absent_refusals: u32,
    /// An upload that stands in for a lost or deferred one, with its version's sequence number.
    upload: Option<(u64, String)>,
    /// The sequence number of a version that needs a new upload.
    lost_upload: Option<u64>,
    /// An upload that has met a conflict. It is aborted before another one is created, which `resolve` relies on.
    conflicting_upload: Option<String>,
}

impl Origin {
    /// Whether the next PUT has `If-None-Match: *`, without a HEAD before it.
    fn is_presumed_absent(&self) -> bool {
        self.etag.is_none() && !self.is_doubted && self.absent_refusals < ABSENT_REFUSALS_MAX
    }
}

impl Partition {
    /// Makes sure that a key has a task, if it is dirty.
    pub(super) fn propagate(self: &Rc<Self>, name: &Name) {
        if !self.work.borrow().contains_key(name) {
            let work = Rc::new(Work::default());
            self.work.borrow_mut().insert(name.clone(), Rc::clone(&work));
            self.service.shard.spawn(Rc::clone(self).run(name.clone(), work));
        }
    }

    /// Puts a key ahead of those that nobody waits for, and ends its pause.
    pub(super) fn hurry(&self, name: &Name) {
        self.hurry_as(name, Urgency::Flushed);
    }

    pub(super) fn hurry_as(&self, name: &Name, urgency: Urgency) {
        if let Some(work) = self.work.borrow().get(name) {
            work.urgency.set(self.urgency(work).min(urgency));
            work.urgent_until.set(Some(self.service.local.now().after(FLUSH_TIME_MAX)));
            work.hurried.notify_waiters();
        }
    }

    /// Wakes all tasks, so that they end.
    pub(super) fn wake_tasks(&self) {
        for work in self.work.borrow().values() {
            work.changed.notify_waiters();
            work.hurried.notify_waiters();
        }
    }

    pub(super) fn stuck_reason(&self, name: &Name) -> Option<String> {
        let work = Rc::clone(self.work.borrow().get(name)?);
        let sequence = self.state().version(name)?.sequence;
        if let Some((_, reason)) = work.stuck.borrow().as_ref().filter(|it| it.0 == sequence) {
            return Some(reason.clone());
        }
        let reason =
            work.failing.borrow().as_ref()?.stuck_reason(sequence, self.service.local.now());
        let lacks_fragments = self.state().version(name)?.blobs().any(|blob| {
            let view = self.service.local.view();
            let holders = blob.holders.iter().flatten();
            holders.filter(|it| view.directory.find(it.store).is_some()).count() < blob.data.into()
        });
        reason.map(|reason| if lacks_fragments { MISSING_STORES_REASON } else { reason }.to_owned())
    }

    /// How often a key's upload has failed in a row, and why it did last.
    pub(super) fn last_failure(&self, name: &Name) -> Option<(u32, &'static str)> {
        self.work.borrow().get(name)?.last_failure.get()
    }

    fn is_urgent(&self, work: &Work) -> bool {
        work.urgent_until.get().is_some_and(|until| self.service.local.now() < until)
    }

    fn urgency(&self, work: &Work) -> Urgency {
        if self.is_urgent(work) { work.urgency.get() } else { Urgency::Background }
    }

    /// Waits for a key's turn at the origin.
    pub(super) async fn turn(
        &self,
        name: &Name,
        since_ms: u64,
        content: Option<&Content>,
        work: &Work,
    ) -> Turn {
        let weight = if content.and_then(Content::blob).is_some() { STAGED_WEIGHT } else { 1 };
        let gate = self.service.gate(&name.bucket);
        loop {
            let urgency = if self.log.is_closed() { Urgency::Awaited } else { self.urgency(work) };
            tokio::select! {
                biased;
                turn = gate.turn(Rank { urgency, since_ms }, weight) => return turn,
                () = work.hurried.notified(), if urgency != Urgency::Awaited => {}
            }
        }
    }

    /// Runs an upload as background work at the origin's scheduler, and promotes it once somebody waits for its key.
    pub(super) async fn scheduled<F: Future>(&self, work: &Work, upload: Pin<&mut F>) -> F::Output {
        let ticket = Ticket::new(Class::Background);
        let mut upload = pin!(ticket.clone().scope(upload));
        loop {
            if self.urgency(work) != Urgency::Background {
                ticket.promote(Class::Demand);
            }
            tokio::select! {
                biased;
                result = upload.as_mut() => return result,
                () = work.hurried.notified() => {}
            }
        }
    }

    /// The pause after so many failures in a row.
    pub(super) fn pause(&self, failures: u32, limit: Duration) -> Duration {
        self.service.local.jittered(doubled(PAUSE_MIN, failures, limit) / 2)
    }

    async fn run(self: Rc<Self>, name: Name, work: Rc<Work>) {
        let (mut origin, mut failures) = (Origin::default(), 0);
        let (gate, reactor) = (self.service.gate(&name.bucket), &self.service.shard.reactor);
        let mut retry = None;
        while !self.log.is_closed() {
            let Some(version) = self.state().version(&name).cloned() else { break };
            if self.is_quiet() {
                drop(retry.take());
                self.quiet_ended().await;
                continue;
            }
            // Before the delay, because an abort may end it.
            if let Some((_, id)) = origin.upload.take_if(|it| it.0 != version.sequence) {
                self.abort_upload(&name, id);
            }
            if self.state().keys()[&name].is_delayed() {
                drop(retry.take());
                work.changed.notified().await;
                continue;
            }
            let sent = self.send_version(&name, &version, &work, &mut origin).await;
            drop(retry.take());
            let failure = match sent {
                Ok(is_sent) => {
                    work.failing.borrow_mut().take_if(|_| is_sent);
                    work.last_failure.update(|last| last.filter(|_| !is_sent));
                    if is_sent && std::mem::take(&mut failures) > 0 && work.stuck.take().is_none() {
                        gate.recovered.notify_waiters();
                    }
                    continue;
                }
                Err(failure) => failure,
            };
            failures += 1;
            work.last_failure.set(Some((failures, failure.cause())));
            let Some(limit) = self.note_failure(&name, &version, &work, (&failure, failures))
            else {
                continue;
            };
            if self.state().version(&name).is_none_or(|newest| newest.sequence != version.sequence)
                && failures <= 2
            {
                continue;
            }
            let is_stuck = work.stuck.borrow().is_some();
            let is_urgent = self.is_urgent(&work);
            let pause = self.pause(failures, if is_urgent { URGENT_PAUSE_MAX } else { limit });
            let paused = async {
                reactor.sleep(pause).await;
                if failure == SendFailure::Declined && !is_urgent {
                    let rest = limit.saturating_sub(pause);
                    retry = reactor.timeout(rest, gate.retry.lock()).await.ok();
                }
            };
            tokio::select! {
                biased;
                () = work.hurried.notified() => {}
                () = work.changed.notified(), if is_stuck => {}
                () = gate.recovered.notified(), if !is_stuck => {}
                () = paused => {}
            }
        }
        origin.upload.into_iter().for_each(|(_, id)| self.abort_upload(&name, id));
        self.work.borrow_mut().remove(&name);
    }

    /// Returns the longest pause before the next try; `None` for none.
    fn note_failure(
        &self,
        name: &Name,
        version: &Version,
        work: &Work,
        (failure, failures): (&SendFailure, u32),
    ) -> Option<Duration> {
        if *failure != SendFailure::Condition || failures > 1 {
            self.service.shared.counters.upload_retries.add(1);
        }
        let now = self.service.local.now();
        let failing = Failing::after(work.failing.take(), failure, version.sequence, now);
        if let Some(reason) = failing.as_ref().and_then(|it| it.stuck_reason(version.sequence, now))
            && work.stuck.borrow().is_none()
            && self.service.gate(&name.bucket).take_warning()
        {
            warn_stuck(name, reason);
        }
        work.failing.replace(failing);
        let reason = match failure {
            SendFailure::Down => return Some(DOWN_PAUSE_MAX),
            SendFailure::Declined | SendFailure::Ambiguous | SendFailure::Failed => {
                return Some(PAUSE_MAX);
            }
            SendFailure::Stuck(reason) => reason.clone(),
            _ if failures <= 2 => return None,
            _ if failures <= QUICK_RETRIES_MAX => return Some(PAUSE_MIN),
            SendFailure::Condition => return Some(PAUSE_MAX),
            SendFailure::UploadLost | SendFailure::PartLost | SendFailure::Conflict => {
                stuck::reason(failure).to_owned()
            }
        };
        let is_current =
            self.state().version(name).is_some_and(|it| it.sequence == version.sequence);
        if is_current && work.stuck.replace(Some((version.sequence, reason.clone()))).is_none() {
            warn_stuck(name, &reason);
        }
        Some(PAUSE_MAX)
    }

    /// One try. Returns false if the version was replaced while it waited.
    async fn send_version(
        self: &Rc<Self>,
        name: &Name,
        version: &Version,
        work: &Work,
        origin: &mut Origin,
    ) -> Sent<bool> {
        let body = version.object.as_ref().map(|object| &object.body);
        let mut upload_id = None;
        if let Some(Body::Parts { .. }) = body {
            upload_id = Some(Box::pin(self.prepare_upload(name, version, work, origin)).await?);
        }
        let content = if let Some(Body::Whole(part)) = body { Some(&part.content) } else { None };
        let offer = match content.and_then(Content::blob) {
            Some(blob) => self.take_offer(blob.id, origin.is_presumed_absent()).await,
            None => None,
        };
        let _turn = match offer {
            Some(_) => None,
            None => Some(self.turn(name, version.dirty_since_ms, content, work).await),
        };
        // Repair may have moved its fragments meanwhile.
        let current =
            self.state().version(name).cloned().filter(|it| it.sequence == version.sequence);
        let Some(version) = current.filter(|_| !self.log.is_closed() && !self.is_quiet()) else {
            return Ok(false);
        };
        if let Some(id) = version.upload_id().filter(|id| upload_id.as_deref() == Some(*id)) {
            self.adopt_completions(name, &version, id);
        }
        let sent = {
            let mut attempt =
                Box::pin(self.attempt(name, &version, upload_id.as_deref(), offer, origin));
            self.scheduled(work, attempt.as_mut()).await
        };
        self.service.gate(&name.bucket).note_origin(sent != Err(SendFailure::Down));
        match (&sent, upload_id) {
            (Ok(()), id) => {
                origin.upload = None;
                id.iter().for_each(|id| self.upload_is_gone(name, id));
            }
            (Err(SendFailure::UploadLost), Some(id)) => {
                origin.lost_upload = Some(version.sequence);
                self.upload_is_gone(name, &id);
            }
            // S3 requires a new upload after a 409 for a conditional completion.
            (Err(SendFailure::Conflict), Some(id)) => {
                (origin.lost_upload, origin.conflicting_upload) =
                    (Some(version.sequence), Some(id));
            }
            (Err(SendFailure::Conflict), None) => return Err(SendFailure::Declined),
            (Err(SendFailure::PartLost), Some(id)) => self.sent_parts.forget(&id),
            _ => {}
        }
        sent.map(|()| true)
    }

    /// Has all parts of a version at the origin, and returns the ID of their upload.
    async fn prepare_upload(
        self: &Rc<Self>,
        name: &Name,
        version: &Version,
        work: &Work,
        origin: &mut Origin,
    ) -> Sent<String> {
        let object = version.object.as_ref().expect("a version with parts is an object");
        if origin.lost_upload == Some(version.sequence) {
            if let Some(id) = &origin.conflicting_upload {
                match resolve::abort(&self.service, name, id).await {
                    Abort::Gone => self.upload_is_gone(name, id),
                    Abort::Refused => {}
                    Abort::Failed => return Err(SendFailure::Declined),
                }
            }
            origin.conflicting_upload = None;
            origin.upload =
                Some((version.sequence, self.create_upload(name, &object.headers).await?));
            origin.lost_upload = None;
        }
        if origin.upload.is_none()
            && let Some(id) = version.upload_id().filter(|id| is_deferred(id))
        {
            let id = self.take_origin_upload(name, id, version.dirty_since_ms, work).await?;
            origin.upload = Some((version.sequence, id));
        }
        let id = origin
            .upload
            .as_ref()
            .map(|(_, id)| id.as_str())
            .or(version.upload_id())
            .unwrap_or_default()
            .to_owned();
        let sent =
            pin!(self.send_parts(name, &id, object.parts(), version.dirty_since_ms, work)).await;
        if sent == Err(SendFailure::UploadLost) {
            origin.lost_upload = Some(version.sequence);
            self.upload_is_gone(name, &id);
        }
        sent.map(|()| id)
    }

    async fn attempt(
        self: &Rc<Self>,
        name: &Name,
        version: &Version,
        upload_id: Option<&str>,
        offer: Option<Offer<'_>>,
        origin: &mut Origin,
    ) -> Sent<()> {
        if origin.is_doubted && version.object.is_some() {
            (origin.etag, origin.is_doubted) = (self.head(name).await?, false);
        }
        let is_current =
            self.state().version(name).is_some_and(|it| it.sequence == version.sequence);
        is_current.then_some(()).ok_or(SendFailure::Condition)?;
        if self.is_quiet() {
            return Err(SendFailure::Declined);
        }
        // Any failure may hide a failed condition: an origin that refuses early may just close the connection.
        origin.is_doubted = true;
        if origin.etag.is_some() {
            origin.absent_refusals = 0;
        }
        let is_directory = origin.absent_refusals >= ABSENT_REFUSALS_MAX;
        let action = match (&version.object, upload_id) {
            (None, _) => Action::Delete,
            (Some(_), None) if !is_directory => Action::Upload(origin.etag.clone()),
            (Some(_), _) => Action::Complete(origin.etag.clone()),
        };
        let mut request = attempt_request(name, version, &action, upload_id);
        if is_directory && upload_id.is_none() {
            request.headers.remove("if-none-match");
        }
        request.sign_at(self.service.shard.reactor.clock().wall());
        let attempt = Attempt { id: self.log.writer().end(), version: version.sequence, action };
        match Mutation::AttemptNotLogged.is_planted() {
            true => self.apply(Record::Attempt(name.clone(), attempt.clone())),
            false => self.append(Record::Attempt(name.clone(), attempt.clone())),
        }
        let sent = match (
            self.confirm_attempt().await,
            version.object.as_ref().map(|it| (&it.body, &it.etag)),
        ) {
            (false, _) => Err(SendFailure::Declined),
            (_, Some((Body::Whole(part), _))) => match offer {
                Some(offer) => offer.grant(part).await,
                None => self.send_part(name, request, part, true).await,
            },
            (_, Some((Body::Parts { parts, lists_checksums, .. }, etag))) => {
                let document = completion_document(parts, *lists_checksums);
                self.send_completion(name, request, document, etag).await
            }
            (_, None) => match self.send(name, request).await {
                Ok(_) | Err(SendFailure::Condition) => Ok(()),
                Err(failure) => Err(failure),
            },
        };
        self.conclude(name, &attempt, upload_id, &sent);
        if sent == Err(SendFailure::Condition) {
            origin.absent_refusals += 1;
            if is_directory {
                return Err(SendFailure::Stuck(DIRECTORY_REASON.to_owned()));
            }
        }
        if sent.is_ok() {
            (origin.etag, origin.is_doubted) =
                (version.object.as_ref().map(|it| it.etag.clone()), false);
        }
        sent
    }

    fn conclude(
        self: &Rc<Self>,
        name: &Name,
        attempt: &Attempt,
        upload_id: Option<&str>,
        sent: &Sent<()>,
    ) {
        match sent {
            Err(SendFailure::Failed) => return self.hold(name, attempt, upload_id),
            Err(SendFailure::Ambiguous) => {
                let upload_id = upload_id.filter(|id| resolve::ends_atomically(id));
                return self.hold(name, attempt, upload_id);
            }
            _ => {}
        }
        self.append(Record::Resolve(name.clone(), attempt.id));
        if sent.is_ok() {
            self.append(Record::Clean(name.clone(), attempt.version));
            self.service.shared.counters.uploads.add(1);
        }
    }
}

fn warn_stuck(name: &Name, reason: &str) {
    tracing::warn!(
        bucket = name.bucket,
        key = name.key,
        "a written-back key is stuck: {reason}; it is tried again every minute, and nilas \
         write-back discard drops it"
    );
}

/// An attempt's request, without its body.
fn attempt_request(
    name: &Name,
    version: &Version,
    action: &Action,
    upload_id: Option<&str>,
) -> OriginRequest {
    let (method, headers) = match version.object.as_ref().map(|object| (object, &object.body)) {
        None => (Method::DELETE, None),
        Some((object, Body::Whole(_))) => (Method::PUT, Some(&object.headers)),
        Some((_, Body::Parts { headers, .. })) => (Method::POST, Some(headers)),
    };
    let mut request = OriginRequest::for_object(method, &name.bucket, &name.key)
        .with_raw_query(upload_id.map(request::upload_query).unwrap_or_default());
    request::set_headers(&mut request.headers, headers.into_iter().flatten());
    match action {
        _ if Mutation::UnconditionalUpload.is_planted() => {}
        Action::Upload(Some(etag)) | Action::Complete(Some(etag)) => {
            set_header(&mut request.headers, "if-match", etag)
        }
        Action::Upload(None) | Action::Complete(None) => {
            set_header(&mut request.headers, "if-none-match", "*")
        }
        Action::Delete => {}
    }
    request
}
