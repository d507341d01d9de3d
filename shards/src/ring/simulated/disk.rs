//! Schedules the operations of a world's disks: when each completes, and what happens to those that
//! are interrupted. Disks have their own random generator, so disk activity does not change the
//! network's random choices.
//!
//! `drive` models one disk and its faults, `medium` tracks what is durable, and `world` has the API
//! for tests.

mod condition;
mod drive;
mod event;
mod fault;
mod medium;
mod world;

pub use condition::DiskCondition;
pub use event::DiskEvents;

use std::collections::BTreeMap;
use std::io;

use nilas_base::{Clock, Monotonic, Rng};

use super::network::Network;
use super::trace::hash_bytes;
use crate::io::buffer::Buffer;
use crate::io::file::File;
use crate::io::gather::GatherList;
use crate::ring::{Operation, Outcome, Token};
use drive::Drive;

/// The completion time of a hung operation.
const NEVER: Monotonic = Monotonic(u64::MAX);

/// Identifies a disk and its world.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskId {
    world_seed: u64,
    number: usize,
}

pub(super) struct Disks {
    clock: Clock,
    world_seed: u64,
    /// Generates each disk's seed.
    rng: Rng,
    drives: Vec<Drive>,
    /// Ordered by completion time, then by start order.
    in_flight: BTreeMap<(Monotonic, u64), InFlight>,
    sequence: u64,
    /// The disks whose writes and syncs hang, each with whether its reads do too.
    hung: BTreeMap<usize, bool>,
}

struct InFlight {
    ring: usize,
    token: Token,
    disk: usize,
    request: DiskRequest,
}

enum DiskRequest {
    Read(Vec<Buffer>, u64),
    Write(GatherList, u64),
    /// Covers the disk's writes up to this count.
    Sync(u64),
}

impl Disks {
    pub(super) fn new(world_seed: u64, clock: Clock) -> Disks {
        // Use the seed's complement, because the world uses the seed itself.
        let rng = Rng::from_seed(Rng::from_seed(!world_seed).next_u64());
        Disks {
            clock,
            world_seed,
            rng,
            drives: Vec::new(),
            in_flight: BTreeMap::new(),
            sequence: 0,
            hung: BTreeMap::new(),
        }
    }

    pub(super) fn create(&mut self, bytes: usize) -> File {
        let rng = Rng::from_seed(self.rng.next_u64());
        self.drives.push(Drive::new(bytes, rng));
        File::simulated(DiskId { world_seed: self.world_seed, number: self.drives.len() - 1 })
    }

    /// Starts a disk operation. It fails immediately if its file is not simulated.
    pub(super) fn start(
        &mut self,
        network: &mut Network,
        (ring, token): (usize, Token),
        operation: Operation,
    ) {
        let (file, request) = match operation {
            Operation::ReadAt { file, buffers, offset_bytes } => {
                (file, DiskRequest::Read(buffers, offset_bytes))
            }
            Operation::WriteAt { file, bytes, offset_bytes } => {
                (file, DiskRequest::Write(bytes, offset_bytes))
            }
            Operation::Sync { file } => (file, DiskRequest::Sync(0)),
            other => unreachable!("not a disk operation: {other:?}"),
        };
        match file.disk() {
            Ok(disk) => self.begin(self.number(disk), (ring, token), request),
            Err(error) => network.complete(ring, token, request.fail(error)),
        }
    }

    fn begin(&mut self, disk: usize, (ring, token): (usize, Token), mut request: DiskRequest) {
        let drive = &mut self.drives[disk];
        let condition = drive.condition;
        let delay = match &mut request {
            DiskRequest::Read(..) | DiskRequest::Write(..) => {
                drive.draw_delay(condition.delay_us_max)
            }
            DiskRequest::Sync(writes) => {
                *writes = drive.medium.write_count();
                drive.draw_delay(condition.sync_delay_us_max)
            }
        };
        self.sequence += 1;
        let is_read = matches!(request, DiskRequest::Read(..));
        let hangs = self.hung.get(&disk).is_some_and(|reads_hang| *reads_hang || !is_read);
        let end = if hangs { NEVER } else { self.clock.now().after(delay) };
        self.in_flight.insert((end, self.sequence), InFlight { ring, token, disk, request });
    }

    /// Makes a disk's hung operations due now, in their original order.
    fn resume(&mut self, disk: usize) {
        self.hung.remove(&disk);
        let hanging = self.in_flight.extract_if((NEVER, 0).., |_, it| it.disk == disk);
        for ((_, sequence), operation) in hanging.collect::<Vec<_>>() {
            self.in_flight.insert((self.clock.now(), sequence), operation);
        }
    }

    pub(super) fn next_event(&self) -> Option<Monotonic> {
        self.in_flight.keys().next().map(|(at, _)| *at).filter(|at| *at != NEVER)
    }

    /// Executes the operations that are due.
    pub(super) fn process_due(&mut self, network: &mut Network) {
        let now = self.clock.now();
        while self.next_event().is_some_and(|at| at <= now) {
            let (_, InFlight { ring, token, disk, request }) =
                self.in_flight.pop_first().expect("just seen");
            let name = request.name();
            let outcome = request.execute(&mut self.drives[disk]);
            network.trace.note(name, disk as u64, digest(&outcome));
            network.complete(ring, token, outcome);
        }
    }

    /// Cancels an operation. As on a real ring, it is either withdrawn or runs to completion.
    /// Returns false if `token` is not a disk operation.
    pub(super) fn cancel(&mut self, network: &mut Network, ring: usize, token: Token) -> bool {
        let mut all = self.in_flight.iter();
        let found = all.find(|(_, it)| it.ring == ring && it.token == token);
        let Some((&key, disk)) = found.map(|(key, it)| (key, it.disk)) else { return false };
        let drive = &mut self.drives[disk];
        if key.0 != NEVER
            && drive.rng.chance(1, 2)
            && let Some(withdrawn) = self.in_flight.remove(&key)
        {
            drive.events.withdrawn += 1;
            let cancelled = io::Error::from_raw_os_error(libc::ECANCELED);
            network.complete(ring, token, withdrawn.request.fail(cancelled));
        }
        true
    }

    /// Cancels a ring's operations in flight; its writes may be partly applied. Simulated time does
    /// not advance while a ring closes, so they cannot complete later.
    pub(super) fn end_ring(&mut self, network: &mut Network, ring: usize) {
        for InFlight { token, disk, request, .. } in self.take(|it| it.ring == ring) {
            let drive = &mut self.drives[disk];
            drive.events.cut_short += 1;
            if let DiskRequest::Write(bytes, offset) = &request {
                drive.interrupt_write(&bytes.to_vec(), *offset);
            }
            network.trace.note("end in flight", disk as u64, u64::from(token.index));
            let cancelled = io::Error::from_raw_os_error(libc::ECANCELED);
            network.complete(ring, token, request.fail(cancelled));
        }
    }

    /// Power-cycles one disk. Its operations in flight fail with `EIO`.
    pub(super) fn crash(&mut self, network: &mut Network, disk: usize) {
        let mut writes = Vec::new();
        let mut waiting = Vec::new();
        let cut_short = self.take(|it| it.disk == disk);
        self.drives[disk].events.cut_short += cut_short.len() as u64;
        for InFlight { ring, token, request, .. } in cut_short {
            match request {
                DiskRequest::Write(bytes, offset) => {
                    waiting.push((ring, token));
                    writes.push((bytes, offset));
                }
                other => network.complete(ring, token, other.fail(broken())),
            }
        }
        let drive = &mut self.drives[disk];
        drive.crash(&writes);
        network.trace.note("crash", disk as u64, drive.events.lost_writes);
        for ((ring, token), (bytes, offset)) in waiting.into_iter().zip(writes) {
            network.complete(ring, token, DiskRequest::Write(bytes, offset).fail(broken()));
        }
    }

    fn take(&mut self, which: impl Fn(&InFlight) -> bool) -> Vec<InFlight> {
        self.in_flight.extract_if(.., |_, it| which(it)).map(|(_, taken)| taken).collect()
    }

    fn drive(&mut self, file: &File) -> &mut Drive {
        let disk = file.disk().expect("a world is asked about its own files");
        let number = self.number(disk);
        &mut self.drives[number]
    }

    fn number(&self, disk: DiskId) -> usize {
        assert_eq!(disk.world_seed, self.world_seed, "a file is used in its own world");
        disk.number
    }
}

impl DiskRequest {
    fn name(&self) -> &'static str {
        match self {
            DiskRequest::Read(..) => "read",
            DiskRequest::Write(..) => "write",
            DiskRequest::Sync(_) => "sync",
        }
    }

    fn execute(self, drive: &mut Drive) -> Outcome {
        match self {
            DiskRequest::Read(mut buffers, offset) => {
                Outcome::Read(drive.read(&mut buffers, offset), buffers)
            }
            DiskRequest::Write(bytes, offset) => {
                Outcome::Written(drive.write(&bytes, offset), bytes.into_buffer())
            }
            DiskRequest::Sync(writes) => Outcome::Synced(drive.sync(writes)),
        }
    }

    fn fail(self, error: io::Error) -> Outcome {
        match self {
            DiskRequest::Read(buffers, _) => Outcome::Read(Err(error), buffers),
            DiskRequest::Write(bytes, _) => Outcome::Written(Err(error), bytes.into_buffer()),
            DiskRequest::Sync(_) => Outcome::Synced(Err(error)),
        }
    }
}

/// The value that the trace records for an outcome.
fn digest(outcome: &Outcome) -> u64 {
    let number = |error: &io::Error| error.raw_os_error().unwrap_or(0) as u64;
    match outcome {
        Outcome::Read(Ok(count), buffers) => {
            let hashes = buffers.iter().map(|buffer| hash_bytes(buffer.filled()));
            hashes.fold(*count as u64, |hash, of_buffer| hash.rotate_left(1) ^ of_buffer)
        }
        Outcome::Written(Ok(count), buffer) => hash_bytes(buffer.filled()) ^ *count as u64,
        Outcome::Read(Err(error), _)
        | Outcome::Written(Err(error), _)
        | Outcome::Synced(Err(error)) => number(error),
        Outcome::Synced(Ok(())) => 0,
        other => unreachable!("not of a disk: {other:?}"),
    }
}

fn broken() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}
