//! After a clean restart the newest objects are still hits, however many came before them.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use nilas_shards::RingBody;

use crate::client::TestClient;
use crate::node::TestNode;
use crate::origin::WritableOrigin;
use crate::time::eventually;
use crate::{node_before, noise, target};

const READERS: usize = 8;

/// Reads `count` objects through two shards, and the `newest` of them again after each of two restarts.
fn newest_survive(ring: RingBody, (count, bytes): (u64, usize), newest: u64) {
    let (origin, disk) = (WritableOrigin::start(), tempfile::tempdir().expect("a folder"));
    let path = |number: u64| target(&format!("t/{number}.bin"));
    (0..count).for_each(|number| drop(origin.place(&path(number), &noise(number, bytes))));
    let start = || {
        let flags = [
            ["--disk.path", disk.path().to_str().expect("a temporary path is text")],
            ["--disk.data_bytes", "34MiB"],
            ["--disk.metadata_bytes", "32MiB"],
            ["--disk.mapping_bytes", "16MiB"],
            ["--cache.block_bytes", "1MiB"],
            ["--cache.immutable_globs", "**"],
        ];
        let node = node_before(&origin, ring, flags.as_flattened());
        eventually("it has recovered", || !node.node().metrics().is_recovering());
        node
    };
    let read = |node: &TestNode, numbers: Range<u64>| {
        let next = AtomicU64::new(numbers.start);
        let reader = |mut client: TestClient| {
            let next = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            for number in next.take_while(|number| *number < numbers.end) {
                assert!(client.get(&path(number), &[]).body == noise(number, bytes), "{number}");
            }
        };
        std::thread::scope(|scope| {
            for client in (0..READERS).map(|_| node.client()) {
                scope.spawn(|| reader(client));
            }
        });
    };
    let newest = count - newest..count;
    let fetches = || newest.clone().map(|number| origin.reads(&path(number))).sum::<usize>();
    let mut node = start();
    read(&node, 0..count);
    // Whatever had left memory without being admitted is fetched a second time, and admitted now.
    eventually("all of the newest objects hit", || {
        let before = fetches();
        read(&node, newest.clone());
        fetches() == before
    });
    let before = fetches();
    for restart in 1..=2 {
        drop(node);
        node = start();
        read(&node, newest.clone());
        assert_eq!(fetches(), before, "after restart {restart}");
    }
}

/// The index of each shard has room for about 750 records.
#[test]
fn the_newest_objects_survive_restarts_when_the_index_is_full() {
    newest_survive(RingBody::IoUring, (2200, 1024), 200);
}

/// A full device does not admit what was fetched only once, so memory alone holds the newest objects.
#[test]
fn the_newest_objects_survive_restarts_when_the_device_is_full() {
    newest_survive(RingBody::Epoll, (700, 60 << 10), 100);
}
