//! Connects fills to the origin's scheduler. A fill that no client waits for is listed here with its ticket,
//! so that a reader who arrives can promote it, and one who leaves can withdraw it.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::{ByteRange, HashMap};
use nilas_origin::{Class, Signer, Ticket};
use nilas_shards::store::BlockId;

use super::ahead::prepare;
use super::block_want;
use crate::call::{BlockWant, Call};
use crate::object::mapping::{Mapping, StoreClass};
use crate::shard::Shard;

/// A shard's fills that began as speculative or background work. Each holds memory, which bounds their number.
#[derive(Default)]
pub(crate) struct ScheduledFills(RefCell<HashMap<BlockId, Vec<Fill>>>);

struct Fill {
    store: StoreClass,
    run: ByteRange,
    ticket: Ticket,
    /// The readers that it is read ahead for.
    readers: u32,
    /// The fill whose request brings these bytes too, if that is another.
    leader: Option<BlockWant>,
}

impl Fill {
    fn serves(&self, want: &BlockWant) -> bool {
        self.store == want.class && self.run.intersection(want.range).is_some()
    }
}

impl ScheduledFills {
    /// Returns the ticket of a new fill, and lists the fill unless a client waits for it.
    pub(super) fn add(
        &self,
        want: &BlockWant,
        run: ByteRange,
        class: Class,
        leader: Option<BlockWant>,
    ) -> Ticket {
        let ticket = Ticket::for_cache(class);
        if class != Class::Demand {
            let fill = Fill { store: want.class, run, ticket: ticket.clone(), readers: 1, leader };
            self.0.borrow_mut().entry(want.id()).or_default().push(fill);
        }
        ticket
    }

    /// Notes that one more reader expects these bytes.
    pub(super) fn add_reader(&self, want: &BlockWant) {
        self.for_each(want, |fill| fill.readers = fill.readers.saturating_add(1));
    }

    /// Notes that a reader no longer expects a block.
    pub(super) fn remove_reader(&self, want: &BlockWant) {
        let mut blocks = self.0.borrow_mut();
        let fills = blocks.get_mut(&want.id()).into_iter().flatten();
        for fill in fills.filter(|fill| fill.store == want.class) {
            fill.readers = fill.readers.saturating_sub(1);
            if fill.readers == 0 {
                fill.ticket.withdraw();
            }
        }
    }

    /// Drops a store's queued speculation, whose memory a waiting read needs.
    pub(super) fn withdraw_all(&self, store: StoreClass) {
        for fill in self.0.borrow().values().flatten().filter(|fill| fill.store == store) {
            fill.ticket.withdraw();
        }
    }

    fn for_each(&self, want: &BlockWant, change: impl FnMut(&mut Fill)) {
        let mut blocks = self.0.borrow_mut();
        if !blocks.is_empty()
            && let Some(fills) = blocks.get_mut(&want.id())
        {
            fills.iter_mut().filter(|fill| fill.serves(want)).for_each(change);
        }
    }

    /// Forgets a fill that has ended.
    pub(super) fn remove(&self, want: &BlockWant, run: ByteRange) {
        let mut blocks = self.0.borrow_mut();
        let Some(fills) = blocks.get_mut(&want.id()) else { return };
        fills.retain(|fill| fill.store != want.class || fill.run != run);
        if fills.is_empty() {
            blocks.remove(&want.id());
        }
    }
}

/// Raises the fills that a read is about to wait for to that read's class. Handles [`Call::Promote`].
pub(crate) fn promote(shard: &Shard, want: &BlockWant) {
    let (class, mut leaders) = (class_of(want.is_own), Vec::new());
    shard.sources.fills.for_each(want, |fill| {
        leaders.extend(fill.leader.as_ref().filter(|_| fill.ticket.class() < class).cloned());
        fill.ticket.promote(class);
    });
    for leader in leaders {
        let owner = shard.geometry.owner(leader.mapping.home_hash, leader.index);
        let leader = BlockWant { is_own: want.is_own, ..leader };
        if owner == shard.id {
            promote(shard, &leader);
        } else {
            shard.counters.exchange_call();
            let call = Call::Promote(leader);
            shard.exchange.notify(call.lane(), owner, call);
        }
    }
}

/// The scheduling class of a read that the node itself or a client waits for.
pub(crate) fn class_of(is_own: bool) -> Class {
    if is_own { Class::Background } else { Class::Demand }
}

/// Notifies the owners of a slice's blocks that the reader no longer needs its read-ahead.
pub(crate) fn withdraw(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    signer: &Signer,
    mut slice: ByteRange,
) {
    if !shard.origin.of(&mapping.name.bucket).has_queued_speculation() {
        return;
    }
    while let Some(want) = block_want(shard, mapping, signer, slice) {
        slice.start += want.range.len();
        prepare(shard, BlockWant { range: ByteRange::new(0, 0), ..want });
    }
}
