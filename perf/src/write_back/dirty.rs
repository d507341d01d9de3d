//! Dirty 64 MiB objects at 4+2 on six nodes: the bytes that they take, and how fast they are read
//! before and after a node is killed. The proxy holds their uploads back, so they stay dirty.
//! Every node has one fragment of each, so there is no spare node and nothing is repaired.

use nilas_base::MIB;
use serde_json::json;

use super::batch::Batch;
use super::members::is_available;
use super::origin::OBJECT_BUCKET;
use super::put::check_path;
use super::{Bench, Side};
use crate::error::{Error, Result};
use crate::run::Metric;
use crate::server::Server;

const CASE: &str = "dirty/get-64m-c1";
const SIDES: [&str; 2] = ["one-lost", "none-lost"];
const OBJECT_BYTES: u64 = 64 * MIB;
/// The lost fragment is parity for a third of the objects, which are then read without decoding.
const OBJECTS: u64 = 8;
const USED_BYTES: &str = "nilas_write_back_store_used_bytes";

impl Bench<'_> {
    pub(super) fn dirty_objects(&mut self) -> Result<()> {
        let batch =
            Batch::new(Side::WriteBack, "dirty", self.options.scaled(OBJECTS), OBJECT_BYTES);
        self.origin.proxy.hold_uploads(true);
        self.store(&batch)?;
        self.read(&batch, SIDES[1])?;
        self.members.nodes.pop().expect("there are six nodes").kill();
        self.members.wait_until("every object lacks a fragment and has an owner", |status| {
            is_available(status) && status["backlog"]["degraded_blobs"] == batch.count
        })?;
        self.read(&batch, SIDES[0])?;
        self.origin.proxy.hold_uploads(false);
        self.members.wait_until_clean()?;
        batch.verify_at(self.origin)?;
        self.compare(CASE, SIDES, Metric::CpuUs);
        let ratio = self.compare(CASE, SIDES, Metric::MegabytesPerSecond);
        self.run.add_ratio(&format!("{CASE}/throughput-vs-none-lost"), ratio, f64::ge, 0.5);
        Ok(())
    }

    /// Writes the objects, and compares the stores' growth with three times their size.
    fn store(&mut self, batch: &Batch) -> Result<()> {
        let (paths, [used_before]) = (self.members.paths()?, self.members.sums([USED_BYTES])?);
        let written_before = self.on_disks(Server::disk_bytes)?;
        batch.put(self.members.first(), 1)?;
        check_path(batch, self.members.paths_since(paths)?)?;
        let used = self.members.sums([USED_BYTES])?[0].saturating_sub(used_before);
        let written = self.on_disks(Server::disk_bytes)? - written_before;
        let bytes = batch.count * batch.object_bytes;
        if used < bytes * 6 / 4 {
            let cause = format!("the stores grew by {used} bytes, too few for {bytes} at 4+2");
            return Err(Error::Failed(cause));
        }
        let per_copies = |count: u64| Some(count as f64 / (3 * bytes) as f64);
        self.run.add_ratio("dirty/put-64m/stored-vs-three-copies", per_copies(used), f64::le, 0.55);
        self.run.add_figure("dirty/put-64m/disk-writes-vs-three-copies", per_copies(written));
        self.run
            .add_figure("dirty/put-64m/stored-MiB", Some((used / batch.count) as f64 / MIB as f64));
        Ok(())
    }

    /// Each round purges the caches and reads every object once, comparing every byte.
    fn read(&mut self, batch: &Batch, side: &str) -> Result<()> {
        let (node, bytes) = (self.members.first(), batch.count * batch.object_bytes);
        for _ in 0..self.options.long_rounds() {
            let scope = json!({"bucket": OBJECT_BUCKET, "prefix": batch.prefix});
            self.members.post("/admin/purge", &scope)?;
            let before = self.on_disks(Server::disk_read_bytes)?;
            let round = self.members.round(|node| batch.gets(node)?.run_count(batch.count))?;
            let from_stores = self.on_disks(Server::disk_read_bytes)? - before;
            let [dirty, repairs] = self
                .members
                .sums(["nilas_write_back_dirty_keys", "nilas_write_back_repairs_total"])?;
            if from_stores < bytes || dirty != batch.count || repairs > 0 {
                return Err(Error::Failed(format!(
                    "{side} did not measure dirty reads: for {bytes} bytes of {} objects, the nodes \
                     read {from_stores} from their stores, with {dirty} dirty keys and {repairs} repairs",
                    batch.count
                )));
            }
            self.run.add(CASE, (side, &node.version), round);
        }
        Ok(())
    }

    /// The sum of one of the kernel's counts over the nodes.
    fn on_disks(&self, count: fn(&Server) -> Result<u64>) -> Result<u64> {
        self.members.nodes.iter().map(count).sum()
    }
}
