//! A term with too few replicas for the tolerance. It logs no version, and uploads those that it has inherited. If its
//! stores are lost, the partition continues from the last full term's copies, which would upload those versions again.
//! So a write to an inherited key is relayed only after the origin has them all, and the layout has let those copies go.

use std::rc::Rc;

use nilas_ec::partition::{Name, Record, Reply};

use super::Partition;

impl Partition {
    pub(super) fn is_short(&self) -> bool {
        self.log.term().is_short(self.service.local.view().layout.tolerate)
    }

    /// Waits until the fallback cannot undo a write to a key, or with an empty key to any in its bucket.
    pub(super) async fn wait_for_fallback(&self, name: &Name) -> Reply {
        let is_needed = || {
            let inherited = self.inherited.borrow();
            self.log.has_fallback_copies()
                && match name.key.is_empty() {
                    true => inherited.iter().any(|it| it.bucket == name.bucket),
                    false => inherited.contains(name),
                }
        };
        if is_needed() {
            self.state().keys().keys().for_each(|name| self.hurry(name));
        }
        while is_needed() {
            if self.log.is_closed() {
                return Reply::Unknown;
            }
            self.progressed.notified().await;
        }
        Reply::Done
    }

    /// Has the fallback's copies released once nothing is left to upload, and then wakes those who wait for that.
    pub(super) fn advance_short_term(self: &Rc<Self>) {
        if !self.log.has_fallback_copies() && !self.inherited.take().is_empty() {
            self.progressed.notify_waiters();
        }
        if self.is_short()
            && self.state().is_clean()
            && !self.log.is_clean_for_good()
            && !self.is_confirming_clean.replace(true)
        {
            let partition = Rc::clone(self);
            self.service.shard.spawn(async move {
                if partition.log.confirm().await.is_ok() {
                    partition.log.note_clean_for_good();
                }
                partition.is_confirming_clean.set(false);
            });
        }
    }

    /// What a snapshot must add, so that the next short term inherits the same keys.
    pub(super) fn inheritance_records(&self) -> Vec<Record> {
        self.inherited.borrow().iter().cloned().map(Record::inheritance).collect()
    }
}
