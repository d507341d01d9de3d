//! Serves reads from a store.
//!
//! A read copies nothing: it returns [`Lease`]s, which are references to slots that any thread may hold. A
//! slot is reused only after its last lease has returned, even if its block is evicted earlier. Leased memory is
//! limited, so that fills always find memory. The limit counts sectors, because a lease on one byte
//! keeps its whole sector in memory. Large reads cannot use the last quarter of the limit, so they cannot starve small
//! ones. At the limit a read returns [`Read::Full`], and [`Store::reclaim`] says when to retry.
//!
//! Only leases that were given far below the limit may wait for a client; see [`are_spare`].

use arrayvec::ArrayVec;
use nilas_base::ByteRange;

use super::extent::Extent;
use super::index::BlockNumber;
use super::{BlockId, Lease, Store};
use crate::io::zero_copy;

/// The most leases that one read returns.
pub(crate) const LEASES_PER_READ_MAX: usize = 16;

/// The most bytes that one read returns, unless they are hot enough to be sent without a copy.
pub const READ_BYTES_MAX: u64 = 256 << 10;

/// The limit for hot bytes. A zero-copy send has mostly fixed costs, so fewer and larger sends are cheaper.
pub(crate) const ZERO_COPY_READ_BYTES_MAX: u64 = 512 << 10;

/// The size of the response, which decides how much of the lease limits a read may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// Part of a small response. It may use the full limits.
    Small,
    /// Part of a large response. It leaves a reserve for small reads.
    Large,
}

/// The parts of one read, in order and without gaps.
pub type Leases = ArrayVec<Lease, LEASES_PER_READ_MAX>;

/// The total length of the leases.
#[inline]
pub fn leased_bytes(leases: &[Lease]) -> u64 {
    leases.iter().map(|lease| lease.len() as u64).sum()
}

/// Whether the leases of one read may be held while a client is waited for. Otherwise their holder sends what the socket
/// takes at once, drops them, and reads the rest again later.
#[inline]
pub fn are_spare(leases: &[Lease]) -> bool {
    // When the last was given, the others counted as leased.
    leases.last().is_none_or(Lease::is_spare)
}

/// The result of a read.
#[expect(clippy::large_enum_variant, reason = "a hit is the usual case and allocates nothing")]
#[derive(Debug)]
pub enum Read {
    /// A prefix of the requested range: at least one byte, and at most [`READ_BYTES_MAX`], or twice that if it is hot.
    /// [`Store::read_batch`] may return more.
    Hit(Leases),
    /// The first requested byte is in flight. Retry when its fill has progressed.
    Filling,
    /// The first requested byte is neither held nor in flight.
    Miss,
    /// The lease limit for this kind of read is reached. Retry when [`Store::reclaim`] returns true.
    Full,
}

impl Store {
    /// Leases a prefix of `want`, which lies within the block and within the object.
    pub fn read(&mut self, id: BlockId, want: ByteRange, kind: ReadKind) -> Read {
        self.read_up_to(id, want, kind, READ_BYTES_MAX)
    }

    /// As [`Store::read`], but does not count as a use of the block, and ends no protection.
    pub fn peek(&mut self, id: BlockId, want: ByteRange, kind: ReadKind) -> Read {
        let mut leases = Leases::new();
        match self.lease(id, (want, kind), READ_BYTES_MAX, &mut leases) {
            Some((_, stop)) if leases.is_empty() => stop.without_bytes(),
            Some(_) => Read::Hit(leases),
            None => Read::Miss,
        }
    }

    #[inline]
    pub(super) fn read_up_to(
        &mut self,
        id: BlockId,
        want: ByteRange,
        kind: ReadKind,
        bytes_max: u64,
    ) -> Read {
        let mut leases = Leases::new();
        let Some((number, stop)) = self.lease(id, (want, kind), bytes_max, &mut leases) else {
            return Read::Miss;
        };
        let block = self.index.get_mut(number);
        if leases.is_empty() {
            block.expect_read(want.start);
            return stop.without_bytes();
        }
        self.hits += 1;
        let read = ByteRange { start: want.start, end: want.start + leased_bytes(&leases) };
        let is_repeated = block.note_read(read);
        if is_repeated && let Some(place) = block.place {
            self.eviction.of(block).touch(place);
        }
        if block.is_rereading {
            self.repeats.note(block, read);
        }
        if block.is_protected
            && self.protections.note_read(id, read, is_repeated && block.place.is_none())
        {
            self.release(id);
        }
        Read::Hit(leases)
    }

    /// Announces that a reader has dropped its leases unsent, and will read again from `start` of the block. That read
    /// then does not count as a repeated one.
    pub fn expect_read(&mut self, id: BlockId, start: u64) {
        if let Some(number) = self.index.find(id) {
            self.index.get_mut(number).expect_read(start);
        }
    }

    /// Leases a prefix of `want`. Returns `None` if the block is not in the index.
    #[inline]
    fn lease(
        &mut self,
        id: BlockId,
        (want, kind): (ByteRange, ReadKind),
        bytes_max: u64,
        leases: &mut Leases,
    ) -> Option<(BlockNumber, Stop)> {
        assert!(!want.is_empty(), "a read wants a byte");
        assert!(want.end <= self.geometry.block_bytes, "a read ends in its block");
        self.settle_abandoned();
        // How a large read is sent depends on the outstanding leases, and on how the returned ones were sent.
        if want.len() >= zero_copy::BYTES_MIN as u64 {
            self.arena.take_returns();
        }
        let number = self.index.find(id)?;
        let mut stop = self.lease_prefix(number, (want, kind), bytes_max, leases);
        if leases.is_empty() && stop == Stop::LeaseLimit {
            self.arena.take_returns_and_want_more();
            stop = self.lease_prefix(number, (want, kind), bytes_max, leases);
        }
        Some((number, stop))
    }

    /// Leases the readable prefix of `want`, and returns why it stopped.
    fn lease_prefix(
        &mut self,
        number: BlockNumber,
        (want, kind): (ByteRange, ReadKind),
        bytes_max: u64,
        leases: &mut Leases,
    ) -> Stop {
        let (mut at, mut end) = (want.start, want.end.min(want.start + bytes_max));
        for extent in self.index.get(number).extents.onwards(at) {
            // This also ends a read after an extent that is still being filled.
            if at < extent.range().start {
                break;
            }
            if leases.is_empty() && self.arena.is_hot(extent.slot) {
                end = want.end.min(want.start + bytes_max.max(ZERO_COPY_READ_BYTES_MAX));
            }
            let part = ByteRange { start: at, end: end.min(self.readable_end(extent)) };
            if part.end <= at {
                return Stop::InFlight;
            }
            let Some(lease) = self.arena.lease(extent.slot, extent.in_slot(part), kind) else {
                return Stop::LeaseLimit;
            };
            leases.push(lease);
            at = part.end;
            if at == end || leases.is_full() {
                break;
            }
        }
        Stop::End
    }

    /// The end of the bytes of an extent that have arrived.
    #[inline]
    pub(super) fn readable_end(&self, extent: &Extent) -> u64 {
        match extent.in_flight {
            true => extent.range().start + u64::from(self.arena.filled_bytes(extent.slot)),
            false => extent.range().end,
        }
    }
}

/// Why `lease_prefix` stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// It reached the end of the range or of the cached bytes, or the size limit of a read.
    End,
    /// An extent that is still to be filled.
    InFlight,
    /// A lease limit was reached.
    LeaseLimit,
}

impl Stop {
    /// The result of a read that stopped here before its first byte.
    fn without_bytes(self) -> Read {
        match self {
            Stop::InFlight => Read::Filling,
            Stop::LeaseLimit => Read::Full,
            Stop::End => Read::Miss,
        }
    }
}
