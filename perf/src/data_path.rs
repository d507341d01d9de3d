//! The cases of the data path, which `bars` and `compare` share: GETs of random, unaligned ranges of
//! eight large objects, from memory, the disk or the origin. The objects do not fit in the processor's
//! caches. A round fails unless its bytes came from the tier that its case names.
//!
//! Hits are signed in their headers, with the range, as an engine's are. Cases with misses are presigned.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use nilas_base::{KIB, MIB};
use tempfile::TempDir;

use crate::disk_read::{device_flags, disk_folder};
use crate::error::{Doing, Error, Result};
use crate::link::Link;
use crate::load::{Operation, Pace, Phases, Stream, Tally};
use crate::option::from_flags;
use crate::processor::usable_cores;
use crate::run::{Figures, Metric, NILAS};
use crate::server::{
    self, NodeOrigin, NodePlan, Server, object_folder, start_origin, start_tls_nginx,
    start_tls_node,
};
use crate::testbed::{NodeOptions, Rounds};
use crate::workload::{Workload, WorkloadOptions};

pub(crate) const OBJECTS: u64 = 8;
pub(crate) const OBJECT_BYTES: u64 = 64 * MIB;
/// Misses read the eight objects under so many keys, of which memory holds less than 1 %.
const MISS_KEYS: u64 = 256;
/// The least memory with which a node serves the connections of any case.
pub(crate) const MEMORY_BYTES_MIN: u64 = 32 * MIB;
/// Reads of every byte before large hits are measured: the node splices only what is read often.
pub(crate) const HEATING_PASSES: u64 = 16;
/// Disk hits have memory for a sixteenth of the data, so at least this share must come from the disk.
pub(crate) const DISK_SHARE_MIN: f64 = 0.9;
/// The requests in a round's cycle of hits. At 4 KiB they read eight times the memory of a disk case.
const SIGNED_RANGES_MAX: u64 = 1 << 16;
/// A cycle of larger ranges is shorter, and reads so many times the size of all objects.
const SIGNED_RANGES_PASSES: u64 = 4;
/// A device that is slower than the origin does not take everything in one pass.
const CACHING_PASSES_MAX: usize = 30;
/// Hits and 1 MiB misses per second of [`Tier::MemoryBesideFills`].
const HIT_RATE: f64 = 5000.0;
const FILL_RATE: f64 = 100.0;

/// Where the bytes of a case come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    Memory,
    MemoryOverTls,
    /// At a fixed rate, while other requests miss and evict.
    MemoryBesideFills,
    Disk,
    Origin,
    /// The origin uses TLS, and the client does not.
    OriginOverTls,
}

/// One row of the data path.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize)]
#[serde(into = "&'static str")]
pub(crate) struct PathCase {
    pub(crate) name: &'static str,
    pub(crate) tier: Tier,
    pub(crate) range_bytes: u64,
    /// The bound of its ratio in `bars`.
    pub(crate) aim: f64,
}

impl From<PathCase> for &'static str {
    fn from(case: PathCase) -> &'static str {
        case.name
    }
}

const MISS: PathCase = PathCase::new("miss-1m", Tier::Origin, MIB, 0.9);

impl PathCase {
    pub(crate) const ALL: [PathCase; 11] = [
        PathCase::new("memory-4k", Tier::Memory, 4 * KIB, 0.65),
        PathCase::new("memory-64k", Tier::Memory, 64 * KIB, 1.0),
        PathCase::new("memory-1m", Tier::Memory, MIB, 1.0),
        PathCase::new("tls-4k", Tier::MemoryOverTls, 4 * KIB, 0.9),
        PathCase::new("tls-64k", Tier::MemoryOverTls, 64 * KIB, 0.9),
        PathCase::new("tls-1m", Tier::MemoryOverTls, MIB, 0.9),
        PathCase::new("disk-4k", Tier::Disk, 4 * KIB, 0.45),
        PathCase::new("disk-64k", Tier::Disk, 64 * KIB, 0.85),
        MISS,
        PathCase::new("miss-https-1m", Tier::OriginOverTls, MIB, 1.0),
        PathCase::new("fills-64k", Tier::MemoryBesideFills, 64 * KIB, 2.0),
    ];

    const fn new(name: &'static str, tier: Tier, range_bytes: u64, aim: f64) -> PathCase {
        PathCase { name, tier, range_bytes, aim }
    }

    pub(crate) fn named(name: &str) -> std::result::Result<PathCase, String> {
        let found = PathCase::ALL.into_iter().find(|case| case.name == name);
        found.ok_or_else(|| format!("choose from {}", PathCase::ALL.map(|it| it.name).join(", ")))
    }

    /// The case that reads as many bytes from memory.
    pub(crate) fn in_memory(&self) -> PathCase {
        let is_it = |it: &PathCase| it.tier == Tier::Memory && it.range_bytes == self.range_bytes;
        PathCase::ALL.into_iter().find(is_it).expect("every size is read from memory too")
    }

    pub(crate) fn is_miss(&self) -> bool {
        matches!(self.tier, Tier::Origin | Tier::OriginOverTls)
    }

    fn is_presigned(&self) -> bool {
        self.is_miss() || self.tier == Tier::MemoryBesideFills
    }

    /// The bound of its CPU time divided by the bare server's, where copying is the cheapest way to send.
    pub(crate) fn bare_aim(&self) -> Option<f64> {
        match self.tier {
            Tier::Memory if self.range_bytes == 4 * KIB => Some(1.3),
            Tier::Memory if self.range_bytes == 64 * KIB => Some(1.1),
            _ => None,
        }
    }

    pub(crate) fn connections(&self) -> usize {
        if self.tier == Tier::Disk { 64 } else { 16 }
    }
}

/// The objects as files, an S3 origin that serves them, and the load's core.
pub(crate) struct DataPath {
    pub(crate) origin: Server,
    pub(crate) phases: Phases,
    tls_origin: OnceLock<Server>,
    object_bytes: u64,
    /// One for each of [`PathCase::ALL`].
    workloads: Vec<Arc<Workload>>,
    device_parent: Option<PathBuf>,
    folder: TempDir,
}

impl DataPath {
    /// Cache devices are made in `device_parent`.
    pub(crate) fn new(
        object_bytes: u64,
        device_parent: Option<PathBuf>,
        rounds: Rounds,
    ) -> Result<DataPath> {
        let options = |case: &PathCase| WorkloadOptions {
            objects: if case.is_miss() { MISS_KEYS } else { OBJECTS },
            size: object_bytes,
            range: Some(case.range_bytes),
            distinct: Some(OBJECTS),
            presign: case.is_presigned(),
            ..from_flags("--range 1 --unaligned")
        };
        let (all, folder) = (Workload::new(options(&MISS))?, object_folder(&[])?);
        all.write_files(folder.path())?;
        // Else the kernel writes them back in the middle of a measurement.
        for object in 0..OBJECTS {
            let path = folder.path().join(&all.options.bucket).join(all.key(object));
            std::fs::File::open(path).and_then(|it| it.sync_all()).doing("flushing an object")?;
        }
        let workloads = PathCase::ALL.iter().map(|case| all.with_options(options(case))).collect();
        let phases = rounds.phases(usable_cores()?.pop().into_iter().collect());
        let origin = start_origin(folder.path(), Link::NONE, &phases.cores)?;
        let tls_origin = OnceLock::new();
        Ok(DataPath { origin, phases, tls_origin, object_bytes, workloads, device_parent, folder })
    }

    /// The address of an HTTPS origin with the same objects. It is nginx, which other cases do not
    /// all need, so it starts on first use.
    pub(crate) fn tls_origin(&self) -> Result<SocketAddr> {
        if let Some(origin) = self.tls_origin.get() {
            return Ok(origin.address);
        }
        let origin = start_tls_nginx(self.root(), &self.phases.cores)?;
        Ok(self.tls_origin.get_or_init(|| origin).address)
    }

    pub(crate) fn root(&self) -> &Path {
        self.folder.path()
    }

    /// The size of all eight objects.
    pub(crate) fn bytes(&self) -> u64 {
        OBJECTS * self.object_bytes
    }

    /// A new folder on the disk that is measured.
    pub(crate) fn disk_folder(&self) -> Result<TempDir> {
        disk_folder(self.device_parent.as_deref())
    }

    /// Starts a node of one shard, and brings it to the steady state of `case`.
    pub(crate) fn start_node(&self, case: &PathCase, options: &NodeOptions) -> Result<Server> {
        let memory_bytes = match case.tier {
            Tier::Disk => self.bytes() / 16,
            Tier::Origin | Tier::OriginOverTls => self.bytes() / 4,
            _ => self.bytes() * 5 / 4 + MEMORY_BYTES_MIN,
        };
        let mut plan = NodePlan {
            origin: NodeOrigin::S3(self.origin.address),
            data_bytes: format!("{}MiB", memory_bytes.max(MEMORY_BYTES_MIN) / MIB),
            ..options.plan(self.root(), 1)?
        };
        let node = match case.tier {
            Tier::MemoryOverTls => start_tls_node(&plan, NILAS)?,
            Tier::Disk => {
                let device = self.disk_folder()?;
                plan.flags = device_flags(device.path(), self.bytes() * 2 + 512 * MIB, None);
                let mut node = server::start_node(&plan)?;
                node.keep(device);
                node
            }
            Tier::OriginOverTls => {
                let origin = self.tls_origin()?;
                plan.origin = NodeOrigin::S3(origin);
                plan.flags = crate::tls::origin_flags(origin);
                server::start_node(&plan)?
            }
            _ => server::start_node(&plan)?,
        };
        self.preload(case, &node)?;
        Ok(node)
    }

    fn preload(&self, case: &PathCase, node: &Server) -> Result<()> {
        let each_object = |case, operation| {
            self.workload(case).for_each_object(&node.destination(), &node.requester(), operation)
        };
        let fill_memory = || {
            each_object(&MISS, Operation::Head)?;
            self.stream(&MISS, node, 0).run_each(self.bytes() / 2 / MIB)
        };
        let read_until_cached = || read_until_cached(self.workload(case), node);
        match case.tier {
            Tier::Origin | Tier::OriginOverTls => fill_memory(),
            Tier::Disk => read_until_cached(),
            Tier::MemoryBesideFills => {
                read_until_cached()?;
                // Random reads make the objects hot enough to outlast the fills.
                let hits = Stream { pace: Pace::Saturate, ..self.stream(case, node, 0) };
                hits.run_each(self.bytes() / case.range_bytes)?;
                fill_memory()?;
                read_until_cached()
            }
            // Whole objects would be spliced, which these ranges need not be, and that splits huge pages.
            Tier::Memory if case.range_bytes == 64 * KIB => {
                each_object(case, Operation::Get)?;
                self.stream(case, node, 0)
                    .run_each(HEATING_PASSES * self.bytes() / case.range_bytes)
            }
            Tier::Memory if case.range_bytes > 64 * KIB => {
                (0..HEATING_PASSES).try_for_each(|_| each_object(case, Operation::Get))
            }
            Tier::Memory | Tier::MemoryOverTls => each_object(case, Operation::Get),
        }
    }

    fn workload(&self, case: &PathCase) -> &Arc<Workload> {
        let index = PathCase::ALL.iter().position(|it| it == case);
        &self.workloads[index.expect("every case is listed")]
    }

    /// The requests of a round. Each round has its own, or misses would find their ranges in memory.
    pub(crate) fn stream(&self, case: &PathCase, server: &Server, round: usize) -> Stream {
        let is_paced = case.tier == Tier::MemoryBesideFills;
        let (workload, first) = (self.workload(case), (round as u64) << 32);
        let (to, requester) = (server.destination(), server.requester());
        let requests = if case.is_presigned() {
            workload.stream(&to, &requester)
        } else {
            let count = SIGNED_RANGES_PASSES * self.bytes() / case.range_bytes;
            workload.signed_ranges(&to, &requester, first, count.min(SIGNED_RANGES_MAX))
        };
        Stream {
            first,
            connections: case.connections(),
            pace: if is_paced { Pace::Constant(HIT_RATE) } else { Pace::Saturate },
            // A generator that copies every body is slower than a disk.
            discard: case.tier == Tier::Disk,
            ..requests
        }
    }

    /// The misses that run beside the hits of [`Tier::MemoryBesideFills`].
    pub(crate) fn fills(&self, server: &Server, round: usize) -> Stream {
        let misses = self.stream(&MISS, server, round);
        // Copying them would delay the hits in the generator.
        Stream { pace: Pace::Constant(FILL_RATE), discard: true, ..misses }
    }

    /// Measures the requests of `case` on a node of [`PathCase::in_memory`].
    pub(crate) fn round_in_memory(
        &self,
        case: &PathCase,
        node: &Server,
        round: usize,
    ) -> Result<(Figures, Tally)> {
        let measured = node.observer().round(&[self.stream(case, node, round)], &self.phases)?;
        check_tier(&case.in_memory(), &measured.0)?;
        Ok(measured)
    }

    /// Measures round number `round`, from 1, on a node or its peer.
    pub(crate) fn round(
        &self,
        case: &PathCase,
        server: &Server,
        round: usize,
    ) -> Result<(Figures, Tally)> {
        let mut streams = vec![self.stream(case, server, round)];
        streams.extend((case.tier == Tier::MemoryBesideFills).then(|| self.fills(server, round)));
        let measured = server.observer().round(&streams, &self.phases)?;
        if server.admin().is_some() {
            check_tier(case, &measured.0)?;
        }
        Ok(measured)
    }
}

/// Reads all objects until a whole pass needs no request to the origin.
pub(crate) fn read_until_cached(workload: &Arc<Workload>, node: &Server) -> Result<()> {
    for _ in 0..CACHING_PASSES_MAX {
        let before = node.origin_requests()?;
        workload.for_each_object(&node.destination(), &node.requester(), Operation::Get)?;
        if node.origin_requests()? == before {
            return Ok(());
        }
    }
    Err(Error::Failed(format!(
        "the node has not cached the objects after {CACHING_PASSES_MAX} reads"
    )))
}

fn check_tier(case: &PathCase, figures: &Figures) -> Result<()> {
    let (metric, allowed) = match case.tier {
        Tier::Memory | Tier::MemoryOverTls => (Metric::OriginRequests, 0.0..=0.0),
        Tier::MemoryBesideFills => (Metric::Evictions, 1.0..=f64::MAX),
        Tier::Disk => (Metric::DiskShare, DISK_SHARE_MIN..=f64::MAX),
        Tier::Origin | Tier::OriginOverTls => (Metric::OriginShare, 0.95..=f64::MAX),
    };
    match figures.get(&metric).copied().unwrap_or(0.0) {
        value if allowed.contains(&value) => Ok(()),
        value => Err(Error::Answer(format!(
            "{} did not measure its path: {} was {value:.2}",
            case.name,
            metric.label()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_that_was_served_from_another_tier_fails() {
        let check = |name, metric, value| {
            check_tier(&PathCase::named(name).unwrap(), &Figures::from([(metric, value)])).is_ok()
        };
        assert!(check("miss-1m", Metric::OriginShare, 0.99));
        assert!(!check("miss-1m", Metric::OriginShare, 0.8));
        assert!(!check("disk-4k", Metric::OriginShare, 1.0));
        assert!(!check("tls-4k", Metric::OriginRequests, 1.0));
        assert!(!check("fills-64k", Metric::Evictions, 0.0));
    }
}
