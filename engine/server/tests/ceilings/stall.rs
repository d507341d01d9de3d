//! Readers of large objects that do not read, on real sockets: other reads of any size go on, and nobody is closed.

use nilas_cache::metrics::{Failure, Resource};
use nilas_shards::RingBody;

use crate::client::TestClient;
use crate::node::{BUCKET, TestNode};
use crate::time::eventually;
use crate::{noise, on_both_bodies};

on_both_bodies! {
    two_hundred_stalled_readers_leave_other_reads_alone
}

const LARGE_BYTES: usize = 48 << 20;
const SMALL_BYTES: usize = 4 << 10;
const SMALL_OBJECTS: usize = 16;

/// A node whose data store holds one large object and some small ones, all warm.
struct Stage {
    node: TestNode,
    large: Vec<u8>,
    small: Vec<Vec<u8>>,
}

impl Stage {
    fn new(ring: RingBody, flags: &[&str]) -> Stage {
        let flags = [&["--cache.data_bytes", "80MiB", "--cache.mutable_ttl", "1h"], flags].concat();
        let node = TestNode::start(ring, &flags);
        let large = noise(1, LARGE_BYTES);
        let small: Vec<Vec<u8>> =
            (0..SMALL_OBJECTS).map(|number| noise(100 + number as u64, SMALL_BYTES)).collect();
        node.place("large", &large);
        for (number, bytes) in small.iter().enumerate() {
            node.place(&format!("small-{number}"), bytes);
        }
        let stage = Stage { node, large, small };
        for _ in 0..2 {
            assert!(stage.node.client().get(&large_target(), &[]).body == stage.large);
        }
        stage.read_small();
        stage
    }

    fn read_small(&self) {
        let mut client = self.node.client();
        for (number, bytes) in self.small.iter().enumerate() {
            assert!(client.get(&format!("/{BUCKET}/small-{number}"), &[]).body == *bytes);
        }
    }

    /// Readers that ask for the object from different places on, and read nothing.
    fn stalled(&self, count: usize) -> Vec<TestClient> {
        let reader = |number: usize| {
            let mut client = self.node.client();
            let start = start_of(number, count);
            let range = [("Range", &*format!("bytes={start}-"))];
            client.write(&client.signed_head("GET", &large_target(), &range, 0));
            client
        };
        (0..count).map(reader).collect()
    }

    fn used(&self, resource: Resource) -> u64 {
        self.node.node().metrics().total(|cells| cells.used[resource.index()].get())
    }

    fn failures(&self, failure: Failure) -> u64 {
        self.node.node().metrics().total(|cells| cells.failures[failure.index()].get())
    }

    fn ceilings_hold(&self) {
        for cells in self.node.node().metrics().shards() {
            for resource in Resource::ALL {
                let used = cells.used[resource.index()].get();
                let most = cells.ceilings[resource.index()].get();
                assert!(most == 0 || used <= most, "{}: {used} of {most}", resource.label());
            }
        }
    }

    /// Everything is given back when the clients have gone.
    fn comes_to_rest(&self) {
        eventually("all connections end", || self.node.open_connections() == 0);
        eventually("all leases return", || {
            self.used(Resource::LeasedBytes) == 0 && self.used(Resource::WaitingReads) == 0
        });
    }
}

fn large_target() -> String {
    format!("/{BUCKET}/large")
}

fn start_of(reader: usize, readers: usize) -> usize {
    reader * (LARGE_BYTES / 2 / readers)
}

fn two_hundred_stalled_readers_leave_other_reads_alone(ring: RingBody) {
    const READERS: usize = 200;
    let flags = ["--limits.send_stall_max", "10ms", "--limits.send_idle_timeout", "1h"];
    let stage = Stage::new(ring, &flags);
    let mut stalled = stage.stalled(READERS);
    eventually("they hold leases", || stage.used(Resource::LeasedBytes) > 0);
    for _ in 0..2 {
        stage.read_small();
        assert!(stage.node.client().get(&large_target(), &[]).body == stage.large);
    }
    eventually("no read waits", || stage.used(Resource::WaitingReads) == 0);
    stage.ceilings_hold();
    // The first has kept its leases, and the last has dropped them.
    for number in [0, READERS - 1] {
        let body = stalled[number].answer(false).body;
        assert!(body == stage.large[start_of(number, READERS)..], "it can still read everything");
    }
    assert_eq!(stage.failures(Failure::ClientStalled), 0, "nobody was closed");
    assert_eq!(stage.failures(Failure::Overloaded), 0, "nobody was refused");
    drop(stalled);
    stage.comes_to_rest();
}
