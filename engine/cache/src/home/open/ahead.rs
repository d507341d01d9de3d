//! Read-ahead for clients that read an object sequentially in many range requests.
//!
//! The home shard detects a request that starts where an earlier one ended. If that request misses the cache, the shard
//! follows the reader, and prefetches as many further bytes as the earlier requests had. Readers that only hit start
//! nothing, so a repeated query does not fetch a little more each time.
//!
//! Adjacent requests are read ahead by at most 8 MiB, not by the 16 blocks that apply within one response, because
//! Trino reads long chunks as adjacent ranges and then stops.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{ByteRange, MIB, Monotonic};
use nilas_net::range::Resolved;
use nilas_origin::Signer;
use nilas_shards::store::Leases;

use crate::call::{OpenWant, Requester};
use crate::object::mapping::Mapping;
use crate::owner::{disk, fill};
use crate::shard::Shard;

/// The most bytes prefetched for one reader. At 30 ms and 100 MB/s per connection, four blocks in flight sustain 150
/// MB/s.
const AHEAD_BYTES_MAX: u64 = 8 * MIB;
/// Readers tracked per shard, a power of two. A displaced reader is detected again after two requests.
const READERS_MAX: usize = 512;

/// How long an idle reader is followed. After that, its state does not make a later hit start read-ahead.
const FOLLOWED_TIME_MAX: Duration = Duration::from_millis(500);

/// The offset at which each tracked reader is expected to continue.
#[derive(Debug)]
pub struct SequentialReads {
    readers: Box<[Reader]>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Reader {
    version: [u8; 16],
    /// The end of the last request.
    next: u64,
    /// The total length of the sequence's requests.
    requested_bytes: u64,
    /// The end of the prefetched range.
    ahead_end: u64,
    /// Until when the next adjacent request continues read-ahead, even if it is a hit.
    followed_until: Option<Monotonic>,
}

/// When a request arrived, and whether it missed the cache.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    pub at: Monotonic,
    /// Whether its first bytes were not cached.
    pub is_missing: bool,
}

impl Default for SequentialReads {
    fn default() -> SequentialReads {
        SequentialReads { readers: vec![Reader::default(); READERS_MAX].into_boxed_slice() }
    }
}

impl SequentialReads {
    /// Records a request and returns the range to prefetch. Only a miss starts read-ahead, so repeated reads of cached
    /// data fetch nothing.
    pub fn note(
        &mut self,
        version: [u8; 16],
        slice: ByteRange,
        length: u64,
        arrival: Arrival,
    ) -> Option<ByteRange> {
        let before = std::mem::take(&mut self.readers[place(version, slice.start)]);
        let is_next = slice.start > 0 && before.version == version && before.next == slice.start;
        let continues = is_next
            && (arrival.is_missing
                || before.followed_until.is_some_and(|until| until > arrival.at));
        let followed_until = continues.then(|| arrival.at.after(FOLLOWED_TIME_MAX));
        let mut reader = Reader {
            version,
            next: slice.end,
            requested_bytes: slice.len(),
            ahead_end: slice.end,
            followed_until,
        };
        let mut ahead = None;
        if continues {
            reader.requested_bytes = before.requested_bytes.saturating_add(slice.len());
            reader.ahead_end = before.ahead_end.max(slice.end);
            // The window excludes this request, because two adjacent column chunks also look like a sequence.
            let window = before.requested_bytes.min(AHEAD_BYTES_MAX);
            // Prefetch in few large steps rather than many small ones.
            if reader.ahead_end - slice.end <= window / 2 {
                let end = slice.end.saturating_add(window).min(length);
                if end > reader.ahead_end {
                    ahead = Some(ByteRange::new(reader.ahead_end, end));
                    reader.ahead_end = end;
                }
            }
        }
        self.readers[place(version, slice.end)] = reader;
        ahead
    }

    /// Until when the reader is followed whose request was just recorded and ends at `end`.
    fn followed_until(&self, version: [u8; 16], end: u64) -> Option<Monotonic> {
        self.readers[place(version, end)].followed_until
    }
}

fn place(version: [u8; 16], offset: u64) -> usize {
    let [a, b, c, d, e, f, g, h, ..] = version;
    let mixed = u64::from_le_bytes([a, b, c, d, e, f, g, h]) ^ offset;
    (mixed.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as usize % READERS_MAX
}

/// Records a range request, and starts any read-ahead that it triggers.
pub(crate) fn note(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    want: &OpenWant,
    signer: &Signer,
    is_missing: bool,
) {
    // A peer reads ahead for its own clients.
    if !want.body || want.requester != Requester::Local {
        return;
    }
    let Resolved::Slice(slice) = want.range.resolve(mapping.length) else { return };
    let arrival = Arrival { at: shard.reactor.turn_time(), is_missing };
    let ahead = shard.home.sequential_reads.borrow_mut().note(
        mapping.version,
        slice,
        mapping.length,
        arrival,
    );
    // Replicas must not hide this reader's next requests; see `replica/ranges`.
    if shard.geometry.shards > 1
        && let Some(until) =
            shard.home.sequential_reads.borrow().followed_until(mapping.version, slice.end)
        && let Some(entry) =
            shard.home.mappings.borrow_mut().look_up(mapping.name.as_ref().as_ref())
    {
        entry.note_read_ahead(arrival.at, until);
    }
    // If the reader's next request asks the origin anyway, it can fetch its own bytes.
    if let Some(ahead) = ahead
        && (want.pinned.is_some()
            || shard.home.judge.borrow().may_share(mapping.name.as_ref().as_ref()))
        && shard.counters.has_saved_request()
    {
        fill::ahead::prepare_all(shard, mapping, signer, ahead, slice.len());
    }
}

/// Whether this shard owns the first requested block and has its bytes neither in memory nor on the device.
pub(super) fn is_missing_here(
    shard: &Shard,
    mapping: &Arc<Mapping>,
    want: &OpenWant,
    signer: &Signer,
    leases: &Leases,
) -> bool {
    if !leases.is_empty() {
        return false;
    }
    let Resolved::Slice(slice) = want.range.resolve(mapping.length) else { return false };
    fill::block_want(shard, mapping, signer, slice).is_some_and(|first| {
        shard.geometry.owner(mapping.home_hash, first.index) == shard.id
            && disk::held_bytes(shard, &first) == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: [u8; 16] = [7; 16];
    const MISSING: Arrival = Arrival { at: Monotonic(0), is_missing: true };

    #[test]
    fn read_ahead_never_exceeds_the_bytes_requested_so_far() {
        let mut reads = SequentialReads::default();
        let (piece, length) = (64 << 10, 1 << 30);
        let mut fetched_end = 0;
        for number in 0..1000 {
            let slice = ByteRange::new(number * piece, (number + 1) * piece);
            let ahead = reads.note(VERSION, slice, length, MISSING);
            if let Some(ahead) = ahead {
                assert!(ahead.start >= slice.end && ahead.start >= fetched_end);
                fetched_end = ahead.end;
            }
            assert!(number > 0 || ahead.is_none(), "one request is no sequence");
            assert!(fetched_end <= 2 * slice.end, "{number}");
            assert!(fetched_end.saturating_sub(slice.end) <= AHEAD_BYTES_MAX);
            assert!(number == 0 || fetched_end > slice.end, "it is always ahead: {number}");
        }
    }

    #[test]
    fn random_reads_start_no_read_ahead() {
        let mut reads = SequentialReads::default();
        let mut rng = nilas_base::Rng::from_seed(1);
        for number in 0..10_000 {
            let start = match number % 2 {
                0 => number * (2 << 20),
                _ => rng.below(1 << 34) * 4096 + 1,
            };
            let slice = ByteRange::new(start, start + 4096);
            assert_eq!(reads.note(VERSION, slice, 1 << 50, MISSING), None);
        }
    }

    #[test]
    fn nothing_is_fetched_beyond_the_end() {
        let mut reads = SequentialReads::default();
        let length = 3_000_000;
        reads.note(VERSION, ByteRange::new(0, 1_000_000), length, MISSING);
        let ahead = reads.note(VERSION, ByteRange::new(1_000_000, 2_000_000), length, MISSING);
        assert_eq!(ahead, Some(ByteRange::new(2_000_000, length)));
        assert_eq!(reads.note(VERSION, ByteRange::new(2_000_000, length), length, MISSING), None);
    }

    #[test]
    fn hits_alone_start_no_read_ahead() {
        let mut reads = SequentialReads::default();
        let (piece, length) = (64 << 10, 1 << 30);
        let slice = |number: u64| ByteRange::new(number * piece, (number + 1) * piece);
        let found = |at| Arrival { at, is_missing: false };
        for number in 0..10 {
            assert_eq!(reads.note(VERSION, slice(number), length, found(Monotonic(0))), None);
        }
        assert!(reads.note(VERSION, slice(10), length, MISSING).is_some());
        assert!(reads.note(VERSION, slice(11), length, found(Monotonic(1))).is_some());
        let late = Monotonic(1).after(FOLLOWED_TIME_MAX);
        assert_eq!(reads.note(VERSION, slice(12), length, found(late)), None, "its trace is cold");
    }
}
