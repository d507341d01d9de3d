//! The lanes in which requests wait, and the choice of the next one. It has no clock and does no I/O.
//! Nested caps keep room for urgent requests, and start-time fair queueing divides the bytes among busy lanes.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use nilas_base::{KIB, MIB};

use super::{Class, Cost, SchedulerMutation};

/// The most that a small request moves: the 256 KiB in which engines look for a footer, rounded out to sectors.
const SMALL_BYTES_MAX: u64 = 320 * KIB;
/// The least that a request counts for in its lane's share, because a round trip is not free.
const SHARE_BYTES_MIN: u64 = 64 * KIB;
/// The most that a request counts for, so that one huge upload does not hold up its lane.
const SHARE_BYTES_MAX: u64 = 16 * MIB;
/// A busy lane of clients moves this many bytes for each byte of background work.
const CLIENT_WEIGHT: u128 = 3;
/// Speculative bytes in flight for each shard: 400 MiB/s at 100 ms, about what a core can receive. More would only
/// queue in the network and on the cores, where a client's request cannot overtake them.
const SPECULATIVE_BYTES_PER_SHARD: u64 = 40 * MIB;
/// The minimum of that limit, for a small node: the read-ahead of three readers.
const SPECULATIVE_BYTES_MIN: u64 = 96 * MIB;
/// The most that one connection is taken to have in flight, however long its response is.
const CONNECTION_BYTES_MAX: u64 = 2 * MIB;

/// A lane's cap bounds the sum of that lane and all later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Small,
    Large,
    Speculative,
    Background,
}

impl Lane {
    const ALL: [Lane; 4] = [Lane::Small, Lane::Large, Lane::Speculative, Lane::Background];

    fn of(class: Class, cost: Cost) -> Lane {
        match class {
            Class::Background => Lane::Background,
            Class::Speculative if !SchedulerMutation::SpeculationAsDemand.is_planted() => {
                Lane::Speculative
            }
            _ if cost.transfer_bytes <= SMALL_BYTES_MAX => Lane::Small,
            _ => Lane::Large,
        }
    }

    fn cap(self, limit: Amount) -> Amount {
        match self {
            Lane::Small => limit,
            Lane::Large => limit.part(15),
            Lane::Speculative => limit.part(12),
            Lane::Background => limit.part(8),
        }
    }
}

/// Requests, and the memory for their responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) requests: usize,
    pub(super) bytes: u64,
}

impl Amount {
    /// Rounded to the nearest, so that a limit of a few requests is not halved by a reserve.
    fn part(self, sixteenths: usize) -> Amount {
        Amount {
            requests: self.requests.saturating_mul(sixteenths).saturating_add(7) / 16,
            bytes: self.bytes / 16 * sixteenths as u64,
        }
    }

    fn min(self, other: Amount) -> Amount {
        Amount { requests: self.requests.min(other.requests), bytes: self.bytes.min(other.bytes) }
    }

    fn has_room(self, cost: Cost, cap: Amount) -> bool {
        self.requests < cap.requests && self.bytes + cost.memory_bytes <= cap.bytes
    }
}

/// Identifies a request from its arrival until [`Queue::leave`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    lane: Lane,
    number: u64,
    cost: Cost,
}

/// `W` wakes a waiting request.
#[derive(Debug)]
pub(super) struct Queue<W> {
    limit: Amount,
    /// The limit applies to each lane separately, so that read-ahead cannot make a client's request
    /// fail.
    waiting_max: usize,
    lanes: [LaneState<W>; Lane::ALL.len()],
    waiting: usize,
    arrivals: u64,
    speculative_bytes: u64,
    speculative_bytes_max: u64,
    /// The virtual time, in weighted bytes, at which the last request from a lane with a share started.
    clock: u128,
}

#[derive(Debug)]
struct LaneState<W> {
    /// By arrival.
    waiting: BTreeMap<u64, (Cost, W)>,
    /// In flight in this lane and all later ones.
    used: Amount,
    /// The most that `used` may be.
    cap: Amount,
    /// The virtual time at which its last request is paid for.
    paid_at: u128,
}

impl<W> Queue<W> {
    pub(super) fn new(limit: Amount, waiting_max: usize) -> Queue<W> {
        let lane = |lane: Lane| LaneState {
            waiting: BTreeMap::new(),
            used: Amount::default(),
            cap: lane.cap(limit),
            paid_at: 0,
        };
        Queue {
            limit,
            waiting_max,
            lanes: Lane::ALL.map(lane),
            waiting: 0,
            arrivals: 0,
            speculative_bytes: 0,
            speculative_bytes_max: SPECULATIVE_BYTES_MIN,
            clock: 0,
        }
    }

    pub(super) fn limit(&self) -> Amount {
        self.limit
    }

    /// An empty queue for a part of this one's limit, but at least one request. Background work keeps its cap, as far
    /// as that fits into the part.
    pub(super) fn share(&self, sixteenths: usize) -> Queue<W> {
        let part = self.limit.part(sixteenths);
        let limit = Amount { requests: part.requests.max(1), ..part };
        let mut share = Queue::new(limit, self.waiting_max);
        share.lanes[Lane::Background as usize].cap = self.lane(Lane::Background).cap.min(limit);
        share
    }

    pub(super) fn set_shards(&mut self, shards: u16) {
        self.speculative_bytes_max =
            SPECULATIVE_BYTES_MIN.max(SPECULATIVE_BYTES_PER_SHARD * u64::from(shards));
    }

    pub(super) fn in_flight(&self) -> Amount {
        self.lane(Lane::Small).used
    }

    pub(super) fn has_speculation(&self) -> bool {
        !self.lane(Lane::Speculative).waiting.is_empty()
    }

    /// Whether a request waits at the head of its lane.
    pub(super) fn is_next(&self, entry: Entry) -> bool {
        self.lane(entry.lane).waiting.keys().next() == Some(&entry.number)
    }

    /// Admits a request at once, if it fits and no other waits.
    pub(super) fn try_admit(&mut self, class: Class, cost: Cost) -> Option<Entry> {
        let entry = self.arrive(class, cost);
        if self.waiting > 0 || self.exceeded_cap(entry.lane, entry.cost).is_some() {
            return None;
        }
        self.start(entry.lane, entry.cost);
        Some(entry)
    }

    /// Puts a request at the end of its lane, unless that is full.
    pub(super) fn join(&mut self, class: Class, cost: Cost, waiter: W) -> Option<Entry> {
        let entry = self.arrive(class, cost);
        let waiting = &mut self.lanes[entry.lane as usize].waiting;
        if waiting.len() >= self.waiting_max {
            return None;
        }
        waiting.insert(entry.number, (entry.cost, waiter));
        self.waiting += 1;
        Some(entry)
    }

    /// Removes a request, whether it waits or is in flight.
    pub(super) fn leave(&mut self, Entry { lane, number, cost }: Entry) {
        if self.lanes[lane as usize].waiting.remove(&number).is_some() {
            self.waiting -= 1;
            return;
        }
        for state in &mut self.lanes[..=lane as usize] {
            state.used.requests -= 1;
            state.used.bytes -= cost.memory_bytes;
        }
        if lane == Lane::Speculative {
            self.speculative_bytes -= cost.transfer_bytes.min(CONNECTION_BYTES_MAX);
        }
    }

    /// Admits the waiting request whose turn it is, if it fits.
    pub(super) fn admit_next(&mut self) -> Option<W> {
        if self.waiting == 0 {
            return None;
        }
        let lane = self.next_lane()?;
        let state = &mut self.lanes[lane as usize];
        let (_, (cost, waiter)) = state.waiting.pop_first()?;
        if lane != Lane::Speculative {
            let price = if lane == Lane::Background { CLIENT_WEIGHT } else { 1 };
            let bytes = cost.transfer_bytes.clamp(SHARE_BYTES_MIN, SHARE_BYTES_MAX);
            // A lane accumulates no credit while it is idle or at its cap.
            self.clock = self.clock.max(state.paid_at);
            state.paid_at = self.clock + price * u128::from(bytes);
        }
        self.waiting -= 1;
        self.start(lane, cost);
        Some(waiter)
    }

    fn next_lane(&self) -> Option<Lane> {
        let mut order = Lane::ALL;
        order.sort_by_key(|&lane| {
            (lane == Lane::Speculative, self.lane(lane).paid_at.max(self.clock))
        });
        // A request that waits for capacity under a cap blocks the lanes that share the cap.
        // Otherwise cheaper requests would starve it.
        let mut closed_from = Lane::ALL.len();
        for lane in order {
            if (lane as usize) < closed_from
                && let Some((cost, _)) = self.lane(lane).waiting.values().next()
            {
                match self.exceeded_cap(lane, *cost) {
                    Some(cap) => closed_from = cap as usize,
                    None => return Some(lane),
                }
            }
        }
        None
    }

    /// The lane of the innermost cap that has no room for a request.
    fn exceeded_cap(&self, lane: Lane, cost: Cost) -> Option<Lane> {
        // Speculation counts all requests against its cap, and never takes the only place.
        if lane == Lane::Speculative
            && (self.limit.requests == 1
                || self.speculative_bytes >= self.speculative_bytes_max
                || !self.in_flight().has_room(cost, self.lane(lane).cap))
        {
            return Some(lane);
        }
        Lane::ALL[..=lane as usize].iter().copied().rfind(|&outer| {
            // Every cap admits one request, so all work advances under any limit.
            let LaneState { used, cap, .. } = self.lane(outer);
            used.requests > 0 && !used.has_room(cost, *cap)
        })
    }

    fn arrive(&mut self, class: Class, mut cost: Cost) -> Entry {
        self.arrivals += 1;
        cost.memory_bytes = cost.memory_bytes.min(self.limit.bytes);
        Entry { lane: Lane::of(class, cost), number: self.arrivals, cost }
    }

    fn start(&mut self, lane: Lane, cost: Cost) {
        for state in &mut self.lanes[..=lane as usize] {
            state.used.requests += 1;
            state.used.bytes += cost.memory_bytes;
        }
        if lane == Lane::Speculative {
            self.speculative_bytes += cost.transfer_bytes.min(CONNECTION_BYTES_MAX);
        }
        let used = self.in_flight();
        debug_assert!(used.requests <= self.limit.requests, "too many origin requests in flight");
        debug_assert!(used.bytes <= self.limit.bytes, "origin responses exceed their memory");
        debug_assert!(
            lane != Lane::Speculative
                || [Lane::Small, Lane::Large].iter().all(|&it| self.lane(it).waiting.is_empty()),
            "speculation has overtaken a waiting client"
        );
    }

    fn lane(&self, lane: Lane) -> &LaneState<W> {
        &self.lanes[lane as usize]
    }
}
