//! Limits the read-ahead of an *open-ended* response: one that reaches the end of its object. Its client may not want
//! all of it. Java's readers request the rest of a file, read one column chunk, and disconnect or pause.
//!
//! While the next bytes are cached, they are sent, and nothing is requested from the origin. So a repeated query
//! fetches nothing. Read-ahead starts only at the first miss, because the amount that a client's socket accepts varies:
//! a rule based on that alone would fetch a little more at each repetition of a query.
//!
//! From the first miss on, `window` decides how far to fetch. A response that has reached the window's limit waits here
//! until its client has consumed enough to move the limit, or has disconnected. The kernel has no event for the
//! client's progress, so the response polls.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{ByteRange, Monotonic};
use nilas_origin::Signer;

use super::chunks::Chunks;
use super::progress::{Progress, ProgressMeter};
use super::window::{Boundary, Window};
use crate::home::residency;
use crate::metrics::Tier;
use crate::object::mapping::Mapping;
use crate::prefetch::{self, history::ReaderHistory};
use crate::s3::client::{Client, SendError};
use crate::shard::Shard;

/// How long a client that has received everything up to a boundary gets to disconnect. It is shorter than a request to
/// S3.
const SHORT_HOLD: Duration = Duration::from_millis(20);
/// Replaces `SHORT_HOLD` if no reader of the column has gone further, or if the client has bytes left to read. It
/// outlasts the pause in which an engine processes a small row group.
const LONG_HOLD: Duration = Duration::from_millis(250);
/// Acknowledgements are polled at an interval of the time already waited, divided by this.
const POLL_DIVISOR: u32 = 4;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Whether a response is open-ended. Up to half a block is a footer or a small object, and is wanted whole.
pub(super) fn applies(shard: &Shard, mapping: &Mapping, bytes: ByteRange) -> bool {
    bytes.end == mapping.length && bytes.len() > shard.geometry.block_bytes / 2
}

/// A snapshot of a response in progress.
#[derive(Clone, Copy)]
pub(super) struct Response<'a> {
    pub(super) shard: &'a Rc<Shard>,
    pub(super) client: &'a Client,
    pub(super) mapping: &'a Arc<Mapping>,
    pub(super) signer: &'a Signer,
    pub(super) meter: &'a ProgressMeter,
    /// The bytes that have been looked up. The next one is at its end.
    pub(super) sent: ByteRange,
    /// The slowest tier that the response has waited for.
    pub(super) tier: Tier,
}

/// The state of one open-ended response.
pub(super) struct OpenEnded {
    window: Window,
    /// The bytes before this offset may be read: they are cached, or within the window.
    limit: u64,
    /// Whether the byte at `limit` is known not to be cached.
    is_at_gap: bool,
    /// Set at the first miss.
    cold: Option<Box<Cold>>,
}

struct Cold {
    /// The response's position at its first miss.
    start: u64,
    chunks: Option<Chunks>,
    head_start_blocks: u64,
    /// Whether the client stayed connected at its boundary for the whole hold time.
    has_outstayed: bool,
}

impl OpenEnded {
    pub(super) fn new(shard: &Shard, bytes: ByteRange) -> OpenEnded {
        OpenEnded {
            window: Window::new(bytes, shard.geometry.block_bytes),
            limit: bytes.start,
            is_at_gap: false,
            cold: None,
        }
    }

    /// Returns the end of what may be read now, once that lies beyond the next byte.
    pub(super) async fn advance(&mut self, response: Response<'_>) -> Result<u64, SendError> {
        let Response { client, meter, sent, tier, .. } = response;
        if self.cold.is_none() && matches!(tier, Tier::Origin | Tier::Peer) {
            Box::pin(self.begin_fetching(response)).await;
        }
        // A download from memory skips the system call. A reader that starts further in is likely to disconnect.
        if self.cold.is_some() || tier == Tier::Disk || sent.start > 0 {
            let progress = meter.measure(client, sent);
            if progress.is_reset {
                return Err(SendError::Gone);
            }
            let limit = self.window_limit(progress);
            if self.cold.is_some() {
                self.limit = self.limit.max(limit);
            } else if tier == Tier::Disk && limit > self.limit && !self.is_at_gap {
                self.extend_over_cached(response, limit).await;
            }
        }
        if self.limit <= sent.end {
            self.extend_over_cached(response, sent.end + 1).await;
        }
        if self.limit <= sent.end {
            Box::pin(self.wait_for_client(response)).await?;
        }
        Ok(self.limit)
    }

    /// Updates the history for a response that has ended. Returns the estimated end of the bytes that its client
    /// wanted.
    pub(super) fn finish(&mut self, history: Option<&ReaderHistory>, taken_end: u64) -> u64 {
        let (Some(cold), Some(history)) = (self.cold.take(), history) else { return taken_end };
        let block_bytes = self.window.block_bytes;
        let earned_bytes =
            cold.head_start_blocks * block_bytes + taken_end.saturating_sub(cold.start);
        let wasted_bytes = self.limit.saturating_sub(taken_end);
        history.deposit(earned_bytes.saturating_sub(wasted_bytes) / block_bytes);
        match cold.chunks {
            Some(chunks) => chunks.learn(history, taken_end, cold.has_outstayed),
            None => taken_end,
        }
    }

    /// A client's buffer may have shrunk permanently. So the bytes that count as unread are limited, and a full
    /// window always moves.
    fn window_limit(&self, progress: Progress) -> u64 {
        let taken_end_min =
            progress.acknowledged_end.saturating_sub(self.window.unread_bytes_max());
        self.window.limit(progress.taken_end.max(taken_end_min))
    }

    /// Advances the limit over bytes that are cached or in flight, up to `end` rounded up to a block.
    async fn extend_over_cached(&mut self, response: Response<'_>, end: u64) {
        let Response { shard, mapping, sent, .. } = response;
        let end = end.next_multiple_of(shard.geometry.block_bytes).min(mapping.length);
        let range = ByteRange::new(self.limit.max(sent.end).min(end), end);
        self.limit = residency::held_end(shard, mapping, range).await;
        self.is_at_gap = self.limit < end;
    }

    /// Chooses the boundary and the head start, at the first miss.
    async fn begin_fetching(&mut self, response: Response<'_>) {
        let Response { shard, mapping, signer, sent, tier, .. } = response;
        let history = prefetch::history(shard, signer);
        let chunks = match history {
            Some(history) => Chunks::load(shard, (mapping, signer), sent.start, history).await,
            None => None,
        };
        // Cached bytes show where an earlier client stopped, if they are enough to be worth a request.
        let enough_end =
            chunks.as_ref().map_or(sent.start + shard.geometry.block_bytes / 2, Chunks::first_end);
        let began_warm = sent.end >= enough_end && !matches!(tier, Tier::Origin | Tier::Peer);
        match chunks.as_ref().map(Chunks::expected_end) {
            Some(end) if !began_warm || end <= sent.end => {
                self.window.set_boundary(Boundary::Chunks(end));
            }
            _ if began_warm => self.window.set_boundary(Boundary::Cached(sent.end)),
            _ => {}
        }
        let cold = Cold { start: sent.end, chunks, head_start_blocks: 0, has_outstayed: false };
        self.cold = Some(Box::new(cold));
        self.take_head_start(response);
    }

    fn take_head_start(&mut self, response: Response<'_>) {
        let history = prefetch::history(response.shard, response.signer);
        if let (Some(cold), Some(history)) = (&mut self.cold, history)
            && response.sent.end < self.window.expected_end()
        {
            let blocks = history.withdraw(self.window.head_start_wanted());
            self.window.add_head_start(blocks);
            cold.head_start_blocks += blocks;
        }
    }

    /// Moves the limit beyond the next byte, which is not cached.
    async fn wait_for_client(&mut self, response: Response<'_>) -> Result<(), SendError> {
        let Response { shard, client, meter, sent, .. } = response;
        if self.cold.is_none() {
            self.begin_fetching(response).await;
        }
        // The time of the client's last acknowledgement, and the offset that it reached.
        let mut moved: Option<(Monotonic, u64)> = None;
        loop {
            let (progress, now) = (meter.measure(client, sent), shard.reactor.clock().now());
            if progress.is_reset {
                return Err(SendError::Gone);
            }
            self.limit = self.limit.max(self.window_limit(progress));
            if self.limit > sent.end {
                return Ok(());
            }
            moved = moved.filter(|(_, end)| *end == progress.acknowledged_end);
            let idle = now.since(moved.get_or_insert((now, progress.acknowledged_end)).0);
            // The acknowledgement of the last segments may be delayed.
            if progress.acknowledged_end + self.window.probe_bytes() < sent.end {
                client.check_stall(idle)?;
            } else if idle >= self.hold(progress, sent.end) {
                self.pass_boundary(response);
                return Ok(());
            }
            let interval = (idle / POLL_DIVISOR).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
            shard.reactor.sleep(interval).await;
        }
    }

    /// How long to wait before fetching more. A paused client cannot be distinguished from one that waits for data.
    fn hold(&self, progress: Progress, next: u64) -> Duration {
        let chunks = self.cold.as_ref().and_then(|cold| cold.chunks.as_ref());
        let is_surprise = next >= self.window.expected_end()
            && chunks.is_some_and(|chunks| chunks.is_beyond_all_readers(next));
        let has_unread = progress.taken_end < progress.acknowledged_end;
        if is_surprise || has_unread { LONG_HOLD } else { SHORT_HOLD }
    }

    fn pass_boundary(&mut self, response: Response<'_>) {
        let next = response.sent.end;
        if let Some(cold) = self.cold.as_mut().filter(|_| next >= self.window.expected_end()) {
            match cold.chunks.as_ref().map(Chunks::expected_end).filter(|end| next < *end) {
                Some(end) => {
                    self.window.set_boundary(Boundary::Chunks(end));
                    self.take_head_start(response);
                }
                None => {
                    cold.has_outstayed = true;
                    self.window.pass_boundary();
                }
            }
        }
        self.limit = self.window.limit(next);
    }
}
