//! The nodes of `paths`: their objects and origin, their settings, and the reads that bring each to
//! its steady state. Those reads always come from this machine.

use std::fs::File;
use std::io::Read;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use nilas_base::MIB;
use tempfile::TempDir;

use super::disk::Disk;
use super::generator::{Job, OBJECT_BYTES, workload};
use super::{Case, PathsOptions, Side};
use crate::data_path::{HEATING_PASSES, MEMORY_BYTES_MIN, read_until_cached};
use crate::error::{Doing, Result};
use crate::link::Link;
use crate::load::Operation;
use crate::processor::usable_cores;
use crate::request::Credential;
use crate::server::{NodeOrigin, NodePlan, Server, object_folder, start_node_at, start_origin};
use crate::tls;
use crate::workload::Workload;

/// Enough for each budget that the load hardly uses, but that must have a minimum for every shard.
const BUDGET_BYTES_PER_SHARD: u64 = 64 * MIB;

pub(super) struct Nodes<'a> {
    options: &'a PathsOptions,
    plan: NodePlan,
    /// Random, because other machines can reach the node.
    credential: Credential,
    workload: Arc<Workload>,
    disk: Disk,
    _origin: Server,
    _objects: TempDir,
}

impl Nodes<'_> {
    /// Writes the objects, starts their origin, and erases the disk if a case uses it.
    pub(super) fn prepare(options: &PathsOptions, disk: Disk) -> Result<Nodes<'_>> {
        let objects = object_folder(&[])?;
        let plan = options.node.plan(objects.path(), options.shards)?;
        let count = options.mebibytes * MIB / OBJECT_BYTES * options.shards as u64;
        let workload = workload(count, OBJECT_BYTES)?;
        workload.write_files(objects.path())?;
        // Else the kernel writes them back in the middle of a measurement.
        let folder = File::open(objects.path()).doing("opening the objects' folder")?;
        rustix::fs::syncfs(folder).doing("flushing the objects")?;
        let last_core: Vec<usize> = usable_cores()?.pop().into_iter().collect();
        let origin = start_origin(objects.path(), Link::NONE, &last_core)?;
        let plan = NodePlan { origin: NodeOrigin::S3(origin.address), ..plan };
        let credential = Credential { secret_key: secret()?, ..Credential::for_measurement() };
        if options.cases.iter().any(|case| case.is_from_disk()) {
            disk.erase()?;
        }
        Ok(Nodes { options, plan, credential, workload, disk, _origin: origin, _objects: objects })
    }

    /// Starts a node that has all objects in the tier of the side's case.
    pub(super) fn start(&self, side: Side) -> Result<Server> {
        let bytes = self.workload.options.objects * OBJECT_BYTES;
        let memory_bytes_min = MEMORY_BYTES_MIN * self.options.shards as u64;
        let mut plan = self.plan.clone();
        // The disk's index is part of this budget.
        let metadata_bytes = (256 * MIB).max(self.budget_bytes() + bytes / 32);
        plan.flags.push(format!("--cache.metadata_bytes={}MiB", metadata_bytes / MIB));
        let memory_bytes = if side.case.is_from_disk() {
            plan.flags.extend(self.disk_flags(bytes));
            memory_bytes_min.max(bytes / 16)
        } else {
            // Blocks are spread over the shards by hash, so some shards get more than their share.
            memory_bytes_min + bytes * 3 / 2
        };
        plan.data_bytes = format!("{}MiB", memory_bytes / MIB);
        plan.flags.extend(side.off.map(|setting| format!("--{setting}=false")));
        let is_tls = side.case == Case::TlsLarge;
        let node = start_node_at(&plan, self.address()?, self.credential.clone(), is_tls)?;
        read_until_cached(&self.workload, &node)?;
        // Only loopback connections splice, and only what has been read often.
        if side.case == Case::MemoryLarge && self.is_load_local() {
            let (to, requester) = (node.destination(), node.requester());
            for _ in 0..HEATING_PASSES {
                self.workload.for_each_object(&to, &requester, Operation::Get)?;
            }
        }
        Ok(node)
    }

    /// The load of round number `round`. All sides of a round get the same requests.
    pub(super) fn job(&self, case: Case, node: &Server, round: usize) -> Result<Job> {
        let PathsOptions { shards, connections, threads, rounds, .. } = *self.options;
        let connections = connections.unwrap_or(if case == Case::DiskSmall { 64 } else { 16 });
        Ok(Job {
            address: node.address,
            secret_key: self.credential.secret_key.clone(),
            authority_pem: (case == Case::TlsLarge).then(tls::authority_pem).transpose()?,
            objects: self.workload.options.objects,
            range_bytes: case.range_bytes(),
            first: (round as u64) << 32,
            connections: connections * shards,
            threads,
            warm_up_ms: rounds.warm_up_ms,
            duration_ms: rounds.duration_ms,
        })
    }

    /// A disk cache that admits `bytes` of objects at their first read, and keeps them across restarts.
    fn disk_flags(&self, bytes: u64) -> [String; 6] {
        let budget_mebibytes = self.budget_bytes() / MIB;
        [
            format!("--disk.path={}", self.disk.path().display()),
            format!("--disk.data_bytes={}MiB", bytes * 2 / MIB),
            format!("--disk.metadata_bytes={budget_mebibytes}MiB"),
            format!("--disk.mapping_bytes={budget_mebibytes}MiB"),
            "--disk.admission=always".to_owned(),
            "--cache.immutable_globs=**".to_owned(),
        ]
    }

    fn budget_bytes(&self) -> u64 {
        BUDGET_BYTES_PER_SHARD * self.options.shards as u64
    }

    fn is_load_local(&self) -> bool {
        self.options.load_via.is_none() || self.options.listen.ip().is_loopback()
    }

    fn address(&self) -> Result<SocketAddr> {
        let listen = self.options.listen;
        if listen.port() != 0 {
            return Ok(listen);
        }
        let free = TcpListener::bind(listen).and_then(|listener| listener.local_addr());
        free.doing(format!("looking for a free port on --listen {listen}"))
    }
}

fn secret() -> Result<String> {
    let mut bytes = [0; 20];
    let read = File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut bytes));
    read.doing("making a secret key")?;
    Ok(hex::encode(bytes))
}
