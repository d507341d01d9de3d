//! Streams a response body from the shards that own its blocks.
//!
//! The body is sent in pieces. Each piece is a set of leases, which keep cached bytes in memory until the send
//! completes. While one piece is sent, the next is read from its owner, and the requests for the following
//! [parts](fill::parts) run in parallel, because a single connection to S3 is slow. That window has [`BLOCKS_AHEAD_MAX`]
//! blocks, and grows for a client that waits for the origin. It is limited further in two cases:
//!
//! - The range reaches the end of the object, so the client may not want all of it (`open_ended`).
//! - Bytes that were fetched for this response were evicted before they could be sent (`eviction`).
//!
//! Only spare leases wait for the client, so slow clients cannot take the leases of others. Of any other piece, the
//! socket gets what it takes at once. The response then *rewinds* to the first unsent byte, and looks it up again when
//! the socket has room.
//!
//! The head is sent with the first piece, so a failure until then can still become a restart, a relay or an error
//! response. A later failure ends the connection: the client sees a short body, never a mix of two versions.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_origin::{OriginError, Signer};
use nilas_shards::store::{Leases, ReadKind, are_spare, leased_bytes, take_send};

use super::Served;
use super::eviction::EvictionWatch;
use super::head::{self, Shape};
use super::open_ended::{self, OpenEnded, Response};
use super::progress::{ProgressMeter, ServedBytes};
use super::window::FAST_BLOCKS_AHEAD_MAX;
use crate::call::{BlockWant, Call, Found, ReadAnswer, ReadCall};
use crate::join::both_unless_failed;
use crate::metrics::{Failure, Tier};
use crate::object::mapping::Mapping;
use crate::owner::fill::parts::{BLOCKS_AHEAD_MAX, part_bytes_max};
use crate::owner::fill::{self, ahead, span};
use crate::prefetch;
use crate::s3::client::{Client, SendError};
use crate::s3::request::{Next, Request};
use crate::shard::Shard;
use crate::telemetry::heat_sample::OriginUse;
use crate::telemetry::sizing;

/// The state of one response body.
pub(super) struct Stream<'a> {
    shard: &'a Rc<Shard>,
    mapping: Arc<Mapping>,
    /// Signs the origin requests.
    signer: &'a Signer,
    /// The response's first byte.
    start: u64,
    /// The bytes that have not been looked up yet.
    rest: ByteRange,
    open_ended: Option<OpenEnded>,
    evictions: EvictionWatch,
    meter: ProgressMeter,
    served: ServedBytes,
    /// The start of `rest`, if it is leased already: from the home with the mapping, or as the remainder of a batch.
    leased: Leases,
    /// Small responses may use a reserved share of the leases.
    kind: ReadKind,
    /// The end of the bytes whose fills have been started.
    ahead_end: u64,
    /// Whether the response has had to wait for bytes after its first part, so that its client is faster than the window.
    is_fast: bool,
    /// The slowest tier that the response has waited for. Later bytes were read ahead from that tier, and count for it.
    tier: Tier,
    /// The bytes before this offset were looked up before `tier` became the origin.
    hits_end: u64,
    /// Whether this shard has a replica of all the bytes, whichever shards own them.
    is_replica: bool,
    /// Whether the last piece was waited for. Its receive was paced, and it is still in the processor's cache.
    is_just_received: bool,
}

#[expect(
    clippy::large_enum_variant,
    reason = "the usual answer is the large one, and allocates nothing"
)]
enum Piece {
    /// Empty if the response has rewound.
    Bytes(Leases),
    VersionGone,
    Failed,
    /// The origin has responded with 429 or 503.
    Throttled,
    Unavailable(OriginError),
    Busy,
    /// The client disconnected or timed out while the response waited for it.
    ClientLost(SendError),
}

impl<'a> Stream<'a> {
    /// `is_from_disk` says whether the leases in `found` were just read from the cache device.
    pub(super) fn new(
        shard: &'a Rc<Shard>,
        client: &Client,
        found: &mut Found,
        signer: &'a Signer,
        bytes: ByteRange,
        is_from_disk: bool,
    ) -> Stream<'a> {
        let tier = if is_from_disk {
            Tier::Disk
        } else if found.waited {
            if found.is_from_peer { Tier::Peer } else { Tier::Origin }
        } else {
            found.mapping.first_of_a_class(bytes).0.tier()
        };
        let (mapping, is_replica) = (Arc::clone(&found.mapping), found.is_replica);
        let kind = fill::read_kind(bytes);
        let is_open_ended = !is_replica && open_ended::applies(shard, &mapping, bytes);
        if is_open_ended {
            client.limit_unsent();
        } else {
            note_request(shard, &mapping, signer, bytes);
        }
        Stream {
            shard,
            mapping,
            signer,
            start: bytes.start,
            rest: bytes,
            open_ended: is_open_ended.then(|| OpenEnded::new(shard, bytes)),
            evictions: EvictionWatch::default(),
            meter: ProgressMeter::new(client),
            served: ServedBytes::new(tier),
            leased: found.leases.take(),
            kind,
            ahead_end: if is_replica { bytes.end } else { bytes.start },
            is_fast: false,
            tier,
            hits_end: bytes.start,
            is_replica,
            is_just_received: false,
        }
    }

    /// Sends the head and all bytes.
    pub(super) async fn send(
        &mut self,
        client: &mut Client,
        request: &Request<'_>,
        shape: Shape<'_>,
    ) -> Served {
        let first = std::mem::take(&mut self.leased);
        let mut piece = match self.first_piece(client, first).await {
            Ok(leases) => leases,
            Err(served) => {
                self.abandon(client, request);
                return served;
            }
        };
        let mut head = Some(head::write(self.shard, request, (&self.mapping, self.signer), shape));
        loop {
            if self.kind == ReadKind::Large && !self.is_just_received && !piece.is_empty() {
                self.shard.reactor.pace(leased_bytes(&piece)).await;
            }
            let (mut parts, may_wait) = (client.parts(), are_spare(&piece));
            if let Some(head) = head.take() {
                head.push_to(&mut parts);
            }
            piece.drain(..).for_each(|lease| parts.push_lease(lease));
            if !may_wait {
                let bytes = parts.len();
                match client.send_some(parts).await {
                    Ok(sent_bytes) => self.rewind((bytes - sent_bytes) as u64),
                    Err(error) => {
                        self.abandon(client, request);
                        return self.end(request, shape, Err(error.failure()));
                    }
                }
                // The next round has nothing to send, so it only reads the next piece or ends the response.
                continue;
            }
            if self.rest.is_empty() {
                self.finish(request, self.rest.end);
                let sent = client.send(parts).await;
                return self.end(request, shape, sent.map_err(|error| error.failure()));
            }
            // Pinned here, or the connection's task would have room for each of them twice.
            let sent =
                both_unless_failed(pin!(client.send(parts)), pin!(self.later_piece(client))).await;
            let cut_by = match sent {
                Ok(((), Piece::Bytes(leases))) => {
                    piece = leases;
                    continue;
                }
                // After a reset, a reader could resume in the new version without noticing.
                Ok(((), Piece::VersionGone)) => Some(Failure::OriginBroken),
                Ok(((), Piece::Failed | Piece::Throttled | Piece::Unavailable(_))) => {
                    client.reset();
                    Some(Failure::OriginBroken)
                }
                Ok(((), Piece::Busy)) => {
                    client.reset();
                    Some(Failure::Overloaded)
                }
                Ok(((), Piece::ClientLost(error))) | Err(error) => error.failure(),
            };
            self.abandon(client, request);
            return self.end(request, shape, Err(cut_by));
        }
    }

    /// Takes back the last `bytes` that were looked up, whose leases have been dropped.
    fn rewind(&mut self, bytes: u64) {
        if bytes == 0 {
            return;
        }
        self.leased.clear();
        self.rest.start -= bytes;
        self.hits_end = self.hits_end.min(self.rest.start);
        self.served.take_back(bytes);
        // Otherwise a slow download would count as repeated reads, and its blocks would displace hot ones.
        let want = fill::block_want(self.shard, &self.mapping, self.signer, self.rest)
            .expect("the rest is not empty");
        let owner = self.shard.geometry.owner(self.mapping.home_hash, want.index);
        if owner == self.shard.id {
            want.expect_read(self.shard);
        } else {
            let call = Call::Rewind(want);
            self.shard.counters.exchange_call();
            self.shard.exchange.notify(call.lane(), owner, call);
        }
    }

    /// The bytes that have been looked up.
    fn sent(&self) -> ByteRange {
        ByteRange::new(self.start, self.rest.start)
    }

    /// Ends a response before its last byte.
    #[cold]
    fn abandon(&mut self, client: &Client, request: &Request<'_>) {
        self.withdraw_ahead();
        self.finish(request, self.meter.measure(client, self.sent()).taken_end);
    }

    /// Reports the bytes that the client consumed to the counters, the prefetcher and the samplers.
    fn finish(&mut self, request: &Request<'_>, taken_end: u64) {
        let shard = self.shard;
        request.notes.took(self.served.settle(&shard.counters, self.rest.start - taken_end));
        let mut wanted = ByteRange::new(self.start, taken_end);
        if let Some(open_ended) = &mut self.open_ended {
            wanted.end = open_ended.finish(prefetch::history(shard, self.signer), taken_end);
            if !wanted.is_empty() {
                note_request(shard, &self.mapping, self.signer, wanted);
            }
        }
        if !wanted.is_empty() {
            shard.s3.samples.note(shard.id, &self.mapping.name, wanted);
            sizing::note_read(shard, &self.mapping, wanted);
        }
        if self.hits_end < wanted.end {
            let missed = ByteRange::new(self.hits_end, wanted.end);
            shard.s3.samples.note_origin(shard.id, &self.mapping.name, missed, OriginUse::Missed);
        }
    }

    /// Reads the first piece. Nothing has been sent yet, so the caller can still recover from a failure.
    async fn first_piece(&mut self, client: &Client, given: Leases) -> Result<Leases, Served> {
        if self.rest.is_empty() {
            return Ok(given);
        }
        if !given.is_empty() {
            self.take(&given);
            return Ok(given);
        }
        match self.next_piece(client).await {
            Piece::Bytes(leases) => Ok(leases),
            Piece::VersionGone => Err(Served::VersionGone),
            Piece::Throttled => Err(Served::Throttled),
            Piece::Failed => Err(Served::Relay),
            Piece::Unavailable(error) => Err(Served::Unavailable(error)),
            Piece::Busy => Err(Served::Busy),
            Piece::ClientLost(_) => Err(Served::Done(Next::Close)),
        }
    }

    /// Reads a later piece. Throttled reads are retried here, because the client can no longer be sent `SlowDown`.
    async fn later_piece(&mut self, client: &Client) -> Piece {
        let mut rereads = 0;
        loop {
            match self.next_piece(client).await {
                Piece::Throttled => {}
                // The previous send may wait for as long as the client likes.
                Piece::Bytes(ref leases) if !are_spare(leases) && client.is_sending() => {
                    self.rewind(leased_bytes(leases));
                    return Piece::Bytes(Leases::new());
                }
                piece => return piece,
            }
            let name = self.mapping.name.as_ref().as_ref();
            let origin = self.shard.origin.of(name.bucket);
            if !Box::pin(origin.pause_before_rereading(name, rereads)).await {
                return Piece::Throttled;
            }
            rereads += 1;
        }
    }

    async fn next_piece(&mut self, client: &Client) -> Piece {
        let mut wanted = self.rest;
        if let Some(open_ended) = &mut self.open_ended {
            let (shard, mapping, signer, tier) =
                (self.shard, &self.mapping, self.signer, self.tier);
            let sent = ByteRange::new(self.start, self.rest.start);
            let response =
                Response { shard, client, mapping, signer, meter: &self.meter, sent, tier };
            match open_ended.advance(response).await {
                Ok(limit) => wanted.end = limit,
                Err(error) => return Piece::ClientLost(error),
            }
        }
        let block_bytes = self.shard.geometry.block_bytes;
        wanted.end = wanted.end.min(self.evictions.limit(wanted.start, block_bytes));
        let mut want = fill::block_want(self.shard, &self.mapping, self.signer, wanted)
            .expect("the rest is not empty");
        let overhang = self.begin_ahead(&want, wanted);
        self.is_just_received = false;
        let owner = self.shard.geometry.owner(self.mapping.home_hash, want.index);
        if !self.leased.is_empty() {
            return self.next_of_batch();
        }
        if (owner == self.shard.id || self.is_replica)
            && let Some(leases) = fill::read_now(self.shard, &want, self.kind)
        {
            if overhang > 0 {
                span::begin(self.shard, &want, overhang);
            }
            self.take(&leases);
            return Piece::Bytes(leases);
        }
        let asked = ByteRange::new(wanted.start, wanted.start + want.range.len());
        want.range.end += overhang;
        let ReadCall { answer, joined, waited, is_from_disk, is_from_peer, .. } =
            self.shard.read(owner, want, self.kind).await;
        match answer {
            ReadAnswer::Bytes(leases) => {
                self.is_just_received = waited && !is_from_disk;
                if self.is_just_received {
                    self.evictions.note_wait(asked, !joined);
                    self.is_fast |= self.sent().len() >= part_bytes_max(block_bytes);
                }
                if waited && self.tier != Tier::Origin {
                    self.tier = match (is_from_disk, is_from_peer) {
                        (true, _) => Tier::Disk,
                        (false, true) => Tier::Peer,
                        (false, false) => Tier::Origin,
                    };
                }
                self.leased = leases;
                self.next_of_batch()
            }
            ReadAnswer::VersionGone => {
                self.forget().await;
                Piece::VersionGone
            }
            ReadAnswer::Unavailable(error) => Piece::Unavailable(error),
            ReadAnswer::Busy => Piece::Busy,
            ReadAnswer::Refused(429 | 503) => Piece::Throttled,
            ReadAnswer::Refused(_) | ReadAnswer::Failed | ReadAnswer::Pending => Piece::Failed,
        }
    }

    fn next_of_batch(&mut self) -> Piece {
        let leases =
            if self.is_just_received { self.leased.take() } else { take_send(&mut self.leased) };
        self.take(&leases);
        Piece::Bytes(leases)
    }

    /// Makes the home shard drop the mapping, also in mid-stream. Otherwise every later reader would get the cached
    /// first bytes, and be disconnected where they end.
    async fn forget(&self) {
        let home = self.shard.geometry.home(self.mapping.home_hash);
        self.shard.call(home, Box::new(Call::Forget(Arc::clone(&self.mapping)))).await;
    }

    /// Advances past the leased bytes, and counts them.
    fn take(&mut self, leases: &Leases) {
        let (class, _) = self.mapping.first_of_a_class(self.rest);
        let bytes = leased_bytes(leases);
        self.rest.start += bytes;
        let (tier, earlier_tier) = (class.tier(), self.served.tier());
        if self.tier != Tier::Origin {
            self.hits_end = self.rest.start;
        }
        let served_bytes = if matches!(self.tier, Tier::Disk | Tier::Peer | Tier::Origin) {
            self.shard.counters.miss(tier);
            self.served.add(&self.shard.counters, self.tier, bytes)
        } else {
            self.shard.counters.hit(tier, 0);
            self.served.add(&self.shard.counters, tier, bytes)
        };
        // Not only at the end, or a long download would look like a loss while it lasts.
        if served_bytes > 0 {
            let name = self.mapping.name.as_ref().as_ref();
            self.shard.counters.table_read(name, 0, earlier_tier, served_bytes);
        }
    }

    /// Starts the fills of those parts of `wanted` that have entered the window. `want` is the start of `wanted`. Returns
    /// the overhang of its read; see [`span`].
    fn begin_ahead(&mut self, want: &BlockWant, wanted: ByteRange) -> u64 {
        if self.ahead_end >= wanted.end {
            return 0;
        }
        // What follows the first bytes of a response gets the longest parts.
        let read_bytes = if self.ahead_end == self.start { wanted.len() } else { u64::MAX };
        let range = ByteRange::new(self.ahead_end.max(wanted.start), wanted.end);
        let block_end = (u64::from(want.index) + 1) * self.shard.geometry.block_bytes;
        let mut parts = ahead::parts_of(self.shard, self.mapping.class, range, read_bytes);
        if wanted.end > block_end {
            // An owner would drop a part for which it has no room, and the reader would then fetch it block by block.
            let room_end = range.start + ahead::room_bytes(self.shard, self.mapping.class);
            parts = parts.within(wanted.start, room_end.min(block_end + self.window_bytes()));
        }
        self.ahead_end = parts.rest().end;
        // Bytes that are leased already need no read, which could carry the overhang.
        if range.start == wanted.start && self.leased.is_empty() {
            return ahead::prepare_after(self.shard, want, parts);
        }
        ahead::prepare_parts(self.shard, want, parts);
        0
    }

    /// How far to fetch beyond the block that is being read.
    fn window_bytes(&self) -> u64 {
        let blocks = |count: u32| u64::from(count) * self.shard.geometry.block_bytes;
        let usual = blocks(BLOCKS_AHEAD_MAX);
        if !self.is_fast {
            return usual;
        }
        let earned = (usual + self.sent().len()).min(blocks(FAST_BLOCKS_AHEAD_MAX));
        earned.min(ahead::spare_bytes(self.shard, self.mapping.class)).max(usual)
    }

    /// Drops the read-ahead that has not reached the origin, for a response that ends early.
    fn withdraw_ahead(&self) {
        if !self.is_replica
            && let Some(slice) = self.rest.intersection(ByteRange::new(0, self.ahead_end))
        {
            fill::schedule::withdraw(self.shard, &self.mapping, self.signer, slice);
        }
    }

    fn end(
        &self,
        request: &Request<'_>,
        shape: Shape<'_>,
        sent: Result<(), Option<Failure>>,
    ) -> Served {
        super::end(self.shard, request, &self.mapping, (shape, self.tier), sent)
    }
}

/// Reports the bytes that a client wants to the tracer and the scan prefetcher.
pub(super) fn note_request(
    shard: &Shard,
    mapping: &Arc<Mapping>,
    signer: &Signer,
    bytes: ByteRange,
) {
    shard.s3.tracer.note(mapping, bytes);
    prefetch::note_read(shard, mapping, signer, bytes);
}
