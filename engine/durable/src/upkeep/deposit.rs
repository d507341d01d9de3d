//! Lets a stopping node give up its store although the layout still names it.
//!
//! A log normally leaves a store by a takeover or a clean close. Both change the layout, and a close needs an upload too. So
//! neither works while the origin fails. If the store is erased then, it counts as lost, and a few such stops leave a log
//! without enough witnesses, even if nothing was written. A node that runs out of time therefore **deposits** its copies
//! with members that stay:
//!
//! 1. Its store durably refuses every term of which it has a copy. Those copies are now *final*, also if the node is
//!    started again.
//! 2. It sends each copy to up to N + 1 *recipients*. All copies of a term are prefixes of one sequence, so a recipient
//!    stores the records as its own copy of that term, and needs only those that it lacks.
//! 3. Once it has them all, the recipient stores a [`FinalCopy`], and reports that in its greetings.
//!
//! A takeover asks a replica for two things: that it takes no more records of the old term, and the records that it has
//! taken. Step 1 gives the first, and step 2 the second. So `survey` accepts a final copy in the place of the replica's
//! response, provided that a store which does respond has the term's records up to that copy's end.
//!
//! A recipient that stops passes on what it was given. Everything is dropped with the term, when a later one is active.
//!
//! With fewer than N + 1 recipients, the log would not survive N further losses, so the store is still needed. The deposit
//! is made all the same, because the machine may erase the store whatever its node says.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use nilas_ec::message::{Append, Request, Response};
use nilas_ec::{StoreId, StreamId};
use serde::{Deserialize, Serialize};

use crate::fleet::Stage;
use crate::lane::Lane;
use crate::transport::{REQUEST_TIME_MAX, v2};
use crate::{Local, Node};

/// The copies that are on their way at a time. They share the recipients' syncs.
const COPIES_AT_ONCE: usize = 32;

/// The fact that a store's copy of a term ends at a position for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FinalCopy {
    pub(crate) stream: StreamId,
    pub(crate) term: u64,
    pub(crate) store: StoreId,
    pub(crate) end: u64,
    /// Whether the store may have lost records that it had acknowledged.
    pub(crate) is_in_doubt: bool,
}

/// The final copies whose records each store has, this node's among them.
pub(crate) type Deposits = BTreeMap<StoreId, BTreeSet<FinalCopy>>;

impl Node {
    /// The final copies of a log, each with a store that has reported it.
    pub(crate) fn deposits_of(&self, stream: StreamId) -> Vec<(StoreId, FinalCopy)> {
        let first = FinalCopy { stream, term: 0, store: StoreId(0), end: 0, is_in_doubt: false };
        let mut found = Vec::new();
        for (recipient, copies) in &*self.deposits() {
            let of_log = copies.range(first..).take_while(|copy| copy.stream == stream);
            found.extend(of_log.map(|copy| (*recipient, *copy)));
        }
        found
    }

    /// The final copies whose records this node's store has, unless no takeover can need them.
    pub(crate) fn own_deposits(&self) -> BTreeSet<FinalCopy> {
        let document = self.document();
        let mut own = self.deposits().get(&self.superblock.store).cloned().unwrap_or_default();
        own.retain(|copy| !document.is_obsolete(copy.stream, copy.term));
        own
    }
}

impl Local {
    /// Whether a member stays that could take this node's copies. Without the layout, the node cannot judge its store.
    pub fn can_deposit(&self) -> bool {
        self.view().is_known && !self.node.is_failed() && !self.recipients(StreamId(0)).is_empty()
    }

    /// Makes this node's copies final, and sends them to members that stay. Returns whether nothing depends on the store
    /// afterwards; its chunks count if they `may_be_named` by a log. Either way the node must then exit. Only for the first
    /// shard.
    pub async fn deposit_copies(self: &Rc<Self>, limit: Duration, may_be_named: bool) -> bool {
        // The fragments that a fallback names may be in any store.
        let document = self.node.document();
        let may_be_named =
            may_be_named || document.guards.fallbacks.values().any(|it| it.copies().is_some());
        self.is_stopping.set(true);
        self.node.set_retired(true);
        self.node.advance(Stage::Retired);
        let shards = (0..self.node.mailboxes.shards()).map(|shard| {
            self.node.mailboxes.run(shard, move |local| async move {
                let lanes: Vec<Rc<Lane>> = local.lanes.borrow().values().cloned().collect();
                let placed = join_all(lanes.iter().map(|lane| local.deposit_lane(lane))).await;
                let has_blobs = may_be_named && lanes.iter().any(|lane| lane.has_chunks());
                !placed.contains(&false) && !has_blobs
            })
        });
        let results = self.shard.reactor.timeout(limit, join_all(shards)).await;
        results.is_ok_and(|all| all.iter().all(|it| *it == Some(true)))
    }

    /// Returns whether all its copies have enough recipients.
    async fn deposit_lane(self: &Rc<Self>, lane: &Lane) -> bool {
        let Ok(copies) = lane.make_copies_final().await else { return false };
        let deposits = copies.into_iter().map(|(copy, start)| self.deposit(copy, start));
        let placed: Vec<bool> =
            stream::iter(deposits).buffer_unordered(COPIES_AT_ONCE).collect().await;
        !placed.contains(&false)
    }

    /// Returns whether the copy, which starts at `start`, has enough recipients for its log's tolerance.
    async fn deposit(self: &Rc<Self>, own: FinalCopy, start: u64) -> bool {
        if self.node.is_unverifiable(own.stream) {
            return false;
        }
        let mut copies = self.node.own_deposits();
        copies.retain(|copy| (copy.stream, copy.term) == (own.stream, own.term));
        copies.insert(own);
        let layout = &self.view().layout;
        let tolerance = layout.logs.get(&own.stream).map_or(0, |log| log.tolerate);
        let wanted = usize::from(tolerance.max(layout.tolerance())) + 1;
        let mut candidates = self.recipients(own.stream).into_iter();
        let mut placed = 0;
        while placed < wanted && candidates.len() > 0 {
            let chosen = candidates.by_ref().take(wanted - placed);
            let sends = chosen.map(|store| self.send_copy(store, &copies, start..own.end));
            placed += join_all(sends).await.into_iter().flatten().count();
        }
        placed > usize::from(tolerance)
    }

    /// The stores of the members that are not stopping. A log's replicas come first, since they lack the fewest records.
    fn recipients(&self, stream: StreamId) -> Vec<StoreId> {
        let view = self.view();
        let others = view.directory.nodes.iter().filter(|it| !it.is_self && it.is_responsive);
        let mut holders: Vec<_> = others.filter_map(|node| node.holder()).collect();
        holders.retain(|holder| !self.is_leaving(holder));
        let replicas = view.layout.active(stream).map_or(&[][..], |active| &active.replicas);
        holders.sort_by_key(|holder| (self.is_drained(holder), !replicas.contains(holder)));
        holders.into_iter().map(|holder| holder.store).collect()
    }

    /// Sends a recipient the records that it lacks. `copies` are all of one term.
    async fn send_copy(
        self: &Rc<Self>,
        recipient: StoreId,
        copies: &BTreeSet<FinalCopy>,
        Range { start, end }: Range<u64>,
    ) -> Option<()> {
        let FinalCopy { stream, term, .. } = *copies.first()?;
        let (mut position, mut records) = (start, Vec::new());
        loop {
            let sent_end = position + records.len() as u64;
            let append = Append { stream, term, start, position, records };
            let request = v2::Request::Deposit(append, copies.clone());
            position = match self.send_v2(recipient, request, REQUEST_TIME_MAX).await {
                Ok(v2::Response::End(reached)) if reached >= sent_end => reached,
                _ => return None,
            };
            if position >= end {
                return Some(());
            }
            let reading = Request::Read { stream, term, position };
            records = match self.send(self.node.superblock.store, reading, REQUEST_TIME_MAX).await {
                Ok(Response::Records(records)) => records,
                _ => return None,
            };
        }
    }
}
