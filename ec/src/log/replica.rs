//! One store's state of one log. It changes when a request arrives; the caller responds once the change is synced.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use crate::message::{Append, Refusal};
use crate::wire;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replica {
    /// Lower terms are refused.
    pub fence: u64,
    /// The positions that it holds, by term.
    pub copies: BTreeMap<u64, Range<u64>>,
}

/// What an append must store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// The positions of the records that are new.
    pub new: Range<u64>,
    /// Whether the header has changed. It must be stored before the records.
    pub has_new_header: bool,
}

impl Replica {
    /// What is stored beside the records: the fence, and where each copy starts.
    pub fn header(&self) -> Bytes {
        let starts: Vec<(u64, u64)> =
            self.copies.iter().map(|(term, it)| (*term, it.start)).collect();
        wire::encode(&(self.fence, starts))
    }

    /// The replica with this header, whose copies end where `has_record(term, position)` first fails.
    pub fn recover(header: &[u8], has_record: impl Fn(u64, u64) -> bool) -> Option<Replica> {
        let (fence, starts): (u64, Vec<(u64, u64)>) = wire::decode(header)?;
        let copy = |(term, start): (u64, u64)| {
            let end = (start..u64::MAX).find(|position| !has_record(term, *position));
            (term, start..end.unwrap_or(start))
        };
        Some(Replica { fence, copies: starts.into_iter().map(copy).collect() })
    }

    /// Refuses all terms below `term` from now on.
    pub fn raise_fence(&mut self, term: u64) -> Result<(), Refusal> {
        if term < self.fence {
            return Err(Refusal::Fenced);
        }
        self.fence = term;
        Ok(())
    }

    /// Takes the records that continue the term's copy. After a gap it takes none, and the writer sends earlier ones.
    pub fn append(&mut self, append: &Append) -> Result<Accepted, Refusal> {
        let Append { term, start, position, .. } = *append;
        // No writer sends released records, or positions that cannot be counted.
        if position < start || position.checked_add(append.records.len() as u64).is_none() {
            return Err(Refusal::Incompatible);
        }
        let before = (self.fence, self.copies.get(&term).map(|copy| copy.start));
        self.raise_fence(term)?;
        let copy = self.copies.entry(term).or_insert(start..start);
        // A replica that skips released records is behind a quorum, so no takeover chooses it.
        *copy = copy.start.max(start)..copy.end.max(start);
        let old_end = copy.end;
        if position <= old_end {
            copy.end = old_end.max(position + append.records.len() as u64);
        }
        assert!(copy.start <= old_end && old_end <= copy.end, "a copy never shrinks or has a gap");
        Ok(Accepted { new: old_end..copy.end, has_new_header: before != (term, Some(copy.start)) })
    }

    /// Drops the copies of obsolete terms, and refuses those terms from now on. Returns whether there were any.
    pub fn prune(&mut self, is_obsolete: impl Fn(u64) -> bool) -> bool {
        let last = self.copies.keys().copied().filter(|term| is_obsolete(*term)).max();
        self.copies.retain(|term, _| !is_obsolete(*term));
        self.fence = self.fence.max(last.map_or(0, |term| term + 1));
        last.is_some()
    }
}
