//! One lane of the node's store, on the shard that runs it: the replicas and chunks in it, and the requests for them.
//! `writer` makes changes durable, `sweep` finds what can be deleted, `doubt` deals with a lost last batch,
//! `reservations` keeps room for new blobs, `activity` shows whether the disk works, and `deposit` takes the copies of a
//! store that is going away.

mod activity;
mod deposit;
mod doubt;
mod reservations;
mod sweep;
mod writer;

pub(crate) use activity::Activity;
pub(crate) use doubt::Verified;
pub(crate) use reservations::RoomAction;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_ec::log::{Accepted, Replica};
use nilas_ec::message::{Append, Refusal, Request, Response};
use nilas_ec::mutation::Loss;
use nilas_ec::store::batch::{self, Item};
use nilas_ec::store::{Key, LaneArea, Location, Marks, PAGE_BYTES, Recovery, Ring, checksum};
use nilas_ec::wire::Payload;
use nilas_ec::{ChunkId, StreamId};
use nilas_shards::{Buffer, Reactor};
use tokio::sync::Notify;

use crate::transport::v2::{Copy, Holdings};
use crate::{Local, Node};
use reservations::Reservations;
use writer::Queue;

/// The chunks that wait to be written. Senders of more try again.
const QUEUED_CHUNK_BYTES_MAX: u64 = 16 << 20;
/// The part of the ring that one read of records covers, unless one record is longer.
const RECORD_READ_BYTES_MAX: u64 = 512 << 10;
/// How often a read is tried. The value may have been copied forward during it.
const READ_TRIES: usize = 2;

/// See the module.
pub(crate) struct Lane {
    node: Arc<Node>,
    reactor: Reactor,
    number: u16,
    area: LaneArea,
    /// Only the writer changes it.
    ring: RefCell<Ring>,
    /// Each replica, and the ticket of its last change.
    replicas: RefCell<BTreeMap<StreamId, (Replica, u64)>>,
    /// Everything but chunks, which it overtakes.
    records: RefCell<Queue>,
    chunks: RefCell<Queue>,
    reservations: RefCell<Reservations>,
    /// The position up to which zeros were written ahead of the batches.
    prewritten: Cell<u64>,
    /// The tail page that is written next.
    next_tail_page: Cell<usize>,
    /// Whether both tail pages must be written before the next batch.
    is_tail_outdated: Cell<bool>,
    is_in_doubt: Cell<bool>,
    /// The syncs that the writer has completed.
    syncs: Cell<u64>,
    has_work: Notify,
    has_synced: Notify,
    /// The value of [`Key::Layout`] at the start.
    pub(crate) stored_layout: Option<Bytes>,
}

/// Recovers a lane and runs it.
pub(crate) async fn run(local: Rc<Local>, number: u16) {
    let (node, reactor) = (Arc::clone(&local.node), local.shard.reactor.clone());
    // What a killed process wrote may not be durable yet, and is about to be counted as such.
    if let Err(error) = reactor.sync(&node.file).await {
        node.fail(&error);
    }
    let area = node.superblock.lane(number);
    let Recovery { ring, mut headers, damage } =
        Recovery::run(area, async |range| read_pages(&reactor, &node, range).await).await;
    damage.inspect(|damage| node.fail(&format_args!("lane {number} is damaged: {damage}")));
    let tail_pages = ByteRange::new(area.offset, area.offset + 2 * PAGE_BYTES);
    let tail_pages = read_pages(&reactor, &node, tail_pages).await.unwrap_or_default();
    let marks = Marks::decode(&tail_pages, &area);
    let is_in_doubt = marks.is_in_doubt(ring.head().1) && !Loss::TrustOneReplica.is_planted();
    if is_in_doubt {
        node.doubts().insert(number, Verified::new());
    }
    let mut replicas = BTreeMap::new();
    for (key, header) in &headers {
        let Key::Replica(stream) = *key else { continue };
        let has_record = |term, position| ring.get(&Key::Record(stream, term, position)).is_some();
        match Replica::recover(header, has_record) {
            Some(replica) => drop(replicas.insert(stream, (replica, 0))),
            None => node.fail(&"a replica's header is malformed"),
        }
    }
    node.lane_bytes[usize::from(number)].set(ring.live_bytes());
    let lane = Rc::new(Lane {
        node,
        reactor,
        number,
        area,
        ring: RefCell::new(ring),
        replicas: RefCell::new(replicas),
        records: RefCell::default(),
        chunks: RefCell::default(),
        reservations: RefCell::default(),
        prewritten: Cell::new(0),
        next_tail_page: Cell::new(marks.first_page()),
        // The next batch overwrites the evidence of a doubt.
        is_tail_outdated: Cell::new(true),
        is_in_doubt: Cell::new(is_in_doubt),
        syncs: Cell::new(0),
        has_work: Notify::new(),
        has_synced: Notify::new(),
        stored_layout: headers.remove(&Key::Layout),
    });
    lane.recover_deposits().await;
    local.lanes.borrow_mut().insert(number, Rc::clone(&lane));
    local.node.recovered_lanes.add(1);
    local.shard.spawn(sweep::repeat(Rc::clone(&local), Rc::clone(&lane)));
    lane.write_batches().await;
}

async fn read_pages(reactor: &Reactor, node: &Node, range: ByteRange) -> io::Result<Bytes> {
    let mut buffer = Buffer::aligned(range.len() as usize, PAGE_BYTES as usize);
    while buffer.room() > 0 {
        let (offset, count);
        offset = range.start + buffer.len() as u64;
        (count, buffer) = reactor.read_at(&node.file, buffer, offset).await;
        if count? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file is too short"));
        }
    }
    Ok(buffer.into_bytes())
}

impl Lane {
    pub(crate) async fn handle(&self, request: Request) -> Result<Response, Refusal> {
        match request {
            Request::GetChunk(id) => Ok(Response::Bytes(Payload(self.read_chunk(id).await?))),
            Request::CheckChunk(id) => self.read_chunk(id).await.map(|_| Response::Done),
            Request::Read { stream, term, position } => {
                self.read_records(stream, term, position).await
            }
            _ if self.node.is_failed() || self.node.is_retired() => Err(Refusal::Unavailable),
            Request::PutChunk(id, Payload(bytes)) => self.put_chunk(id, bytes).await,
            Request::Append(append) => self.append(append).await,
            _ => Err(Refusal::Incompatible),
        }
    }

    /// Queues a value that is not a chunk, and returns its ticket.
    pub(crate) fn put(&self, key: Key, bytes: Bytes) -> u64 {
        self.has_work.notify_one();
        self.records.borrow_mut().push(Item::new(key, bytes))
    }

    async fn wait_until_synced(&self, queue: &RefCell<Queue>, ticket: u64) -> Result<(), Refusal> {
        while !queue.borrow().is_synced(ticket) {
            if self.node.is_failed() {
                return Err(Refusal::Unavailable);
            }
            self.has_synced.notified().await;
        }
        Ok(())
    }

    /// Refuses values that would take the live data beyond `limit`, or do not fit into a batch.
    fn check_room<'a>(
        &self,
        values: impl Iterator<Item = &'a Bytes>,
        limit: u64,
    ) -> Result<(), Refusal> {
        let queued = self.records.borrow().bytes + self.chunks.borrow().bytes;
        let mut total = self.ring.borrow().live_bytes() + queued;
        for cost in values.map(|value| batch::cost(value.len() as u64)) {
            total += cost;
            if total > limit || cost > batch::capacity(&self.area) {
                return Err(Refusal::Full);
            }
        }
        Ok(())
    }

    /// Chunks take two thirds of the capacity at most, or four ninths beside named logs. That is about half and a third of
    /// the ring, and leaves room for the logs and for their copies in a takeover.
    fn chunk_bytes_max(&self) -> u64 {
        let ninths = if self.node.view().layout.has_named_logs() { 4 } else { 6 };
        self.area.capacity() / 9 * ninths
    }

    async fn put_chunk(&self, id: ChunkId, bytes: Bytes) -> Result<Response, Refusal> {
        let cost = batch::cost(bytes.len() as u64);
        // A reserved chunk was within the limit when its room was promised, even if the logs have grown since.
        let limit = if self.reservations.borrow().covers(id.blob, cost) {
            self.ring.borrow().capacity()
        } else {
            let now = self.reactor.clock().now();
            self.chunk_bytes_max().saturating_sub(self.reservations.borrow_mut().total_bytes(now))
        };
        self.check_room([&bytes].into_iter(), limit)?;
        if self.chunks.borrow().bytes > QUEUED_CHUNK_BYTES_MAX {
            return Err(Refusal::Unavailable);
        }
        self.reservations.borrow_mut().use_up(id.blob, cost);
        let ticket = self.chunks.borrow_mut().push(Item::new(Key::Chunk(id), bytes));
        self.has_work.notify_one();
        self.wait_until_synced(&self.chunks, ticket).await.map(|()| Response::Done)
    }

    /// Whether a log's copies are in this lane.
    fn holds(&self, stream: StreamId) -> bool {
        stream.lane(self.node.superblock.lanes) == self.number
    }

    async fn append(&self, append: Append) -> Result<Response, Refusal> {
        let Append { stream, term, position, .. } = append;
        self.check_lost_fence(stream, term)?;
        let is_probe = append.records.is_empty();
        let end = match self.store_records(append, Replica::append).await {
            // The fence of a deposit names no new writer, and without the origin there can be none. The old one goes on.
            Err(Refusal::Fenced) if self.node.first_revision.get().is_none() => {
                return Err(Refusal::Unavailable);
            }
            result => result?,
        };
        if is_probe && end == position {
            self.note_verified(stream, term);
        }
        Ok(Response::Appended(end))
    }

    /// Syncs the records that `accept` takes, and returns where their copy ends.
    async fn store_records(
        &self,
        mut append: Append,
        accept: fn(&mut Replica, &Append) -> Result<Accepted, Refusal>,
    ) -> Result<u64, Refusal> {
        let Append { stream, term, position, .. } = append;
        let capacity = self.ring.borrow().capacity();
        let room = self.check_room(append.records.iter().map(|record| &record.0), capacity);
        if room.is_err() {
            // What it releases is what makes room.
            append.records.clear();
        }
        let (end, ticket) = {
            let mut replicas = self.replicas.borrow_mut();
            let (replica, ticket) = replicas.entry(stream).or_default();
            let accepted = accept(replica, &append)?;
            if accepted.has_new_header {
                *ticket = self.put(Key::Replica(stream), replica.header());
            }
            for (position, Payload(record)) in (position..).zip(append.records) {
                if accepted.new.contains(&position) {
                    *ticket = self.put(Key::Record(stream, term, position), record);
                }
            }
            (accepted.new.end, *ticket)
        };
        self.wait_until_synced(&self.records, ticket).await?;
        room.map(|()| end)
    }

    /// Its copies of a log, once it durably refuses terms below `fence`. A failed store refuses all terms anyway.
    pub(crate) async fn survey(
        &self,
        stream: StreamId,
        fence: Option<u64>,
    ) -> Result<Holdings, Refusal> {
        let is_failed = self.node.is_failed();
        let (replica, ticket) = {
            let mut replicas = self.replicas.borrow_mut();
            if fence.is_some() && !is_failed {
                replicas.entry(stream).or_default();
            }
            let Some((replica, ticket)) = replicas.get_mut(&stream) else {
                return Ok(Holdings { is_failed, copies: Vec::new() });
            };
            if let Some(term) = fence.filter(|_| !is_failed) {
                replica.raise_fence(term)?;
                *ticket = self.put(Key::Replica(stream), replica.header());
            }
            (replica.clone(), *ticket)
        };
        if !is_failed {
            self.wait_until_synced(&self.records, ticket).await?;
        }
        let copies = replica.copies.into_iter().map(|(term, positions)| Copy {
            term,
            positions,
            is_in_doubt: self.node.is_in_doubt(stream, term),
        });
        let is_failed = is_failed || self.node.is_unverifiable(stream);
        Ok(Holdings { is_failed, copies: copies.collect() })
    }

    async fn read_chunk(&self, id: ChunkId) -> Result<Bytes, Refusal> {
        for _ in 0..READ_TRIES {
            let location = self.ring.borrow().get(&Key::Chunk(id)).ok_or(Refusal::Missing)?;
            if let Ok(mut values) = self.read(&[location]).await
                && checksum(&values[0]) == location.checksum
            {
                return Ok(values.remove(0));
            }
        }
        if self.node.counters.corrupt_chunks.add(1) == 0 {
            tracing::warn!(
                "a fragment in the write-back store is corrupt; reads use the other fragments, \
                 and the scrubber rebuilds it; check the disk"
            );
        }
        Err(Refusal::Corrupt)
    }

    /// The intact records from a position on that one read can bring.
    async fn read_records(
        &self,
        stream: StreamId,
        term: u64,
        position: u64,
    ) -> Result<Response, Refusal> {
        for _ in 0..READ_TRIES {
            let locations: Vec<Location> = {
                let ring = self.ring.borrow();
                let first =
                    ring.get(&Key::Record(stream, term, position)).ok_or(Refusal::Missing)?;
                let lap_end = (first.position + 1).next_multiple_of(self.area.ring_bytes);
                let near = first.position..lap_end.min(first.position + RECORD_READ_BYTES_MAX);
                let all = (position..).map_while(|it| ring.get(&Key::Record(stream, term, it)));
                all.take_while(|location| near.contains(&location.position)).collect()
            };
            let values = self.read(&locations).await.unwrap_or_default().into_iter().zip(locations);
            let intact =
                values.take_while(|(value, location)| checksum(value) == location.checksum);
            let records: Vec<Payload> = intact.map(|(value, _)| Payload(value)).collect();
            if !records.is_empty() {
                return Ok(Response::Records(records));
            }
        }
        self.node.fail(&"a record is unreadable");
        Err(Refusal::Corrupt)
    }

    /// Reads values that lie close together in one lap, without checking them.
    async fn read(&self, locations: &[Location]) -> io::Result<Vec<Bytes>> {
        let start = locations.iter().map(|it| it.position).min().unwrap_or(0);
        let end = locations.iter().map(|it| it.position + u64::from(it.length)).max().unwrap_or(0);
        let pages = ByteRange::new(start, end).rounded_out(PAGE_BYTES);
        let offset = self.area.file_offset(pages.start);
        let bytes =
            read_pages(&self.reactor, &self.node, ByteRange::new(offset, offset + pages.len()))
                .await?;
        let value = |location: &Location| {
            let start = (location.position - pages.start) as usize;
            bytes.slice(start..start + location.length as usize)
        };
        Ok(locations.iter().map(value).collect())
    }
}
