//! What only the users of named logs need: records without blobs, back-pressure, and a log that outlasts a change of its
//! replicas. For that change the writer is suspended, and sends the records in its memory to the next term's replicas.

use std::rc::Rc;

use bytes::Bytes;
use nilas_ec::LogName;
use nilas_ec::layout::{Layout, Term};
use nilas_ec::store::batch;

use super::Log;
use crate::{Local, Node, View};

impl Log {
    /// Its name.
    ///
    /// # Panics
    /// If it is a partition.
    pub fn name(&self) -> &LogName {
        self.name.as_ref().expect("the user of partitions asks for no name")
    }

    /// The position of the first record that is not released.
    pub fn start(&self) -> u64 {
        self.writer().start()
    }

    /// The position of the next record.
    pub fn end(&self) -> u64 {
        self.writer().end()
    }

    /// Appends the concatenation of `parts` as one record of at most [`Local::record_bytes_max`], which is durable once a
    /// later [`Log::confirm`] succeeds. Returns the log's own copy, so that the caller need not keep another.
    pub fn push(&self, parts: &[&[u8]]) -> Bytes {
        let record = self.writer.borrow_mut().push(parts);
        self.has_work.notify_waiters();
        record
    }

    /// The space in a store of the records that are not released. They are in memory too.
    pub fn bytes(&self) -> u64 {
        let writer = self.writer();
        writer.record_bytes() + (writer.end() - writer.start()) * batch::cost(0)
    }

    /// The limit on [`Log::bytes`], which one record may cross. It changes as other logs come into use.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max.get()
    }

    /// Whether another record may be appended.
    pub fn has_room(&self) -> bool {
        self.bytes() < self.bytes_max()
    }

    /// Waits until this node has stopped being its writer.
    pub async fn closed(&self) {
        while !self.is_closed() {
            self.has_changed.notified().await;
        }
    }

    /// Whether a layout shows that it was deleted, or has another writer.
    pub(crate) fn is_superseded(&self, layout: &Layout, node: &Node) -> bool {
        let own = self.term();
        if !self.stream.is_named() || self.is_only_claimed.get() {
            return layout.is_obsolete(self.stream, own.term);
        }
        node.document().last_writer(self.stream).is_none_or(|it| it.store != own.owner.store)
    }

    /// Adopts the limit, the tolerance and the fallback that follow from a view.
    pub(crate) fn follow(&self, local: &Local, view: &View) {
        let Some(entry) = view.layout.logs.get(&self.stream) else { return };
        if entry.name.is_none() {
            if self.term().is_short(entry.tolerate) {
                self.follow_fallback(&local.node.document());
            }
            return;
        }
        if self.term().quorum <= entry.tolerate.into() {
            self.is_suspended.set(true);
        }
        self.follow_share(local, view);
    }

    /// Whether it confirms nothing until another term is activated.
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.get()
    }

    /// Moves on to a claimed term. No replica needs a fence, because this was the only writer of the active term.
    pub(crate) fn continue_in(self: &Rc<Self>, local: &Rc<Local>, term: Term) {
        self.is_suspended.set(true);
        assert!(!self.is_only_claimed.get(), "a new claim closes such a log");
        self.seal.take();
        self.has_changed.notify_waiters();
        self.writer.borrow_mut().continue_in(&term);
        self.term.replace(Rc::new(term));
        self.has_work.notify_waiters();
        self.start_replication(local);
    }

    /// Confirms records again, once its term is active.
    pub(crate) fn resume(&self) {
        assert!(!self.is_sealed(), "no log is sealed during a takeover");
        self.is_suspended.set(false);
        self.has_progress.notify_waiters();
    }
}
