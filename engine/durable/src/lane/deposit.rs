//! A lane's part in a deposit, which `upkeep::deposit` explains: it makes its own copies final, or takes another store's.

use std::collections::BTreeSet;

use nilas_ec::log::{Accepted, Replica};
use nilas_ec::message::{Append, Refusal, Response};
use nilas_ec::store::Key;
use nilas_ec::{StreamId, wire};

use super::Lane;
use crate::upkeep::FinalCopy;

/// The lane's final copies are stored as one record of a log that cannot exist, which earlier releases ignore.
const DEPOSITS_LOG: StreamId = StreamId(u64::MAX);

impl Lane {
    /// Reads the final copies that it was given before the start.
    pub(super) async fn recover_deposits(&self) {
        let Ok(Response::Records(records)) = self.read_records(DEPOSITS_LOG, 0, 0).await else {
            return;
        };
        match wire::decode::<Vec<FinalCopy>>(&records[0].0) {
            Some(copies) => {
                self.node.deposits().entry(self.node.superblock.store).or_default().extend(copies);
            }
            None => self.node.fail(&"the list of deposited copies is malformed"),
        }
    }

    /// Refuses all terms of which it has a copy, for good. Returns the copies that may be needed, each with its start.
    pub(crate) async fn make_copies_final(&self) -> Result<Vec<(FinalCopy, u64)>, Refusal> {
        assert!(self.node.is_retired(), "a new term could add a copy");
        // The loss of the last batch can pass for a torn write, and the layout would not make up for these fences.
        for _ in 0..2 {
            let mut last_ticket = 0;
            for (stream, (replica, ticket)) in self.replicas.borrow_mut().iter_mut() {
                let Some(last) = replica.copies.keys().max() else { continue };
                replica.fence = replica.fence.max(last + 1);
                *ticket = self.put(Key::Replica(*stream), replica.header());
                last_ticket = *ticket;
            }
            self.wait_until_synced(&self.records, last_ticket).await?;
        }
        let (document, store) = (self.node.document(), self.node.superblock.store);
        let mut found = Vec::new();
        for (&stream, (replica, _)) in self.replicas.borrow().iter() {
            for (&term, positions) in &replica.copies {
                assert!(term < replica.fence, "a final copy is fenced");
                let is_in_doubt = self.node.is_in_doubt(stream, term);
                let copy = FinalCopy { stream, term, store, end: positions.end, is_in_doubt };
                if !document.is_obsolete(stream, term) {
                    found.push((copy, positions.start));
                }
            }
        }
        Ok(found)
    }

    /// Stores records of another store's copy, and those of `copies` that are then complete. Returns where its copy ends.
    pub(crate) async fn take_deposit(
        &self,
        append: Append,
        mut copies: BTreeSet<FinalCopy>,
    ) -> Result<u64, Refusal> {
        if self.node.is_failed() || self.node.is_retired() {
            return Err(Refusal::Unavailable);
        }
        let Append { stream, term, .. } = append;
        let end = self.store_records(append, append_past_fence).await?;
        copies.retain(|copy| (copy.stream, copy.term) == (stream, term) && copy.end <= end);
        if copies.is_empty() {
            return Ok(end);
        }
        {
            // Under the lock, so that a node which retires its store either sees these or has refused them.
            let mut deposits = self.node.deposits();
            if self.node.is_retired() {
                return Err(Refusal::Unavailable);
            }
            deposits.entry(self.node.superblock.store).or_default().extend(copies);
        }
        self.wait_until_synced(&self.records, self.store_deposits()).await?;
        Ok(end)
    }

    /// Forgets the final copies of the terms that it has dropped.
    pub(super) fn prune_deposits(&self) {
        let is_dropped = |copy: &FinalCopy| {
            let replicas = self.replicas.borrow();
            self.holds(copy.stream)
                && replicas.get(&copy.stream).is_none_or(|it| !it.0.copies.contains_key(&copy.term))
        };
        let mut deposits = self.node.deposits();
        let Some(own) = deposits.get_mut(&self.node.superblock.store) else { return };
        let before = own.len();
        own.retain(|copy| !is_dropped(copy));
        let has_changed = own.len() < before;
        drop(deposits);
        if has_changed {
            self.store_deposits();
        }
    }

    /// Queues the lane's list of final copies, and returns its ticket.
    fn store_deposits(&self) -> u64 {
        let deposits = self.node.deposits();
        let own = deposits.get(&self.node.superblock.store).into_iter().flatten();
        let copies: Vec<&FinalCopy> = own.filter(|copy| self.holds(copy.stream)).collect();
        self.put(Key::Record(DEPOSITS_LOG, 0, 0), wire::encode(&copies))
    }
}

/// A fence keeps a writer from getting a quorum. These records are acknowledged to no writer, and change no fence.
fn append_past_fence(replica: &mut Replica, append: &Append) -> Result<Accepted, Refusal> {
    let fence = std::mem::take(&mut replica.fence);
    let accepted = replica.append(append);
    replica.fence = fence;
    accepted
}
