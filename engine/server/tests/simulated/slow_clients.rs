//! Clients that stop reading hold neither the leases nor the TLS slabs that others need, and later get all their bytes.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::Rng;
use nilas_shards::Reactor;
use nilas_shards::ring::simulated::{NetworkCondition, SimulatedWorld};

use crate::client::SimulatedClient;
use crate::{certificates, connect, noise, on_node, origin_and_plan, path};

/// Twice what the leases of both shards cover.
const SHARED_BYTES: usize = 8 << 20;
const OWN_BYTES: usize = 2 << 20;
const CLIENTS: usize = 32;
/// Beyond what the network and the client's own ring take.
const BYTES_PER_CLIENT: usize = SHARED_BYTES / CLIENTS;

#[test]
fn stalled_downloads_do_not_slow_a_cached_read() {
    for is_tls in [false, true] {
        check(is_tls, BYTES_PER_CLIENT);
    }
}

#[test]
fn stalled_pipelines_of_small_reads_do_not_slow_a_cached_read() {
    for is_tls in [false, true] {
        check(is_tls, 64 << 10);
    }
}

/// Each stalled client requests its own part of an object, in ranges of `range_bytes`.
fn check(is_tls: bool, range_bytes: usize) {
    let world = SimulatedWorld::new(1);
    let (window_bytes, slow_one_in) = (64 << 10, u64::MAX);
    world.set_network(NetworkCondition { window_bytes, slow_one_in, ..Default::default() });
    let flags = ["--cache.immutable_globs", "lake/**", "--limits.send_stall_max", "10ms"];
    let (origin, mut plan) = origin_and_plan(&world, 4, &flags);
    let certificates = certificates(2 << 20);
    if is_tls {
        plan = plan.with_tls(&certificates);
    }
    let shared = noise(&mut Rng::from_seed(1), SHARED_BYTES);
    let own = shared.slice(7..7 + OWN_BYTES);
    origin.write(&path(0), shared.clone());
    origin.write(&path(1), own.clone());
    let ranges_of = move |client: usize| {
        let starts = (client * BYTES_PER_CLIENT..).step_by(range_bytes);
        starts.take(BYTES_PER_CLIENT / range_bytes).map(move |start| start..start + range_bytes)
    };
    on_node(&world, &plan, |reactor| async move {
        let mut engine = connect(&reactor, is_tls).await;
        assert!(engine.request("GET", &path(0), &[], b"").await.body == shared);
        timed_read(&reactor, &mut engine, &own).await;
        let alone = timed_read(&reactor, &mut engine, &own).await;
        let fetches = origin.asked.borrow().len();

        let mut stalled = Vec::new();
        for number in 0..CLIENTS {
            let mut client = connect(&reactor, is_tls).await;
            for Range { start, end } in ranges_of(number) {
                let range = format!("bytes={start}-{}", end - 1);
                client.start_get(&path(0), &[("Range", &range)]).await;
            }
            stalled.push(client);
        }
        reactor.sleep(Duration::from_secs(1)).await;
        let beside = timed_read(&reactor, &mut engine, &own).await;
        assert!(beside <= 2 * alone, "{beside:?} instead of {alone:?}; TLS: {is_tls}");

        for (number, client) in stalled.iter_mut().enumerate() {
            for range in ranges_of(number) {
                assert!(client.answer().await.body == shared[range], "client {number}");
            }
        }
        assert_eq!(origin.asked.borrow().len(), fetches);
    });
}

async fn timed_read(reactor: &Reactor, client: &mut SimulatedClient, own: &Bytes) -> Duration {
    let began = reactor.clock().now();
    assert!(client.request("GET", &path(1), &[], b"").await.body == own);
    reactor.clock().now().since(began)
}
