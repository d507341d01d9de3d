//! The body of a response on a shard's connection. A task owns the connection until the body ends,
//! and receives only on demand. If the reader provides buffers (`rooms`), a body of known length is
//! received and decrypted directly in them.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use nilas_net::chunked::Step;
use nilas_net::incoming::{BodyReader, ResponseError};
use nilas_shards::Buffer;
use tokio::sync::mpsc;

use super::stream::{filled, is_receive_timeout, unfilled};
use super::{Connection, ShardPool};
use crate::answer::{Demand, Supply};
use crate::scheduler::buffer_bytes_max;
use crate::{AnswerBody, OriginError};

/// How long the few bytes that came with the head wait for more. Passing them on alone would cost a send.
const BATCH_TIME_MAX: Duration = Duration::from_millis(1);
/// How long received bytes wait for the reader's buffers to fill. At 100 MB/s, 200 KB arrive in
/// that time.
const TOP_UP_TIME_MAX: Duration = Duration::from_millis(2);
/// The wait applies only if at least this much is missing, so a read of one sector never waits.
const TOP_UP_BYTES_MIN: usize = 64 << 10;
/// The most that is read of a dropped body to keep its connection. Error responses are often dropped unread.
const DRAIN_BYTES_MAX: u64 = 64 << 10;
/// The time limit for draining a dropped body.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(1);
/// The smallest buffer.
const BUFFER_BYTES_MIN: u64 = 4 << 10;

struct Download {
    connection: Connection,
    reader: BodyReader,
    /// The body's length, or what has arrived of it if that is unknown.
    size_bytes: u64,
    /// The size of a buffer that the scheduler has charged for.
    buffer_bytes_max: u64,
    /// The buffer for a reader that provides none.
    spare: Option<Buffer>,
}

/// The body that follows a head. `idle_time_max` applies to readers that give no limit of their own.
pub(super) fn start(
    pool: &ShardPool,
    mut connection: Connection,
    mut reader: BodyReader,
    idle_time_max: Duration,
) -> AnswerBody {
    let stream = &mut connection.stream;
    let length = reader.remaining_bytes();
    if let Some(whole) = length.and_then(|length| stream.input().get(..length as usize)) {
        let body = Bytes::copy_from_slice(whole);
        stream.consume(body.len());
        reader.advance(body.len());
        if reader.is_reusable() {
            pool.give_back(connection);
        }
        return AnswerBody::whole(body);
    }
    let (demands, body) = AnswerBody::pulled();
    let download = Download {
        connection,
        reader,
        size_bytes: length.unwrap_or(0),
        buffer_bytes_max: buffer_bytes_max(),
        spare: None,
    };
    pool.reactor().spawn(download.run(pool.clone(), demands, idle_time_max));
    body
}

impl Download {
    async fn run(
        mut self,
        pool: ShardPool,
        mut demands: mpsc::Receiver<Demand>,
        idle_time_max: Duration,
    ) {
        while let Some(Demand { into, mut reply }) = demands.recv().await {
            let supply = tokio::select! {
                biased;
                supply = self.supply(into, idle_time_max) => supply,
                () = reply.closed() => return,
            };
            let has_ended = supply.end.is_some();
            if has_ended {
                // Return the connection before replying, so that the reader's next request finds
                // it.
                if matches!(supply.end, Some(Ok(()))) && self.reader.is_reusable() {
                    pool.give_back(self.connection);
                }
                return drop(reply.send(supply));
            }
            // If the reader has dropped the body, `demands` is closed too.
            let _ = reply.send(supply);
        }
        if self.reader.remaining_bytes().is_none_or(|bytes| bytes <= DRAIN_BYTES_MAX)
            && let Some(_draining) = pool.begin_drain()
            && pool.reactor().timeout(DRAIN_TIME_MAX, self.drain()).await == Ok(true)
        {
            pool.give_back(self.connection);
        }
    }

    async fn supply(&mut self, into: Option<(Vec<Buffer>, Duration)>, limit: Duration) -> Supply {
        let has_reader_buffers = into.is_some();
        let (mut rooms, limit) = into.unwrap_or_else(|| (vec![self.own_buffer()], limit));
        self.connection.stream.reactor().pace(unfilled(&rooms) as u64).await;
        let mut result = self.fill(&mut rooms, limit).await;
        if result.is_ok()
            && has_reader_buffers
            && self.can_bypass_input()
            && unfilled(&rooms) >= TOP_UP_BYTES_MIN
        {
            result = self.top_up(&mut rooms).await;
        }
        let end = match result {
            Ok(()) => self.reader.is_done().then_some(Ok(())),
            Err(error) => Some(Err(self.explain(&error, limit))),
        };
        if self.reader.remaining_bytes().is_none() {
            self.size_bytes += filled(&rooms) as u64;
        }
        let bytes = match rooms.pop_if(|_| !has_reader_buffers) {
            None => Bytes::new(),
            Some(room) if room.len() >= room.room() => room.into_bytes(),
            // A few bytes must not keep a large allocation alive.
            Some(mut room) => {
                let bytes = Bytes::copy_from_slice(room.filled());
                room.clear();
                self.spare = Some(room);
                bytes
            }
        };
        Supply { rooms, bytes, end }
    }

    /// The size of each buffer. A body has up to four, which together must stay within what the
    /// port has reserved for it: the stream's two, the one being filled, and the one that the
    /// reader holds.
    fn buffer_bytes(&self) -> usize {
        (self.size_bytes / 4).clamp(BUFFER_BYTES_MIN, self.buffer_bytes_max) as usize
    }

    fn own_buffer(&mut self) -> Buffer {
        let wanted = self.buffer_bytes();
        let spare = self.spare.take().filter(|spare| 2 * spare.room() > wanted);
        spare.unwrap_or_else(|| Buffer::with_capacity(wanted))
    }

    /// Puts at least one byte into the buffers, unless the body ends.
    async fn fill(&mut self, rooms: &mut Vec<Buffer>, limit: Duration) -> io::Result<()> {
        // The buffers must not receive bytes beyond the end of the body.
        let mut allowed = self.reader.remaining_bytes().unwrap_or(u64::MAX);
        for room in rooms.iter_mut() {
            let bytes = allowed.min(room.room() as u64);
            room.set_limit(bytes as usize);
            allowed -= bytes;
        }
        let mut has_received = false;
        loop {
            self.decode(rooms).map_err(io::Error::other)?;
            let filled_bytes = filled(rooms);
            let is_full = rooms.iter().all(|room| room.room() == 0);
            if self.reader.is_done() || is_full || (has_received && filled_bytes > 0) {
                return Ok(());
            }
            let (buffer_bytes, can_bypass_input) = (self.buffer_bytes(), self.can_bypass_input());
            let stream = &mut self.connection.stream;
            let limit = Some(if filled_bytes > 0 { BATCH_TIME_MAX } else { limit });
            let received = if can_bypass_input {
                let received = stream.receive(rooms, limit).await;
                self.reader.advance(filled(rooms) - filled_bytes);
                received
            } else {
                stream.grow_buffer(buffer_bytes);
                stream.receive(&mut Vec::new(), limit).await
            };
            match received {
                Ok(true) => has_received = true,
                Ok(false) => self.reader.end_of_stream().map_err(io::Error::other)?,
                Err(error) if filled_bytes > 0 && is_receive_timeout(&error) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn can_bypass_input(&self) -> bool {
        self.connection.stream.can_bypass_input() && self.reader.remaining_bytes().is_some()
    }

    /// Waits briefly for the bytes that [`Download::fill`] has left room for. An origin is usually slower than a shard,
    /// which would otherwise wake up, call the block's readers and send to them for every few packets.
    async fn top_up(&mut self, rooms: &mut Vec<Buffer>) -> io::Result<()> {
        let filled_bytes = filled(rooms);
        let result = self.connection.stream.top_up(rooms, TOP_UP_TIME_MAX).await;
        self.reader.advance(filled(rooms) - filled_bytes);
        result?;
        self.decode(rooms).map_err(io::Error::other)
    }

    /// Moves the body's bytes from the stream's input to the buffers, until either is exhausted.
    fn decode(&mut self, rooms: &mut [Buffer]) -> Result<(), ResponseError> {
        let stream = &mut self.connection.stream;
        for room in rooms {
            while room.room() > 0 {
                let window_bytes = stream.input().len().min(room.room());
                if window_bytes == 0 || self.reader.is_done() {
                    return Ok(());
                }
                let mut window = &stream.input()[..window_bytes];
                if let Step::Data(bytes) = self.reader.step(&mut window)? {
                    room.extend_from_slice(bytes);
                }
                stream.consume(window_bytes - window.len());
            }
        }
        Ok(())
    }

    /// Discards the rest of a short body. Returns whether the connection can be used again.
    async fn drain(&mut self) -> bool {
        let mut rooms = vec![self.own_buffer()];
        let mut drained_bytes = 0;
        while !self.reader.is_done() && drained_bytes <= DRAIN_BYTES_MAX {
            if self.fill(&mut rooms, DRAIN_TIME_MAX).await.is_err() {
                return false;
            }
            drained_bytes += filled(&rooms) as u64;
            rooms.iter_mut().for_each(Buffer::clear);
        }
        self.reader.is_reusable()
    }

    fn explain(&self, error: &io::Error, limit: Duration) -> OriginError {
        match is_receive_timeout(error) {
            true => self.connection.endpoint.body_timed_out(limit),
            false => self.connection.endpoint.interrupted(error),
        }
    }
}
