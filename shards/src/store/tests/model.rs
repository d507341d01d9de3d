//! A reference model of the store, with maps of bytes instead of an arena, and a harness that compares the store with
//! it after every step.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use nilas_base::ByteRange;

use super::policy::{Log, Recorder};
use crate::io::doorbell::Doorbell;
use crate::policy::eviction::EvictionKind;
use crate::store::*;

pub(super) const SECTOR: u64 = 64;
pub(super) const BLOCK: u64 = 32 * SECTOR;
const BUDGET: u64 = 5 * BLOCK;
const LEASED_MAX: u64 = 40 * SECTOR;
/// The lease limit for large reads.
const LEASED_LARGE_MAX: u64 = 30 * SECTOR;

/// The model's blocks: the bytes of each held extent, by its start.
type Held = BTreeMap<BlockId, BTreeMap<u64, Vec<u8>>>;

struct ModelFill {
    permit: FillPermit,
    /// The appended bytes. Their extents count as held only after the fill has ended.
    bytes: Vec<u8>,
    generation: u64,
    removed: bool,
}

pub(super) struct Harness {
    store: Store,
    log: Rc<RefCell<Log>>,
    held: Held,
    fills: Vec<ModelFill>,
    leases: Vec<(Leases, Vec<u8>)>,
    /// The number of removals. It changes the bytes of later fills, so that stale data is detected.
    generation: u64,
}

pub(super) fn id(index: u32) -> BlockId {
    BlockId { version: [index as u8; 16], index }
}

/// Every third block is an object's last and ends inside a sector.
pub(super) fn block_len(index: u32) -> u64 {
    if index.is_multiple_of(3) { BLOCK - 3 * SECTOR - 7 } else { BLOCK }
}

fn content_byte(id: BlockId, generation: u64, at: u64) -> u8 {
    let mixed =
        (u64::from(id.index) << 40 ^ generation << 20 ^ at).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> 56) as u8
}

impl Harness {
    pub(super) fn new(eviction: EvictionKind) -> Harness {
        let (recorder, log) = Recorder::around(eviction.build());
        let config = StoreConfig {
            budget_bytes: BUDGET,
            sector_bytes: SECTOR,
            block_bytes: BLOCK,
            leases_bytes_max: Some(LEASED_MAX),
            doorbell: Doorbell::unattached(),
        };
        let store = Store::new(config, Box::new(recorder)).expect("it can be mapped");
        Harness {
            store,
            log,
            held: Held::new(),
            fills: Vec::new(),
            leases: Vec::new(),
            generation: 0,
        }
    }

    pub(super) fn read(&mut self, index: u32, (want, kind): (ByteRange, ReadKind), keep: bool) {
        let leased_max = match kind {
            ReadKind::Small => LEASED_MAX,
            ReadKind::Large => LEASED_LARGE_MAX,
        };
        let expected: Vec<u8> = (want.start..want.end.min(want.start + READ_BYTES_MAX))
            .map_while(|at| self.byte_at(id(index), at))
            .collect();
        let in_flight = self.fill_of(id(index), want.start).is_some();
        assert!(self.store.pieces(id(index), want).concat() == expected, "wrong pieces");
        let is_held = |at: &u64| self.held_byte(id(index), *at).is_some();
        let held = (want.start..want.end).find(is_held).map(|start| {
            ByteRange::new(start, start + (start..want.end).take_while(is_held).count() as u64)
        });
        assert_eq!(self.store.held(id(index), want), held);
        match self.store.read(id(index), want, kind) {
            Read::Hit(leases) => {
                let got: Vec<u8> = leases.iter().flat_map(|lease| lease.iter().copied()).collect();
                assert!(!got.is_empty() && expected.starts_with(&got), "wrong bytes");
                let bounded = leases.is_full() || self.store.usage().leased_bytes >= leased_max;
                assert!(got.len() == expected.len() || bounded, "bytes that it holds are missing");
                if keep {
                    self.leases.push((leases, got));
                }
            }
            Read::Filling => assert!(expected.is_empty() && in_flight),
            Read::Miss => assert!(expected.is_empty() && !in_flight),
            Read::Full => {
                assert!(!expected.is_empty());
                assert!(self.store.usage().leased_bytes >= leased_max);
            }
        }
    }

    /// A narrow fill takes only the wanted bytes of its run, as that of an isolated range does.
    pub(super) fn begin_fill(&mut self, index: u32, want: ByteRange, is_narrow: bool) {
        let run = self.store.missing(id(index), want, block_len(index));
        assert_eq!(run, self.missing(index, want));
        let Some(run) = run else { return };
        let run = if is_narrow { run.intersection(want).expect("it is wanted") } else { run };
        let need_bytes = run.rounded_out(SECTOR).len();
        let in_flight_bytes = self.in_flight_bytes();
        let result = self.store.begin_fill(id(index), run);
        for victim in self.log.borrow_mut().victims.drain(..) {
            let held = self.held.remove(&victim);
            assert!(held.is_some(), "a victim was held");
            assert!(victim != id(index) && self.fills.iter().all(|fill| !fill.is_of(victim)));
        }
        match result {
            Ok(permit) => {
                let generation = self.generation;
                self.fills.push(ModelFill { permit, bytes: vec![], generation, removed: false });
            }
            Err(NoSpace) if in_flight_bytes + need_bytes > BUDGET / 2 => {}
            Err(NoSpace) => {
                assert!(self.store.usage().free_bytes < need_bytes);
                let leaves = |held: &BlockId| {
                    *held != id(index) && self.fills.iter().all(|fill| !fill.is_of(*held))
                };
                assert!(!self.held.keys().any(leaves), "refused, but a block might have left");
            }
        }
    }

    pub(super) fn append(&mut self, fill: usize, bytes_max: u64) {
        let Some(fill) = pick(fill, self.fills.len()) else { return };
        let fill = &mut self.fills[fill];
        let remaining = fill.permit.remaining();
        let id = fill.permit.id();
        let bytes: Vec<u8> = (remaining.start..remaining.end.min(remaining.start + bytes_max))
            .map(|at| content_byte(id, fill.generation, at))
            .collect();
        self.store.append(&mut fill.permit, &bytes);
        fill.bytes.extend_from_slice(&bytes);
    }

    /// Ends a fill, or drops its permit.
    pub(super) fn end_fill(&mut self, fill: usize, is_dropped: bool) {
        let Some(fill) = pick(fill, self.fills.len()) else { return };
        let fill = self.fills.swap_remove(fill);
        if !fill.removed {
            let run = fill.permit.run();
            let (mut start, mut rest) = (run.start, &fill.bytes[..]);
            while start < run.end {
                let end = (start + 1).next_multiple_of(SECTOR).min(run.end);
                let Some(bytes) = rest.split_off(..(end - start) as usize) else { break };
                self.held.entry(fill.permit.id()).or_default().insert(start, bytes.to_vec());
                start = end;
            }
        }
        if is_dropped {
            drop(fill.permit);
            self.store.reclaim();
        } else {
            self.store.end_fill(fill.permit);
        }
    }

    pub(super) fn remove(&mut self, index: u32) {
        self.store.remove(id(index));
        self.held.remove(&id(index));
        for fill in self.fills.iter_mut().filter(|fill| fill.is_of(id(index))) {
            fill.removed = true;
        }
        self.generation += 1;
    }

    pub(super) fn drop_leases(&mut self, leases: usize, on_other_thread: bool) {
        let Some(leases) = pick(leases, self.leases.len()) else { return };
        let (leases, _) = self.leases.swap_remove(leases);
        if on_other_thread {
            let dropper = std::thread::spawn(move || drop(leases));
            dropper.join().expect("a drop does not fail");
        }
    }

    pub(super) fn reclaim(&mut self) {
        self.store.reclaim();
        if self.leases.is_empty() {
            let usage = self.store.usage();
            assert_eq!((usage.leased_bytes, usage.detached_bytes), (0, 0), "memory was lost");
        }
    }

    pub(super) fn check(&self) {
        let usage = self.store.usage();
        let parts = [usage.held_bytes, usage.in_flight_bytes, usage.detached_bytes];
        assert_eq!(parts.iter().sum::<u64>() + usage.free_bytes, BUDGET);
        assert_eq!(usage.budget_bytes, BUDGET);
        let held: usize = self.held.values().map(BTreeMap::len).sum();
        assert_eq!(usage.held_bytes, held as u64 * SECTOR);
        assert_eq!(usage.in_flight_bytes, self.in_flight_bytes());
        assert!(usage.in_flight_bytes <= BUDGET / 2);
        assert!(usage.leased_bytes <= LEASED_MAX);
        assert!(usage.detached_bytes <= usage.leased_bytes, "detached memory is leased memory");
        for (leases, bytes) in &self.leases {
            assert!(leases.iter().flat_map(|lease| lease.iter()).eq(bytes), "a lease changed");
        }
    }

    /// Ends all fills and leases, and checks that no memory is lost and that all held bytes are correct.
    pub(super) fn finish(mut self) {
        while !self.fills.is_empty() {
            self.end_fill(0, false);
            self.check();
        }
        self.leases.clear();
        self.reclaim();
        for (block, start) in
            self.held.iter().flat_map(|(id, held)| held.keys().map(move |start| (*id, *start)))
        {
            let bytes = &self.held[&block][&start];
            let want = ByteRange::new(start, start + bytes.len() as u64);
            let Read::Hit(leases) = self.store.read(block, want, ReadKind::Large) else {
                panic!("it was lost")
            };
            assert!(leases.iter().flat_map(|lease| lease.iter()).eq(bytes));
        }
        assert_eq!(self.store.usage().blocks, self.held.len() as u64);
    }

    fn missing(&self, index: u32, want: ByteRange) -> Option<ByteRange> {
        let is_missing = |at: &u64| {
            self.held_byte(id(index), *at).is_none() && self.fill_of(id(index), *at).is_none()
        };
        let first = (want.start..want.end).find(is_missing)?;
        let sectors = want.rounded_out(SECTOR);
        let before = (sectors.start..first).rev().take_while(is_missing).count();
        let after = (first..sectors.end.min(block_len(index))).take_while(is_missing).count();
        Some(ByteRange::new(first - before as u64, first + after as u64))
    }

    /// The fill whose run has the byte at `at`.
    fn fill_of(&self, id: BlockId, at: u64) -> Option<&ModelFill> {
        let byte = ByteRange::new(at, at + 1);
        self.fills.iter().find(|fill| fill.is_of(id) && fill.permit.run().contains(byte))
    }

    fn byte_at(&self, id: BlockId, at: u64) -> Option<u8> {
        if let Some(fill) = self.fill_of(id, at) {
            return fill.bytes.get((at - fill.permit.run().start) as usize).copied();
        }
        self.held_byte(id, at)
    }

    fn held_byte(&self, id: BlockId, at: u64) -> Option<u8> {
        let (start, bytes) = self.held.get(&id)?.range(..=at).next_back()?;
        bytes.get((at - start) as usize).copied()
    }

    fn in_flight_bytes(&self) -> u64 {
        self.fills.iter().map(|fill| fill.permit.run().rounded_out(SECTOR).len()).sum()
    }
}

impl ModelFill {
    fn is_of(&self, id: BlockId) -> bool {
        !self.removed && self.permit.id() == id
    }
}

fn pick(seed: usize, len: usize) -> Option<usize> {
    (len > 0).then(|| seed % len)
}
