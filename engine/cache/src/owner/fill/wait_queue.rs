//! Reads that wait for memory, in one FIFO queue for each store and resource. A connection has at most one queued read,
//! and its next read joins at the back, so connections take turns. Released memory wakes the shard, which then serves
//! the queues. Only the time limit is polled.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_shards::Delivered;
use nilas_shards::store::ReadKind;

use super::{Turn, attempt};
use crate::call::{Call, ReadAnswer};
use crate::object::mapping::StoreClass;
use crate::s3::buffers::MEMORY_WAIT_MAX;
use crate::shard::Shard;

/// The size limit of a small response, whose reads may use the reserved share of the leases.
pub(crate) const SMALL_ANSWER_BYTES_MAX: u64 = 64 << 10;

const OVERDUE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The resource that a read waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    /// Leases for this kind of read.
    Leases(ReadKind),
    /// Memory for a fill.
    Fill,
}

/// The queues of a store, in the order in which they are served.
const LACKS: [Lack; 3] = [Lack::Leases(ReadKind::Small), Lack::Leases(ReadKind::Large), Lack::Fill];
const CLASSES: [StoreClass; 2] = [StoreClass::Metadata, StoreClass::Data];

/// A queued read.
pub(crate) struct Waiting {
    since: Monotonic,
    delivered: Delivered<Call>,
}

/// The queues of one shard.
#[derive(Default)]
pub(crate) struct WaitQueues {
    lines: [[VecDeque<Waiting>; LACKS.len()]; CLASSES.len()],
    waiting: usize,
    /// Whether the task that refuses overdue reads is running.
    is_watched: bool,
}

impl WaitQueues {
    /// The number of reads in all queues.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Whether any read waits for this resource.
    pub(crate) fn has(&self, class: StoreClass, lack: Lack) -> bool {
        self.waiting > 0 && !self.lines[index_of_class(class)][index_of(lack)].is_empty()
    }

    fn line(&mut self, class: StoreClass, lack: Lack) -> &mut VecDeque<Waiting> {
        &mut self.lines[index_of_class(class)][index_of(lack)]
    }

    fn pop(&mut self, class: StoreClass, lack: Lack) -> Option<Waiting> {
        let first = self.line(class, lack).pop_front()?;
        self.waiting -= 1;
        Some(first)
    }
}

fn index_of(lack: Lack) -> usize {
    match lack {
        Lack::Leases(ReadKind::Small) => 0,
        Lack::Leases(ReadKind::Large) => 1,
        Lack::Fill => 2,
    }
}

fn index_of_class(class: StoreClass) -> usize {
    match class {
        StoreClass::Metadata => 0,
        StoreClass::Data => 1,
    }
}

/// Appends a read to a queue, for at most [`MEMORY_WAIT_MAX`].
pub(crate) fn join(shard: &Rc<Shard>, class: StoreClass, lack: Lack, delivered: Delivered<Call>) {
    let since = shard.reactor.clock().now();
    let mut lines = shard.owner.lines.borrow_mut();
    lines.line(class, lack).push_back(Waiting { since, delivered });
    lines.waiting += 1;
    if !std::mem::replace(&mut lines.is_watched, true) {
        shard.spawn(watch(Rc::clone(shard)));
    }
}

async fn watch(shard: Rc<Shard>) {
    while shard.owner.lines.borrow().waiting > 0 {
        shard.reactor.sleep(OVERDUE_CHECK_INTERVAL).await;
        refuse_overdue(&shard, MEMORY_WAIT_MAX);
    }
    shard.owner.lines.borrow_mut().is_watched = false;
}

/// Serves queued reads with the memory that has been released. Returns whether any read left the queues.
pub(crate) fn serve_lines(shard: &Rc<Shard>) -> bool {
    if shard.owner.lines.borrow().waiting == 0 {
        return false;
    }
    let mut served = false;
    for class in CLASSES {
        let gained = shard.owner.stores.borrow_mut().of(class).reclaim();
        if gained {
            for lack in LACKS {
                served |= serve_queue(shard, class, lack);
            }
        }
    }
    served
}

fn serve_queue(shard: &Rc<Shard>, class: StoreClass, lack: Lack) -> bool {
    let mut served = false;
    let count = shard.owner.lines.borrow_mut().line(class, lack).len();
    for _ in 0..count {
        if let Lack::Leases(kind) = lack
            && !may_lease(shard, class, kind)
        {
            break;
        }
        let Some(Waiting { since, delivered }) = shard.owner.lines.borrow_mut().pop(class, lack)
        else {
            break;
        };
        let Some((delivered, lacking)) = attempt(shard, delivered, Turn::Reached) else {
            served = true;
            continue;
        };
        let mut lines = shard.owner.lines.borrow_mut();
        lines.waiting += 1;
        let waiting = Waiting { since, delivered };
        if lacking == lack {
            lines.line(class, lack).push_front(waiting);
            break;
        }
        lines.line(class, lacking).push_back(waiting);
    }
    served
}

/// Whether a read of this kind could get a lease. Until then, nothing is fetched for it: bytes that arrive too early
/// are evicted again, and two reads could keep evicting each other's bytes.
fn may_lease(shard: &Shard, class: StoreClass, kind: ReadKind) -> bool {
    let usage = shard.owner.stores.borrow_mut().of(class).usage();
    let most = match kind {
        ReadKind::Small => usage.leased_bytes_max,
        ReadKind::Large => usage.leased_bytes_large_max,
    };
    usage.leased_bytes < most
}

/// Replies `Busy` to the reads that have waited for `longest` or more.
fn refuse_overdue(shard: &Rc<Shard>, longest: Duration) {
    let now = shard.reactor.clock().now();
    for (class, lack) in CLASSES.into_iter().flat_map(|class| LACKS.map(|lack| (class, lack))) {
        loop {
            let mut lines = shard.owner.lines.borrow_mut();
            let is_overdue = |first: &Waiting| now.since(first.since) >= longest;
            if !lines.line(class, lack).front().is_some_and(is_overdue) {
                break;
            }
            let overdue = lines.pop(class, lack);
            drop(lines);
            if let Some(Waiting { mut delivered, .. }) = overdue {
                if let Call::Read(call) = &mut *delivered {
                    call.answer = ReadAnswer::Busy;
                }
                delivered.reply();
            }
        }
    }
}
