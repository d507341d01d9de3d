//! A node's reading, played through the stores that its shards run, with nothing in their sectors: the same blocks in
//! the same places, looked up, filled and fetched ahead by the node's own rules and in its order. One read after the
//! other, on one connection; the origin answers before the client has read on, and no object ever changes.

use std::collections::VecDeque;

use nilas_base::{ByteRange, HashMap, Monotonic, ShardId};
use nilas_cache::reading::{
    Arrival, BLOCKS_AHEAD_MAX, Digest16, Era, Geometry, HomeHash, NameRef, Parts, SequentialReads,
    block_id, first_question, has_room_ahead, read_kind, room_ahead,
};
use nilas_shards::Doorbell;
use nilas_shards::eviction::EvictionKind;
use nilas_shards::store::{BlockId, FillPermit, Leases, Read, Store, StoreConfig, Usage};

use super::memory::{MemoryShape, Tally};
use super::trace::Request;
use crate::error::{Error, Result};

/// How far apart reads are taken to come: too far for a reader to be followed who finds everything.
const APART_NS: u64 = 1_000_000_000;
/// Bytes that are brought into memory at a time: few enough that no ceiling on what is lent is met.
const BROUGHT_BYTES_MAX: u64 = 256 << 10;
/// How often a piece is tried for before it is given up, for which there is no memory.
const TRIES_MAX: usize = 4;

/// A bucket, a key and an ETag.
pub type Named = (String, String, String);

/// What the objects of a trace are called, by their numbers.
pub struct Naming<'a>(pub Box<dyn Fn(u64) -> Named + 'a>);

impl Naming<'_> {
    /// By their numbers alone.
    pub(crate) fn of_numbers() -> Naming<'static> {
        let name = |object| ("trace".to_owned(), format!("object-{object}"), "\"1\"".to_owned());
        Naming(Box::new(name))
    }
}

/// An object as its blocks are found.
#[derive(Clone, Copy)]
struct Object {
    hash: HomeHash,
    version: Digest16,
    length: u64,
}

/// What is wanted of a block.
#[derive(Clone, Copy)]
struct Want {
    object: Object,
    index: u32,
    range: ByteRange,
}

impl Want {
    fn id(&self) -> BlockId {
        block_id(self.object.version, self.index)
    }
}

/// The node.
pub struct Player<'a> {
    shape: MemoryShape,
    geometry: Geometry,
    naming: Naming<'a>,
    stores: Vec<Store>,
    followed: Vec<SequentialReads>,
    known: HashMap<u64, Object>,
    /// Fills that the origin has not answered, in the order in which it was asked.
    filling: Vec<(ShardId, FillPermit)>,
    /// What other shards are told to begin, and do not know yet.
    told: Vec<(Want, ByteRange)>,
    /// Fills that are about to offer a share in their request, and the bytes that follow them.
    offers: VecDeque<(Want, ByteRange)>,
    /// What the read under way wants of its object.
    wanted: ByteRange,
    reads: u64,
    tally: Tally,
}

impl<'a> Player<'a> {
    /// A node that holds nothing.
    ///
    /// # Errors
    /// Where the memory cannot be mapped, or holds no two blocks of each shard.
    pub fn new(
        shape: MemoryShape,
        policy: EvictionKind,
        (geometry, naming): (Geometry, Naming<'a>),
    ) -> Result<Player<'a>> {
        let budget_bytes = shape.budget_bytes / u64::from(shape.shards);
        let config = StoreConfig {
            budget_bytes,
            sector_bytes: shape.sector_bytes,
            block_bytes: shape.block_bytes,
            leases_bytes_max: None,
            doorbell: Doorbell::unattached(),
        };
        let store = |_| {
            let mut store = Store::new(config.clone(), policy.build())?;
            store.enable_packing();
            Ok(store)
        };
        let stores = (0..shape.shards).map(store).collect::<std::io::Result<Vec<Store>>>();
        Ok(Player {
            shape,
            geometry,
            naming,
            stores: stores.map_err(|source| Error::System {
                doing: format!("making a memory of {budget_bytes} bytes"),
                source,
            })?,
            followed: (0..shape.shards).map(|_| SequentialReads::default()).collect(),
            known: HashMap::default(),
            filling: Vec::new(),
            told: Vec::new(),
            offers: VecDeque::new(),
            wanted: ByteRange::new(0, 0),
            reads: 0,
            tally: Tally::default(),
        })
    }

    /// Plays one read; what became of it.
    pub fn read(&mut self, request: &Request) -> Tally {
        self.tally = Tally { requests: 1, bytes: request.range.len(), ..Tally::default() };
        self.wanted = request.range;
        self.reads += 1;
        let (object, is_new) = self.object(request);
        let first = self.open(object, is_new);
        self.stream(object, first);
        self.tell();
        self.end_fills();
        // As a shard does whenever it tells how its memory is used, which it does each second.
        self.stores.iter_mut().for_each(Store::take_returns);
        self.tally.missed_requests = u64::from(self.tally.missed_bytes > 0);
        self.tally
    }

    /// How each shard's memory is used.
    pub fn usages(&self) -> Vec<Usage> {
        self.stores.iter().map(Store::usage).collect()
    }

    /// The object, and whether the node has never heard of it.
    fn object(&mut self, request: &Request) -> (Object, bool) {
        if let Some(known) = self.known.get(&request.object) {
            return (*known, false);
        }
        let (bucket, key, etag) = (self.naming.0)(request.object);
        let name = NameRef { bucket: &bucket, key: &key };
        let object = Object {
            hash: self.geometry.home_hash(name),
            version: self.geometry.version(name, &etag, request.length, Era::default()),
            length: request.length,
        };
        self.known.insert(request.object, object);
        (object, true)
    }

    /// What the object's home does: it finds the first bytes, if it has them, and sees who reads on.
    fn open(&mut self, object: Object, is_new: bool) -> Leases {
        let home = self.geometry.home(object.hash);
        if is_new {
            self.ask_first(object);
        }
        let mut leases = Leases::new();
        let first = self.want(object, self.wanted).filter(|first| self.owner(first) == home);
        if let Some(first) = first
            && let Read::Hit(held) = self.look(&first)
        {
            leases = held;
        }
        if self.shape.reads_ahead {
            let is_missing = is_new || (first.is_some() && leases.is_empty());
            self.follow(object, home, is_missing);
        }
        leases
    }

    /// The requests that open an object bring bytes along. The node is taken to afford the later parts of a long read,
    /// unless that starts with the object.
    fn ask_first(&mut self, object: Object) {
        let MemoryShape { block_bytes, sector_bytes, .. } = self.shape;
        let (wanted, sectors) = (self.wanted, self.wanted.rounded_out(sector_bytes));
        let first = first_question((wanted.start, wanted.end), block_bytes, sector_bytes);
        let mut requests = vec![first];
        if first.end < wanted.end && sectors.start > 0 {
            let limit = sectors.start + (u64::from(BLOCKS_AHEAD_MAX) + 1) * block_bytes;
            requests = self.parts(sectors, wanted.len()).up_to(limit).collect();
        }
        for asked in &requests {
            let mut asked = ByteRange::new(asked.start, asked.end.min(object.length));
            while let Some(want) = self.want(object, asked) {
                asked.start += want.range.len();
                self.begin_missing(&want);
            }
        }
        self.tally.origin_requests = self.tally.origin_requests.min(requests.len() as u64);
    }

    /// Fetches ahead of a reader who reads on where another read ended.
    fn follow(&mut self, object: Object, home: ShardId, is_missing: bool) {
        let arrival = Arrival { at: Monotonic(self.reads * APART_NS), is_missing };
        let followed = &mut self.followed[usize::from(home.0)];
        let ahead = followed.note(object.version, self.wanted, object.length, arrival);
        let Some(slice) = ahead else { return };
        for part in self.parts(slice, self.wanted.len()) {
            self.prepare(object, part, home);
        }
        self.deliver();
    }

    /// What the shard does that serves the connection: piece by piece, the next one looked up while one is sent.
    fn stream(&mut self, object: Object, first: Leases) {
        let mut rest = self.wanted;
        let mut ahead_end = rest.start;
        rest.start += bytes_of(&first);
        let mut sending = first;
        while !rest.is_empty() {
            let want = self.want(object, rest).expect("the rest is not empty");
            let overhang = self.begin_ahead_of(&want, rest, &mut ahead_end);
            let piece = self.piece(&want, overhang, &mut sending);
            // Of a block for which there is no memory nothing more is read.
            rest.start += if piece.is_empty() { want.range.len() } else { bytes_of(&piece) };
            if !sending.is_empty() {
                self.end_fills();
            }
            sending = piece;
        }
    }

    fn parts(&self, range: ByteRange, read_bytes: u64) -> Parts {
        Parts::new(range, read_bytes, self.shape.block_bytes, self.shape.sector_bytes)
    }

    /// Announces the parts that have entered the window. Returns the bytes that may share a request with `want`.
    fn begin_ahead_of(&mut self, want: &Want, rest: ByteRange, ahead_end: &mut u64) -> ByteRange {
        let read_bytes = if *ahead_end == self.wanted.start { rest.len() } else { u64::MAX };
        let range = ByteRange::new(rest.start.max(*ahead_end), rest.end);
        let limit =
            (u64::from(want.index) + 1 + u64::from(BLOCKS_AHEAD_MAX)) * self.shape.block_bytes;
        let usage = self.stores[usize::from(self.shape.door.0)].usage();
        let room_end = range.start + room_ahead(&usage) * u64::from(self.shape.shards);
        let mut parts = self.parts(range, read_bytes).within(rest.start, limit.min(room_end));
        *ahead_end = parts.rest().end;
        let first = if range.start == rest.start { parts.next() } else { None };
        parts.for_each(|part| self.prepare(want.object, part, self.shape.door));
        let border = rest.start + want.range.len();
        ByteRange::new(border, first.map_or(border, |first| first.end.max(border)))
    }

    /// Begins the end of a block, if the blocks that follow it can share its request.
    fn begin_across(&mut self, first: &Want, beyond: ByteRange, may_lead: bool) {
        let run = self.missing(first).filter(|run| run.end == self.shape.block_bytes);
        if may_lead && run.is_some() && self.begin_missing(first) {
            self.offers.push_back((*first, beyond));
        } else {
            self.prepare(first.object, beyond, self.owner(first));
        }
    }

    /// Offers the first block of `beyond` a share in the request of `leader`.
    fn offer(&mut self, leader: Want, mut beyond: ByteRange) {
        let Some(next) = self.want(leader.object, beyond) else { return };
        beyond.start += next.range.len();
        let has_room = self.has_room(&next);
        let run = self.missing(&next).filter(|run| run.start == 0 && has_room);
        let run = run.filter(|&range| self.begin_missing(&Want { range, ..next }));
        self.begin_ahead(&next);
        if run.is_some() {
            self.tally.origin_requests -= 1;
            self.store(&next).expect_read(next.id(), 0);
        }
        if run.is_some_and(|run| run.end == self.shape.block_bytes) {
            self.offers.push_back((leader, beyond));
        } else {
            self.prepare(leader.object, beyond, self.owner(&leader));
        }
    }

    fn missing(&mut self, want: &Want) -> Option<ByteRange> {
        let block = self.geometry.block_range(want.index, want.object.length);
        self.store(want).missing(want.id(), want.range, block.len())
    }

    /// One piece, which lies in one block and may share a request with `overhang`. What is being sent is leased meanwhile.
    fn piece(&mut self, want: &Want, overhang: ByteRange, sending: &mut Leases) -> Leases {
        let local = (self.owner(want) == self.shape.door).then(|| self.look(want));
        if !overhang.is_empty() {
            self.begin_across(want, overhang, true);
        }
        if let Some(Read::Hit(leases)) = local {
            self.tell();
            return leases;
        }
        for _ in 0..TRIES_MAX {
            match self.look(want) {
                Read::Hit(leases) => {
                    if bytes_of(&leases) < want.range.len() {
                        self.begin_missing(want);
                    }
                    self.tell();
                    return leases;
                }
                Read::Full => sending.clear(),
                Read::Miss | Read::Filling => {
                    if !self.begin_missing(want) {
                        sending.clear();
                    }
                }
            }
            self.tell();
            self.end_fills();
        }
        Leases::new()
    }

    fn look(&mut self, want: &Want) -> Read {
        let kind = read_kind(self.wanted);
        self.store(want).read(want.id(), want.range, kind)
    }

    /// Begins fills for what is missing of a want; false where there was no memory for the first.
    fn begin_missing(&mut self, want: &Want) -> bool {
        let block = self.geometry.block_range(want.index, want.object.length);
        let mut is_begun = false;
        loop {
            let store = self.store(want);
            let Some(run) = store.missing(want.id(), want.range, block.len()) else { return true };
            let isolated = store.isolated(want.id(), want.range, block.len());
            let run = isolated.map_or(run, |read| read.pages);
            let Ok(permit) = store.begin_fill(want.id(), run) else { return is_begun };
            is_begun = true;
            let asked = ByteRange::new(block.start + run.start, block.start + run.end);
            self.tally.origin_requests += 1;
            self.tally.origin_bytes += asked.len();
            self.tally.missed_bytes += asked.intersection(self.wanted).map_or(0, ByteRange::len);
            self.filling.push((self.owner(want), permit));
        }
    }

    /// Announces a part to the owner of its first block: at once where that is who asks.
    fn prepare(&mut self, object: Object, part: ByteRange, asking: ShardId) {
        let Some(want) = self.want(object, part) else { return };
        let overhang = ByteRange::new(part.start + want.range.len(), part.end);
        if self.owner(&want) == asking {
            self.begin_part(&want, overhang);
        } else {
            self.told.push((want, overhang));
        }
    }

    /// What other shards were told arrives.
    fn deliver(&mut self) {
        for (want, overhang) in std::mem::take(&mut self.told) {
            self.begin_part(&want, overhang);
        }
    }

    /// The same, and all that follows from it.
    fn tell(&mut self) {
        while !self.told.is_empty() || !self.offers.is_empty() {
            self.deliver();
            if let Some((leader, beyond)) = self.offers.pop_front() {
                self.offer(leader, beyond);
            }
        }
    }

    fn begin_part(&mut self, want: &Want, overhang: ByteRange) {
        if !overhang.is_empty() {
            let has_room = self.has_room(want);
            self.begin_across(want, overhang, has_room);
        }
        self.begin_ahead(want);
    }

    fn begin_ahead(&mut self, want: &Want) {
        if self.has_room(want) {
            self.begin_missing(want);
        }
        self.store(want).await_read(want.id());
    }

    fn has_room(&mut self, want: &Want) -> bool {
        has_room_ahead(&self.store(want).usage(), want.range.len())
    }

    /// The origin answers, in the order in which it was asked.
    fn end_fills(&mut self) {
        for (owner, mut permit) in std::mem::take(&mut self.filling) {
            let store = &mut self.stores[usize::from(owner.0)];
            while !permit.remaining().is_empty() {
                bring(store, &mut permit);
            }
            store.end_fill(permit);
            store.take_returns();
        }
    }

    fn want(&self, object: Object, slice: ByteRange) -> Option<Want> {
        let (index, range) = self.geometry.first_block(slice, object.length)?;
        Some(Want { object, index, range })
    }

    fn owner(&self, want: &Want) -> ShardId {
        self.geometry.owner(want.object.hash, want.index)
    }

    fn store(&mut self, want: &Want) -> &mut Store {
        let owner = self.owner(want);
        &mut self.stores[usize::from(owner.0)]
    }
}

fn bytes_of(leases: &Leases) -> u64 {
    leases.iter().map(|lease| lease.len() as u64).sum()
}

/// Some of a fill's bytes come: whatever the memory holds, where it can be lent; else zeros.
fn bring(store: &mut Store, permit: &mut FillPermit) {
    const ZEROS: [u8; 4096] = [0; 4096];
    let bytes = permit.remaining().len().min(BROUGHT_BYTES_MAX);
    let rooms = store.lend(permit, bytes);
    if rooms.is_empty() {
        store.append(permit, &ZEROS[..bytes.min(ZEROS.len() as u64) as usize]);
    } else {
        store.accept(permit, rooms, bytes);
    }
}
