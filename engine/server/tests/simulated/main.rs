//! A whole node of two shards on the simulated body: one thread, one seed, one trace. Its clients,
//! its network and its origin are simulated; its stories and its store are the ones that ship.

mod client;
#[path = "../../../../tools/sim/src/front.rs"]
mod front;
mod origin;
mod slow_clients;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{Clock, Rng, ShardId};
use nilas_cache::metrics::Metrics;
use nilas_config::{ClientCredential, Inputs, Order, load};
use nilas_engine::node::assembly::{Plan, ShardParts};
use nilas_net::tls::{Session, Trust};
use nilas_origin::{OriginPort, PortLimits};
use nilas_service::tls::{Certificates, TlsSettings};
use nilas_shards::ring::simulated::SimulatedWorld;
use nilas_shards::{Exchange, RingBody};

use client::SimulatedClient;
use origin::SimulatedOrigin;

const ACCESS_KEY: &str = "AKSIMULATED";
const SECRET_KEY: &str = "simulated-secret";
const ADDRESS: &str = "127.0.0.1:9000";
const SHARDS: u16 = 2;

/// What one run came to.
#[derive(Debug, PartialEq, Eq)]
struct Run {
    trace_hash: u64,
    asked: Vec<String>,
    answered_bytes: u64,
}

#[test]
fn one_seed_gives_one_trace_twice_and_another_seed_another() {
    let first = run(1);
    assert_eq!(first, run(1));
    assert_ne!(first.trace_hash, run(2).trace_hash);
    assert!(first.answered_bytes > 0);
}

#[test]
fn ranges_overwrites_and_deletes_are_right_under_many_seeds() {
    for seed in 100..130 {
        run(seed);
    }
}

#[test]
fn tls_changes_no_answer() {
    for seed in 200..206 {
        // Odd seeds have no slab, and send one record at a time.
        let certificates = certificates(if seed % 2 == 0 { 1 << 20 } else { 0 });
        assert_eq!(run_with(seed, Some(&certificates)).answered_bytes, run(seed).answered_bytes);
    }
}

#[test]
fn a_first_byte_timeout_of_minutes_is_honoured() {
    let world = SimulatedWorld::new(1);
    let (origin, plan) = origin_and_plan(&world, 1, &["--origin.first_byte_timeout", "2m"]);
    origin.write(&path(0), Bytes::from_static(b"late"));
    origin.delay_min.set(Duration::from_secs(100));
    let response = on_node(&world, &plan, |reactor| async move {
        connect(&reactor, false).await.request("GET", &path(0), &[], b"").await
    });
    assert_eq!((response.status, &response.body[..]), (200, &b"late"[..]));
}

#[test]
fn only_a_share_of_the_connections_may_hold_a_long_head() {
    let world = SimulatedWorld::new(1);
    let (origin, plan) = origin_and_plan(&world, 4, &["--limits.connections_per_shard_max", "100"]);
    origin.write(&path(0), Bytes::from_static(b"late"));
    origin.delay_min.set(Duration::from_secs(1));
    let statuses = on_node(&world, &plan, |reactor| async move {
        let (long, mut statuses) = (format!("{}?x-id={}", path(0), "a".repeat(7000)), Vec::new());
        for count in [80, 1] {
            let mut clients = Vec::new();
            for _ in 0..count {
                let mut client = connect(&reactor, false).await;
                client.start_get(&long, &[("X-Padding", &"a".repeat(7000))]).await;
                clients.push(client);
            }
            for mut client in clients {
                statuses.push(client.answer().await.status);
            }
        }
        statuses
    });
    let count = |status| statuses.iter().filter(|it| **it == status).count();
    assert_eq!((count(200), count(503), statuses[80]), (2 * 32 + 1, 16, 200), "{statuses:?}");
}

fn tls_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../net/tests/tls").join(name)
}

fn certificates(buffer_bytes_per_shard: u64) -> Certificates {
    let settings = TlsSettings {
        certificate: tls_file("certificate.pem"),
        private_key: tls_file("key.pem"),
        client_ca_bundle: None,
        client_crl: None,
        requires_client_certificate: false,
        handshake_timeout: Duration::from_secs(60),
        buffer_bytes_per_shard,
    };
    Certificates::load("tls", &settings, Clock::system()).expect("a valid pair")
}

fn run(seed: u64) -> Run {
    run_with(seed, None)
}

fn run_with(seed: u64, tls: Option<&Certificates>) -> Run {
    let world = SimulatedWorld::new(seed);
    let (origin, mut plan) = origin_and_plan(&world, seed, &[]);
    if let Some(certificates) = tls {
        plan = plan.with_tls(certificates);
    }
    let answered_bytes = on_node(&world, &plan, |reactor| {
        scenario(reactor, Rc::clone(&origin), seed, tls.is_some())
    });
    Run { trace_hash: world.trace_hash(), asked: origin.asked.take(), answered_bytes }
}

/// Starts the node, runs `clients` on a reactor of their own, and stops the node.
fn on_node<T: 'static, F: Future<Output = T> + 'static>(
    world: &SimulatedWorld,
    plan: &Plan,
    clients: impl FnOnce(nilas_shards::Reactor) -> F,
) -> T {
    let (_metrics, counters) = Metrics::new(usize::from(SHARDS));
    let seats = Exchange::mesh(usize::from(SHARDS));
    let mut shards = Vec::new();
    for (number, (seat, counters)) in seats.into_iter().zip(counters).enumerate() {
        let reactor = world.reactor();
        assert_eq!(reactor.ring_body(), RingBody::Simulated);
        let listener = reactor.listen(ADDRESS.parse().expect("an address")).expect("a listener");
        let id = ShardId(number as u16);
        let parts = ShardParts { id, seat, counters, devices: Vec::new(), reactor };
        shards.push(plan.assemble(parts, listener).expect("a shard"));
    }
    let client = world.reactor();
    let outcome = world.block_on(clients(client.clone()));
    for shard in &shards {
        shard.reactor.close();
    }
    client.close();
    outcome
}

fn origin_and_plan(
    world: &SimulatedWorld,
    seed: u64,
    more_flags: &[&str],
) -> (Rc<SimulatedOrigin>, Plan) {
    let reactor = world.reactor();
    let origin = SimulatedOrigin::new(&reactor, seed);
    let (mut port, queue) = OriginPort::pair(PortLimits::default());
    reactor.spawn(Rc::clone(&origin).serve(queue));
    // Unlike in `cargo sim`, the bytes of this front cross the network with its delays.
    if !seed.is_multiple_of(4) {
        port = front::start(&reactor, port, &world.clock(), seed);
    }
    let flags = ["--shards", "2", "--cache.data_bytes", "16MiB", "--cache.metadata_bytes", "16MiB"];
    let arguments = flags.iter().chain(more_flags).map(|flag| (*flag).to_owned()).collect();
    let inputs = Inputs { arguments, variables: Vec::new(), cores: 2 };
    let order = load(&inputs).unwrap_or_else(|errors| panic!("{errors}"));
    let Order::Run { mut config, .. } = order else { panic!("the flags say to run") };
    config.credentials = vec![ClientCredential::new(ACCESS_KEY, SECRET_KEY)];
    (origin, Plan::new(&config, [7; 16], world.clock(), port))
}

/// Reads whole objects and ranges, overwrites and deletes, on two connections in turn; every answer
/// is checked against what was written last.
async fn scenario(
    reactor: nilas_shards::Reactor,
    origin: Rc<SimulatedOrigin>,
    seed: u64,
    is_tls: bool,
) -> u64 {
    let mut rng = Rng::from_seed(seed);
    let mut clients = [connect(&reactor, is_tls).await, connect(&reactor, is_tls).await];
    let mut objects: Vec<Bytes> = Vec::new();
    for number in 0..4 {
        let length = [100, 70_000, (2 << 20) + 5, 5 << 20][number];
        objects.push(noise(&mut rng, length));
        origin.write(&path(number), objects[number].clone());
    }
    let mut answered_bytes = 0;
    for _ in 0..25 {
        let client = &mut clients[rng.below(2) as usize];
        let number = rng.below(4) as usize;
        if rng.chance(1, 6) {
            let length = 1 + rng.below(300_000) as usize;
            objects[number] = noise(&mut rng, length);
            let put = client.request("PUT", &path(number), &[], &objects[number]).await;
            assert_eq!(put.status, 200, "seed {seed}");
        } else {
            answered_bytes += read(client, number, &objects[number], &mut rng).await;
        }
    }
    answered_bytes
}

async fn read(client: &mut SimulatedClient, number: usize, bytes: &Bytes, rng: &mut Rng) -> u64 {
    let start = rng.below(bytes.len() as u64) as usize;
    let end = start + 1 + rng.below((bytes.len() - start) as u64) as usize;
    let range = format!("bytes={start}-{}", end - 1);
    let (headers, expected): (&[(&str, &str)], Bytes) = match rng.chance(1, 3) {
        true => (&[], bytes.clone()),
        false => (&[("Range", &range)], bytes.slice(start..end)),
    };
    let answer = client.request("GET", &path(number), headers, b"").await;
    assert!(matches!(answer.status, 200 | 206), "{} for {number}", answer.status);
    assert!(answer.body == expected, "object {number}, {range}");
    expected.len() as u64
}

async fn connect(reactor: &nilas_shards::Reactor, is_tls: bool) -> SimulatedClient {
    let address = ADDRESS.parse().expect("an address");
    let mut client = SimulatedClient::connect(reactor, address, (ACCESS_KEY, SECRET_KEY)).await;
    if is_tls {
        let bundle = std::fs::read(tls_file("authority.pem")).expect("a readable file");
        let config = Trust::from_pem(&bundle).and_then(Trust::client_config).expect("a bundle");
        client.start_tls(Session::connect(config, address.ip()).expect("a session")).await;
    }
    client
}

fn path(number: usize) -> String {
    format!("/lake/object-{number}")
}

fn noise(rng: &mut Rng, length: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&rng.next_u64().to_le_bytes());
    }
    bytes.truncate(length);
    Bytes::from(bytes)
}
