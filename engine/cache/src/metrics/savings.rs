//! The totals from which `Prices` computes what the origin was spared.
//! Requests that the node rejected would not have reached the origin, so they do not count.

use nilas_service::settings::ServedReads;

use super::{HistogramSnapshot, Metrics, Operation, StatusClass, Tier};

impl ServedReads for Metrics {
    fn served_reads(&self) -> f64 {
        let mut rejected = HistogramSnapshot::default();
        let mut reads = 0;
        for operation in [Operation::GetObject, Operation::HeadObject] {
            reads += StatusClass::ALL.iter().map(|it| self.requests(operation, *it)).sum::<u64>();
            for shard in self.shards() {
                shard.latencies[operation.index()][Tier::Node.index()].add_to(&mut rejected);
            }
        }
        reads as f64 - rejected.count() as f64
    }

    fn served_bytes(&self) -> u64 {
        self.sent_bytes(&[Tier::Data, Tier::Metadata, Tier::Disk, Tier::Peer, Tier::Origin])
    }
}
