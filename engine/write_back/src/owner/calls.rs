//! Handles the calls to a partition's owner.
//! Each changes or reads the state at once, and replies when the log has confirmed that state.

use std::rc::Rc;

use nilas_ec::layout::PolicyState;
use nilas_ec::mutation::Mutation;
use nilas_ec::partition::{
    Body, Call, Completion, Content, Found, Headers, Listed, Name, Object, Part, Record, Reply,
    Timer, Version, Wanted,
};
use nilas_ec::placement::Presence;
use nilas_ec::wire;

use super::{Partition, completion};
use crate::call::{CallV2, ReplyV2};
use crate::{deferred, put, request};

impl Partition {
    /// `None` if the call should be sent again later.
    pub(crate) async fn handle_v2(self: Rc<Self>, call: CallV2) -> Option<ReplyV2> {
        match call {
            CallV2::Write(write) => self.handle_write(write).await,
            CallV2::CheckZones => Some(ReplyV2::Plain(self.check_zones())),
            CallV2::Holds => {
                let (holds, omitted) = self.holds();
                Some(ReplyV2::Holds(holds, omitted))
            }
            CallV2::List(bucket, query) => {
                let describe = |name: &Name| listed(self.state().version(name)?);
                let reply = ReplyV2::Dirty(self.index.borrow().find(&bucket, &query, describe));
                match Mutation::SkipConfirm.is_planted() {
                    true => Some(reply),
                    false => Some(self.confirmed(reply).await),
                }
            }
            CallV2::PrepareCommit(_) => {
                Some(self.confirmed(ReplyV2::HasObjects(self.has_objects())).await)
            }
            CallV2::FlushCommit(hashes, folders) => Some(self.flush_commit(hashes, &folders).await),
            CallV2::KeepPart(id, bytes) => {
                self.service.commits.parts.keep(id, &bytes.0);
                Some(ReplyV2::Plain(Reply::Done))
            }
            CallV2::FetchPart(id) => Some(ReplyV2::Part(self.service.commits.parts.get(&id))),
            CallV2::OpenDeferred(name, id, headers) => {
                Some(self.confirmed(ReplyV2::Plain(self.open_upload(name, id, headers))).await)
            }
            CallV2::CloseDeferred(name, id) => {
                Some(self.confirmed(ReplyV2::Plain(self.close_deferred(name, id))).await)
            }
            CallV2::Assemble(name, id, completion) => {
                let reply = match self.assemble(&name, &id, completion) {
                    Some(object @ Object { body: Body::Whole(_), .. }) => {
                        ReplyV2::Assembled(object)
                    }
                    _ => ReplyV2::Plain(Reply::Relay),
                };
                Some(self.confirmed(reply).await)
            }
            // These two need no confirmation: the part is completed at the origin only after its record was confirmed.
            CallV2::ClaimPart(claim) => {
                let origin_id = Box::pin(self.claim_part(&claim)).await;
                Some(origin_id.map_or(ReplyV2::Plain(Reply::Refused), ReplyV2::Claimed))
            }
            CallV2::EndClaim(id, md5) => {
                self.claims.end(id, md5);
                Some(ReplyV2::Plain(Reply::Done))
            }
            // Nor do these: the last bytes are granted only after their attempt was confirmed.
            CallV2::OfferPut(name, blob) => Some(ReplyV2::Plain(self.offer_put(&name, blob))),
            CallV2::FinishPut(name, blob) => {
                Some(ReplyV2::Plain(self.finish_put(&name, blob).await))
            }
            CallV2::EndPut(blob, outcome) => {
                self.end_put(blob, outcome);
                Some(ReplyV2::Plain(Reply::Done))
            }
            CallV2::RenewPut(blob) => Some(ReplyV2::Plain(self.renew_put(blob))),
            CallV2::RenewClaim(id) => Some(ReplyV2::Plain(self.renew_claim(id))),
            CallV2::BypassPart(name, id, number) => {
                Some(self.confirmed(ReplyV2::Plain(self.bypass_part(name, id, number))).await)
            }
        }
    }

    /// A reply that depends on the state, once the log has confirmed that state.
    pub(super) async fn confirmed(&self, reply: ReplyV2) -> ReplyV2 {
        match self.log.confirm().await {
            Ok(()) => reply,
            Err(_) => ReplyV2::Plain(Reply::Unknown),
        }
    }

    /// `None` if the call should be sent again later.
    pub(crate) async fn handle(self: Rc<Self>, call: Call) -> Option<Reply> {
        let is_read = matches!(call, Call::Lookup(..));
        let reply = match call {
            // These two change nothing that must last, and the commit or relay after them is confirmed.
            Call::Begin(name, upload) if self.admits(&name, upload.as_deref(), 0) => {
                return Some(Reply::Staging(self.log.begin_blob()));
            }
            Call::Begin(..) => return Some(Reply::Relay),
            Call::Put(name, object) => self.put(&name, object),
            Call::Delete(name, _) if self.takes_tombstone(&name) => {
                self.append_version(&name, self.next_version(&name, None));
                Reply::Done
            }
            Call::Delete(name, id) | Call::OpenRelay(name, id) => {
                // If the log closes during the wait, nothing has happened, so even a delete may be repeated.
                Some(self.open_relay(name, id).await).filter(|reply| *reply != Reply::Unknown)?
            }
            Call::RenewRelay(name, id) => self.renew_relay(name, id),
            Call::EndRelay(name, id, is_ambiguous) => {
                return Some(self.end_relay(name, id, is_ambiguous));
            }
            Call::OpenUpload(name, id, headers) => {
                self.open_upload(name, id, headers);
                Reply::Done
            }
            Call::PutPart(name, id, part) => self.put_part(name, id, part),
            Call::Complete(name, id, completion) => self.complete(&name, id, completion),
            Call::FlushUpload(name, id) => self.flush_upload(&name, &id).await,
            Call::DropUpload(name, id) => self.drop_upload(name, id),
            Call::Lookup(name, wanted) => {
                self.state().version(&name).map_or(Reply::Clean, |it| found(it, wanted))
            }
            Call::List(..) => return Some(Reply::Refused),
            Call::Flush(selector) => self.flush(&selector).await,
            Call::Status(_, revision) if self.service.local.view().layout.revision < revision => {
                return None;
            }
            Call::Status(scope, _) => self.status(scope.as_ref()),
            Call::Discard(name) => self.discard(name),
        };
        if reply == Reply::Timeout || (is_read && Mutation::SkipConfirm.is_planted()) {
            return Some(reply);
        }
        match self.log.confirm().await {
            Ok(()) => Some(reply),
            // The write itself has not happened, so the next owner can take it, or the origin after a drain.
            Err(_) if reply == Reply::Relay => None,
            Err(_) => Some(Reply::Unknown),
        }
    }

    fn status(&self, scope: Option<&Name>) -> Reply {
        let (mut backlog, view) = (self.backlog(scope), self.service.local.view());
        // The end of the last policy frees all blobs, so it waits for bodies that can only be relayed from theirs.
        if view.layout.policies.iter().all(|it| it.state == PolicyState::Draining) {
            backlog.staged_parts += self.log.leased_blobs() as u64;
        }
        Reply::Status(backlog, self.stuck_keys())
    }

    /// Whether content may be named by the next record. A write ID is used up by asking.
    fn take_content(&self, content: &Content) -> bool {
        content.blob().is_none_or(|blob| self.log.take_blob(blob.id))
    }

    /// Whether content still survives the tolerated losses. A store may have drained or failed since it was staged.
    fn is_redundant(&self, content: &Content) -> bool {
        let view = self.service.local.view();
        content.blob().is_none_or(|blob| {
            let holders = blob.holders.iter().flatten();
            let present = holders.filter(|it| view.directory.presence(it) == Presence::Present);
            present.count() >= usize::from(blob.data + view.layout.tolerate)
        })
    }

    fn check_zones(&self) -> Reply {
        let local = &self.service.local;
        let survives = self.state().blobs().all(|(_, blob)| local.survives_zone_loss(blob));
        if survives { Reply::Done } else { Reply::Refused }
    }

    fn put(self: &Rc<Self>, name: &Name, object: Object) -> Reply {
        if !self.admits(name, None, wire::size(&(name, &object)))
            || !object.parts().iter().all(|part| self.is_redundant(&part.content))
        {
            return Reply::Relay;
        }
        if !object.parts().iter().all(|part| self.take_content(&part.content)) {
            return Reply::Refused;
        }
        self.append_version(name, self.next_version(name, Some(object)));
        Reply::Done
    }

    fn open_upload(self: &Rc<Self>, name: Name, id: String, headers: Headers) -> Reply {
        if !self.admits(&name, None, wire::size(&(&name, &id, &headers))) {
            return Reply::Relay;
        }
        self.append(Record::OpenUpload(name.clone(), id.clone(), headers));
        self.restart_timer(Timer::Upload(name, id));
        Reply::Done
    }

    fn put_part(self: &Rc<Self>, name: Name, id: String, part: Part) -> Reply {
        if !self.admits(&name, Some(&id), wire::size(&(&name, &id, &part)))
            || !self.is_redundant(&part.content)
        {
            return Reply::Relay;
        }
        if !self.take_content(&part.content) {
            return Reply::Refused;
        }
        let number = part.number;
        self.append(Record::Part(name.clone(), id.clone(), part));
        self.propagate_part(&name, &id, number);
        self.restart_timer(Timer::Upload(name, id));
        Reply::Done
    }

    /// The object that a completion makes; `None` if it must be relayed.
    fn assemble(&self, name: &Name, id: &str, request: Completion) -> Option<Object> {
        if !self.admits(name, Some(id), 0) {
            return None;
        }
        let (state, part_bytes_min) = (self.state(), self.service.shared.settings.part_bytes_min);
        let upload = &state.uploads()[&(name.clone(), id.to_owned())];
        let object = completion::assemble(upload, id.to_owned(), request, part_bytes_min)?;
        if let [part] = object.parts()
            && deferred::may_become_put(&self.service, name, (id, part.number), object.length())
        {
            return Some(put::whole_object(upload.headers.clone(), part.clone()));
        }
        Some(object)
    }

    fn complete(self: &Rc<Self>, name: &Name, id: String, request: Completion) -> Reply {
        if !self.admits(name, None, 0) || !request::can_be_dirty(&name.key) {
            return Reply::Relay;
        }
        let object = self.assemble(name, &id, request);
        // The record must still fit when repairs have given its fragments holders with longer names.
        let Some(mut object) = object
            .filter(|it| wire::size(&(name, it)) <= self.service.local.record_bytes_max() / 4 * 3)
        else {
            return Reply::Relay;
        };
        let reply = Reply::Completed(object.etag.clone(), object.checksums.clone());
        self.name_origin_upload(name, &mut object);
        self.append_version(name, self.next_version(name, Some(object)));
        // The version has closed the upload only if it has the same ID.
        self.close_deferred(name.clone(), id);
        reply
    }

    fn drop_upload(self: &Rc<Self>, name: Name, id: String) -> Reply {
        if self.state().version(&name).is_some_and(|version| version.upload_id() == Some(&id)) {
            return Reply::Refused;
        }
        if self.state().uploads().contains_key(&(name.clone(), id.clone())) {
            self.append(Record::CloseUpload(name, id));
        }
        Reply::Done
    }

    fn renew_relay(&self, name: Name, id: u64) -> Reply {
        let timer = Timer::Relay(name, id);
        if !self.state().timers.contains_key(&timer) {
            return Reply::Refused;
        }
        self.restart_timer(timer);
        Reply::Done
    }

    /// If this is lost, the write only stays open for longer.
    fn end_relay(self: &Rc<Self>, name: Name, id: u64, is_ambiguous: bool) -> Reply {
        let timer = Timer::Relay(name.clone(), id);
        let is_open = self.state().timers.contains_key(&timer);
        match (is_open, is_ambiguous) {
            (true, true) => self.set_timer(timer, self.service.hold()),
            (true, false) => self.append(Record::CloseRelay(name, id)),
            (false, _) => {}
        }
        Reply::Done
    }

    fn discard(self: &Rc<Self>, name: Name) -> Reply {
        let Some(version) =
            self.state().version(&name).cloned().filter(|_| self.stuck_reason(&name).is_some())
        else {
            return Reply::Refused;
        };
        tracing::warn!(
            bucket = name.bucket,
            key = name.key,
            "discarded a stuck write-back version"
        );
        self.abandon_upload_of(&name);
        self.append(Record::Clean(name, version.sequence));
        Reply::Done
    }
}

fn listed(version: &Version) -> Option<Listed> {
    let object = version.object.as_ref()?;
    Some(Listed {
        etag: object.etag.clone(),
        length: object.length(),
        modified_ms: version.modified_ms,
    })
}

fn found(version: &Version, wanted: Wanted) -> Reply {
    let (Some(object), Some(listed)) = (&version.object, listed(version)) else {
        return Reply::Deleted;
    };
    let (start, end) = match wanted {
        Wanted::Range(start, end) => (start, end),
        Wanted::Last(length) => (listed.length.saturating_sub(length), listed.length),
    };
    let (mut extents, mut offset) = (Vec::new(), 0);
    for Part { content, .. } in object.parts() {
        if offset < end && start < offset + content.length() {
            extents.push((offset, content.clone()));
        }
        offset += content.length();
    }
    Reply::Found(Found {
        listed,
        headers: object.headers.clone(),
        checksums: object.checksums.clone(),
        extents,
    })
}
