//! Balances client connections over the shards. The kernel chooses a listener by hash, which leaves some shards idle
//! and gives others several times their share. So the shard that accepts a connection hands it to the one that has the
//! fewest, before it reads a byte.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nilas_base::ShardId;
use nilas_shards::DetachedSocket;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// A shard keeps a connection while its count exceeds the lowest by at most the lowest divided by this, which saves a
/// wake-up.
const TOLERANCE_DIVISOR: usize = 8;

/// The connections of all shards. Clones are the same balancer.
#[derive(Clone, Debug, Default)]
pub struct Balancer {
    /// A connection counts from the moment of its assignment, so a burst does not all go to the same shard.
    counts: Arc<[AtomicUsize]>,
    /// Each entry has an assignment, so the limit of connections bounds these queues.
    inboxes: Arc<[UnboundedSender<(DetachedSocket, Assignment)>]>,
}

/// One shard's part of a [`Balancer`].
pub struct BalancerSeat {
    pub(super) balancer: Balancer,
    pub(super) inbox: UnboundedReceiver<(DetachedSocket, Assignment)>,
}

/// Counts a connection for a shard until it is dropped.
#[derive(Debug)]
pub(super) struct Assignment {
    counts: Arc<[AtomicUsize]>,
    pub(super) shard: ShardId,
}

impl Balancer {
    /// A balancer, and a seat for each shard in order.
    pub fn new(shards: u16) -> (Balancer, Vec<BalancerSeat>) {
        let (senders, receivers): (Vec<_>, Vec<_>) =
            (0..shards).map(|_| unbounded_channel()).unzip();
        let counts = (0..shards).map(|_| AtomicUsize::new(0)).collect();
        let balancer = Balancer { counts, inboxes: senders.into() };
        let seat = |inbox| BalancerSeat { balancer: balancer.clone(), inbox };
        let seats = receivers.into_iter().map(seat).collect();
        (balancer, seats)
    }

    /// The open connections, including those between two shards.
    pub fn connections(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Ordering::SeqCst) as u64).sum()
    }

    /// Chooses the shard for a connection that `acceptor` has accepted; `None` if every shard has `count_max`.
    pub(super) fn assign(&self, acceptor: ShardId, count_max: usize) -> Option<Assignment> {
        let load = |shard: usize| (shard, self.counts[shard].load(Ordering::SeqCst));
        // The loop repeats only if another shard has opened or closed a connection meanwhile.
        loop {
            let shards = (acceptor.index()..self.counts.len()).chain(0..acceptor.index());
            let (emptiest, least) = shards.map(load).min_by_key(|(_, count)| *count)?;
            if least >= count_max {
                return None;
            }
            let (own, own_count) = load(acceptor.index());
            let stays = own_count < count_max && own_count <= least + least / TOLERANCE_DIVISOR;
            let (shard, count) = if stays { (own, own_count) } else { (emptiest, least) };
            let counter = &self.counts[shard];
            if counter
                .compare_exchange(count, count + 1, Ordering::SeqCst, Ordering::SeqCst)
                .is_ok()
            {
                let counts = Arc::clone(&self.counts);
                return Some(Assignment { counts, shard: ShardId(shard as u16) });
            }
        }
    }

    pub(super) fn hand_over(&self, socket: DetachedSocket, assignment: Assignment) {
        // An inbox closes only when the node ends, and then the connection closes too.
        let _ = self.inboxes[assignment.shard.index()].send((socket, assignment));
    }
}

impl Drop for Assignment {
    fn drop(&mut self) {
        self.counts[self.shard.index()].fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_at_one_shard_is_spread_and_refused_only_when_all_are_full() {
        let (balancer, _seats) = Balancer::new(32);
        let assign = || balancer.assign(ShardId(5), 20);
        let mut open: Vec<_> = std::iter::from_fn(assign).take(64).collect();
        assert_eq!(open[0].shard, ShardId(5), "an idle shard keeps its connection");
        assert!(balancer.counts.iter().all(|count| count.load(Ordering::SeqCst) == 2));
        open.extend(std::iter::from_fn(assign));
        assert!(balancer.counts.iter().all(|count| count.load(Ordering::SeqCst) == 20));
        let freed = open.remove(9).shard;
        assert_eq!(assign().map(|it| it.shard), Some(freed));
        drop(open);
        assert_eq!(balancer.connections(), 0);
    }
}
