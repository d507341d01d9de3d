//! With default settings, a read of a mutable object shows every write that the origin has acknowledged, and costs one
//! origin request. Only a range whose `If-Match` names the cached version may be served without one.

use std::ops::Range;

use nilas_origin::OriginOperation;
use nilas_shards::RingBody;

use crate::client::Answer;
use crate::node::TestNode;
use crate::origin::WritableOrigin;
use crate::time::eventually;
use crate::{default_node_before, noise, on_both_bodies, target};

on_both_bodies! {
    an_overwrite_or_a_delete_behind_the_node_shows_at_once
    a_change_of_the_headers_alone_shows_at_once
    an_unchanged_object_costs_one_head_and_no_body
    with_only_the_footer_cached_a_column_costs_one_get
    a_version_that_has_shrunk_is_read_as_it_is_now
    concurrent_cold_readers_fetch_the_bytes_about_once
    a_range_that_names_the_cached_version_is_served_for_a_while
    no_range_is_pinned_if_the_ttl_is_set
}

const KEY: &str = "sales/part-0.parquet";
const FILE_BYTES: usize = 3 << 20;
const FOOTER: Range<usize> = FILE_BYTES - 8192..FILE_BYTES;
const COLUMN: Range<usize> = 100_000..400_000;

fn get_range(node: &TestNode, range: Range<usize>, headers: &[(&str, &str)]) -> Answer {
    let range = format!("bytes={}-{}", range.start, range.end - 1);
    node.client().get(&target(KEY), &[&[("Range", &*range)], headers].concat())
}

fn check_range(node: &TestNode, range: Range<usize>, object: &[u8]) {
    let read = get_range(node, range.clone(), &[]);
    assert!(read.status == 206 && read.body == object[range.clone()], "{range:?}: {}", read.status);
}

/// The GETs, the HEADs and the body bytes that `action` costs at the origin.
fn cost(node: &TestNode, action: impl FnOnce()) -> [u64; 3] {
    let counts = || {
        eventually("the origin is idle", || node.origin_counts().in_flight == 0);
        let counts = node.origin_counts();
        let requests = |operation| counts.of(operation).requests;
        let (gets, heads) = (OriginOperation::GetObject, OriginOperation::HeadObject);
        [requests(gets), requests(heads), counts.bytes_received()]
    };
    let before = counts();
    action();
    let after = counts();
    std::array::from_fn(|index| after[index] - before[index])
}

fn an_overwrite_or_a_delete_behind_the_node_shows_at_once(ring: RingBody) {
    let node = TestNode::start_with_defaults(ring, &[]);
    let (mut client, path) = (node.client(), target(KEY));
    // Each kind of read comes first after an overwrite, and after a delete.
    let reads = [("GET", &[][..]), ("GET", &[("Range", "bytes=0-")]), ("HEAD", &[])];
    for (seed, (method, headers)) in (0..).zip(reads) {
        node.place(KEY, &noise(seed, 5000));
        assert!(client.get(&path, &[]).body == noise(seed, 5000));
        let new = noise(10 + seed, 6000);
        node.place(KEY, &new);
        let read = client.request(method, &path, headers, b"");
        assert_eq!(read.header("content-length"), Some("6000"), "{method} {headers:?}");
        assert!(method == "HEAD" || read.body == new);
        assert!(client.get(&path, &[]).body == new);
        std::fs::remove_file(node.bucket_directory().join(KEY)).expect("the object");
        assert_eq!(client.request(method, &path, headers, b"").status, 404, "{method} {headers:?}");
    }
}

fn a_change_of_the_headers_alone_shows_at_once(ring: RingBody) {
    let origin = WritableOrigin::start();
    let node = default_node_before(&origin, ring, &[]);
    let (mut client, path) = (node.client(), target(KEY));
    origin.place(&path, b"bytes");
    let reads = [("GET", &[][..]), ("GET", &[("Range", "bytes=1-2")]), ("HEAD", &[])];
    for (round, (method, headers)) in reads.repeat(2).into_iter().enumerate() {
        let owner = format!("team-{round}");
        origin.add_header("x-amz-meta-owner", &owner);
        let read = client.request(method, &path, headers, b"");
        assert_eq!(read.header("x-amz-meta-owner"), Some(&*owner), "{method} {headers:?}");
    }
    assert_eq!(origin.requests("GET", &path), 1, "the bytes stay cached");
}

fn an_unchanged_object_costs_one_head_and_no_body(ring: RingBody) {
    let node = TestNode::start_with_defaults(ring, &[]);
    let (bytes, path) = (noise(1, FILE_BYTES), target(KEY));
    node.place(KEY, &bytes);
    let read_whole = || assert!(node.client().get(&path, &[]).body == bytes);
    let head = || assert_eq!(node.client().request("HEAD", &path, &[], b"").status, 200);
    read_whole();
    assert_eq!(cost(&node, read_whole), [0, 1, 0]);
    assert_eq!(cost(&node, || check_range(&node, COLUMN, &bytes)), [0, 1, 0]);
    assert_eq!(cost(&node, head), [0, 1, 0]);
}

fn with_only_the_footer_cached_a_column_costs_one_get(ring: RingBody) {
    // The second column crosses the boundary of two blocks.
    for column in [COLUMN, 2_000_000..2_300_000] {
        for seed in [1, 2] {
            let node = TestNode::start_with_defaults(ring, &[]);
            node.place(KEY, &noise(1, FILE_BYTES));
            check_range(&node, FOOTER, &noise(1, FILE_BYTES));
            let bytes = noise(seed, FILE_BYTES);
            if seed != 1 {
                node.place(KEY, &bytes);
            }
            let [gets, heads, _] = cost(&node, || check_range(&node, column.clone(), &bytes));
            assert_eq!((gets, heads), (1, 0), "{column:?} of version {seed}");
            assert_eq!(cost(&node, || check_range(&node, column.clone(), &bytes)), [0, 1, 0]);
            check_range(&node, FOOTER, &bytes);
        }
    }
}

fn a_version_that_has_shrunk_is_read_as_it_is_now(ring: RingBody) {
    let node = TestNode::start_with_defaults(ring, &[]);
    let (long, short) = (noise(1, FILE_BYTES), noise(2, 50_000));
    // The first bytes that are missing of the long version lie beyond the end of the short one.
    for (range, status, expected) in [
        ("bytes=-100", 206, &short[49_900..]),
        ("bytes=40000-299999", 206, &short[40_000..]),
        ("bytes=0-", 206, &short[..]),
        ("bytes=200000-299999", 416, &[]),
    ] {
        node.place(KEY, &long);
        check_range(&node, 0..100_000, &long);
        node.place(KEY, &short);
        let read = node.client().get(&target(KEY), &[("Range", range)]);
        assert_eq!(read.status, status, "{range}");
        assert!(status == 416 || read.body == expected, "{range}");
    }
}

fn concurrent_cold_readers_fetch_the_bytes_about_once(ring: RingBody) {
    const READERS: u64 = 8;
    let node = TestNode::start_with_defaults(ring, &["--origin.first_byte_latency", "100ms"]);
    let bytes = noise(1, FILE_BYTES);
    node.place(KEY, &bytes);
    // First nothing is known of the object, and then its version is.
    for range in [COLUMN, 1_000_000..1_300_000] {
        let [gets, heads, received] = cost(&node, || {
            std::thread::scope(|scope| {
                for _ in 0..READERS {
                    scope.spawn(|| check_range(&node, range.clone(), &bytes));
                }
            });
        });
        assert!(gets + heads >= READERS, "each reader needs its own request");
        // A HEAD can overtake the first GET, and its reader then fetches the range too.
        assert!(gets <= 2 && received < 3 * range.len() as u64, "{gets} GETs, {received} bytes");
    }
}

fn a_range_that_names_the_cached_version_is_served_for_a_while(ring: RingBody) {
    let node = TestNode::start_with_defaults(ring, &[]);
    let bytes = noise(1, 5000);
    node.place(KEY, &bytes);
    let first = node.client().get(&target(KEY), &[]);
    let pin = [("If-Match", first.header("etag").expect("an ETag"))];
    let read_pinned = || assert!(get_range(&node, 10..20, &pin).body == bytes[10..20]);
    assert_eq!(cost(&node, read_pinned), [0, 0, 0]);
    let read_whole = || assert!(node.client().get(&target(KEY), &pin).body == bytes);
    assert_eq!(cost(&node, read_whole), [0, 1, 0], "only a range is pinned");
    let new = noise(2, 6000);
    node.place(KEY, &new);
    read_pinned();
    eventually("the pin ends", || get_range(&node, 10..20, &pin).status == 412);
    check_range(&node, 10..20, &new);
}

fn no_range_is_pinned_if_the_ttl_is_set(ring: RingBody) {
    let node = TestNode::start_with_defaults(ring, &["--cache.mutable_ttl", "0s"]);
    node.place(KEY, &noise(1, 5000));
    let first = node.client().get(&target(KEY), &[]);
    node.place(KEY, &noise(2, 6000));
    let pin = [("If-Match", first.header("etag").expect("an ETag"))];
    assert_eq!(get_range(&node, 10..20, &pin).status, 412);
}
