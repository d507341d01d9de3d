//! A partition's periodic work: timers, checkpoints, its figures, and the repair and scrubbing of its blobs.
//! It ends when the log is closed, and then ends the partition's other tasks.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use nilas_durable::Lease;
use nilas_ec::partition::{Backlog, Name, Record, Stuck, Timer};
use nilas_ec::{Blob, BlobId, wire};

use super::Partition;
use crate::deferred::is_deferred;

const TICK: Duration = Duration::from_millis(250);
/// Work that walks all keys waits one more tick for every so many of them.
const KEYS_PER_TICK: usize = 512;
/// How often the blobs are checked for lost fragments.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// How long an upload that could not be flushed waits for the next try.
const UPLOAD_RETRY_INTERVAL: Duration = Duration::from_secs(35);
/// How often the keys are hurried for which a stopping node waits.
const HURRY_INTERVAL: Duration = Duration::from_secs(3);
/// The stuck keys that a partition names.
const STUCK_KEYS_MAX: usize = 16;

impl Partition {
    /// Runs until the log is closed.
    pub(super) async fn keep_up(self: Rc<Self>) {
        let (service, key) = (&self.service, (self.log.stream(), self.log.term().term));
        let ticking = async {
            let mut next_hurry = service.local.now();
            for ticks in 0_usize.. {
                if self.log.is_closed() {
                    break;
                }
                self.run_timers();
                self.expire_claims();
                self.expire_offers();
                self.end_quiet_if_due();
                self.advance_short_term();
                if service.local.now() >= next_hurry && service.local.is_anyone_leaving() {
                    next_hurry = service.local.now().after(HURRY_INTERVAL);
                    self.hurry_for_leaving_nodes();
                }
                if self.has_garbage() {
                    self.checkpoint();
                }
                if ticks.is_multiple_of(1 + self.state().keys().len() / KEYS_PER_TICK) {
                    self.forget_ended_uploads();
                    let backlog = self.backlog(None);
                    service.shared.backlogs().insert(key, backlog);
                }
                service.shard.reactor.sleep(TICK).await;
            }
        };
        tokio::select! {
            biased;
            () = ticking => {}
            () = pin!(self.repair()) => {}
            () = pin!(self.scrub()) => {}
        }
        service.shared.backlogs().remove(&key);
        service
            .partitions
            .borrow_mut()
            .retain(|_, partition| partition.as_ptr() != Rc::as_ptr(&self));
        self.end_quiet_if_due();
        self.expire_claims();
        self.expire_offers();
        self.release_backings();
        self.wake_tasks();
        self.progressed.notify_waiters();
    }

    /// Whether a checkpoint would free more than it writes.
    fn has_garbage(&self) -> bool {
        // The records of inherited keys are not counted as live, and would be written again and again.
        if self.log.has_fallback_copies() {
            return false;
        }
        let (writer, live) = (self.log.writer(), self.state().size());
        writer.record_bytes() + writer.blob_bytes() > 2 * live.record_bytes + live.blob_bytes
    }

    fn run_timers(self: &Rc<Self>) {
        let now = self.service.local.now();
        // Uploads end early when their keys are no longer written back, or their parts must leave a store.
        let has_ended = |timer: &Timer, due: Duration| match timer {
            Timer::Upload(name, id) => {
                due > UPLOAD_RETRY_INTERVAL
                    && (!self.takes_writes(name) || self.has_stranded_part(name, id))
            }
            Timer::Attempt(..) | Timer::Relay(..) => false,
        };
        let due: Vec<Timer> = {
            let state = self.state();
            let due = state
                .timers
                .iter()
                .filter(|(timer, at)| **at <= now || has_ended(timer, at.since(now)));
            due.map(|(timer, _)| timer.clone()).collect()
        };
        for timer in due {
            match timer.clone() {
                Timer::Attempt(name, id) => self.append(Record::Resolve(name, id)),
                Timer::Relay(name, id) => self.append(Record::CloseRelay(name, id)),
                Timer::Upload(name, id) => {
                    self.set_timer(timer, UPLOAD_RETRY_INTERVAL);
                    let partition = Rc::clone(self);
                    self.service
                        .shard
                        .spawn(async move { drop(partition.flush_upload(&name, &id).await) });
                }
            }
        }
    }

    /// Its backlog under a bucket and prefix, or all of it.
    pub(super) fn backlog(&self, scope: Option<&Name>) -> Backlog {
        let is_in_scope = |name: &Name| {
            scope.is_none_or(|it| it.bucket == name.bucket && name.key.starts_with(&it.key))
        };
        let (state, now_ms) = (self.state(), self.service.shard.reactor.clock().wall().0);
        let mut backlog = Backlog::default();
        for (name, key) in state.keys().iter().filter(|(name, _)| is_in_scope(name)) {
            let is_unresolved = |id: u64| {
                key.version.is_none()
                    || state.timers.contains_key(&Timer::Attempt(name.clone(), id))
            };
            backlog.unresolved +=
                key.attempts.iter().filter(|attempt| is_unresolved(attempt.id)).count() as u64;
            let Some(version) = &key.version else { continue };
            backlog.dirty_keys += 1;
            backlog.dirty_bytes += version.object.as_ref().map_or(0, |object| object.length());
            backlog.oldest_age_ms =
                backlog.oldest_age_ms.max(now_ms.saturating_sub(version.dirty_since_ms));
            backlog.stuck_keys += u64::from(self.stuck_reason(name).is_some());
        }
        for ((_, id), upload) in state.uploads().iter().filter(|((name, _), _)| is_in_scope(name)) {
            // Only the log knows a deferred upload, so a drain must wait for it even before its first part.
            backlog.staged_parts += (upload.parts.len() as u64).max(is_deferred(id).into());
            backlog.dirty_bytes +=
                upload.parts.values().map(|part| part.content.length()).sum::<u64>();
        }
        let degraded = state
            .blobs()
            .filter(|(name, blob)| is_in_scope(name) && self.service.local.is_degraded(blob));
        Backlog { degraded_blobs: degraded.count() as u64, ..backlog }
    }

    pub(super) fn stuck_keys(&self) -> Vec<Stuck> {
        let stuck = |name: &Name| {
            Some(Stuck {
                reason: self.stuck_reason(name)?,
                bucket: name.bucket.clone(),
                key: name.key.clone(),
            })
        };
        self.state().keys().keys().filter_map(stuck).take(STUCK_KEYS_MAX).collect()
    }

    /// The blobs that `is_wanted` selects now. Each is looked up again when its turn comes.
    fn blob_ids(&self, is_wanted: impl Fn(&Blob) -> bool) -> Vec<(Name, BlobId)> {
        self.state()
            .blobs()
            .filter(|(_, blob)| is_wanted(blob))
            .map(|(name, blob)| (name.clone(), blob.id))
            .collect()
    }

    pub(super) fn blob(&self, name: &Name, id: BlobId) -> Option<Blob> {
        let state = self.state();
        let uploads = state
            .uploads()
            .range((name.clone(), String::new())..)
            .take_while(|((it, _), _)| it == name);
        let parts = uploads
            .flat_map(|(_, upload)| upload.parts.values())
            .filter_map(|part| part.content.blob());
        let mut blobs =
            state.version(name).into_iter().flat_map(|version| version.blobs()).chain(parts);
        blobs.find(|blob| blob.id == id).cloned()
    }

    async fn repair(self: &Rc<Self>) {
        let local = &self.service.local;
        loop {
            self.service.shard.reactor.sleep(local.jittered(REPAIR_INTERVAL)).await;
            for (name, id) in self.blob_ids(|blob| local.can_restage(blob)) {
                Box::pin(self.restage(&name, id)).await;
            }
            for (name, id) in self.blob_ids(|blob| !local.plan_repair(blob).is_empty()) {
                if let Some(blob) = self.blob(&name, id)
                    && let Some(repaired) = Box::pin(local.repair(&blob)).await
                    && self.blob(&name, id).is_some()
                {
                    self.append(Record::Moved(name, repaired));
                }
            }
        }
    }

    /// Replaces a blob that cannot be repaired. After any failure it stays as it is, and the next round tries again.
    async fn restage(self: &Rc<Self>, name: &Name, id: BlobId) -> Option<()> {
        let (local, old, new_id) =
            (&self.service.local, self.blob(name, id)?, self.log.begin_blob());
        let lease = Lease::new(local, new_id);
        let new = local.restage(&old, new_id).await?;
        let record = self.state().record_replacing(name, id, &new)?;
        if wire::size(&record) > local.record_bytes_max() || !self.log.take_blob(new_id) {
            return None;
        }
        let before = self.state().size().blob_bytes;
        self.append(record);
        assert_eq!(self.state().size().blob_bytes, before, "a blob is replaced by its own bytes");
        assert!(self.log.writer().names(new_id), "a record keeps the new blob");
        lease.committed();
        local.node.counters.repairs.add(new.holders.iter().flatten().count() as u64);
        Some(())
    }

    /// Scrubs follow the wall clock, so takeovers do not put them off. The partitions take turns.
    async fn scrub(&self) {
        let (local, reactor) = (&self.service.local, &self.service.shard.reactor);
        let interval_ms = self.service.shared.settings.scrub_interval.as_millis().max(1) as u64;
        let offset_ms = interval_ms * self.log.stream().0 / local.view().layout.partitions.max(1);
        loop {
            let elapsed_ms = (reactor.clock().wall().0 + offset_ms) % interval_ms;
            reactor.sleep(Duration::from_millis(interval_ms - elapsed_ms)).await;
            for (name, id) in self.blob_ids(|_| true) {
                let is_needed = || self.blob(&name, id).is_some();
                if let Some(blob) = self.blob(&name, id)
                    && Box::pin(local.scrub(&blob, is_needed))
                        .await
                        .is_err_and(|it| it.is_permanent)
                    && is_needed()
                {
                    tracing::error!(
                        bucket = name.bucket,
                        key = name.key,
                        "too many fragments of a written-back object are corrupt, so it cannot be \
                         read or uploaded; write it again, or drop it with nilas write-back discard"
                    );
                }
            }
        }
    }
}
