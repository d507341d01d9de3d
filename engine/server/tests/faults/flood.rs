//! Small reads far apart cost the origin little more than their pages. Many readers of one cold
//! object are tested in `tools/end_to_end/test_stampede.py`.

use std::sync::Arc;

use nilas_shards::RingBody;

use crate::origin::FaultyOrigin;
use crate::{node_before, noise, on_both_bodies, target};

on_both_bodies! {
    a_thousand_small_reads_cost_little_more_than_their_pages
}

fn a_thousand_small_reads_cost_little_more_than_their_pages(ring: RingBody) {
    let (block, two_pages) = (1 << 20, 8 << 10);
    let origin = FaultyOrigin::start();
    let blocks = 200;
    let bytes = Arc::new(noise(2, blocks * block));
    // Five objects, so that the origin need not hold a thousand blocks of noise.
    for number in 0..5 {
        origin.place(&format!("object-{number}"), Arc::clone(&bytes));
    }
    let flags = ["--cache.block_bytes", "1MiB", "--cache.data_bytes", "160MiB"];
    let node = node_before(&origin, ring, &flags);
    let mut client = node.client();
    let mut pass = || {
        for number in 0..1000 {
            let start = (number % blocks) * block + (number * 4099) % (block - 4096);
            let range = format!("bytes={start}-{}", start + 4095);
            let key = format!("object-{}", number / blocks);
            let answer = client.get(&target(&key), &[("Range", &range)]);
            assert_eq!(answer.status, 206, "{key} {range}: {}", answer.text());
            assert!(answer.body == bytes[start..start + 4096], "{key} {range}");
        }
    };
    pass();
    let cost = origin.body_bytes();
    assert!(cost <= 1000 * two_pages * 5 / 4, "{cost}");
    pass();
    assert_eq!(origin.body_bytes(), cost, "the next pass asks for nothing");
}
