//! Cluster members in this process: joining through a seed, commit hints between members, leaving, and
//! malformed input from a node that has the secret.
//! Reads and writes through a cluster are tested in the simulator and end to end.

#[path = "support/time.rs"]
mod time;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::Json;
use axum::routing::get;
use bytes::BytesMut;
use nilas_cache::cluster::Cluster;
use nilas_cache::metrics::PeerRefusal;
use nilas_config::{Inputs, Order, load};
use nilas_engine::node::{Node, StartError};
use nilas_iceberg::catalog::TableName;
use nilas_net::peer::{Handshake, Message, PREAMBLE, data_header};
use nilas_net::tls::{PeerKeys, RECORD_BYTES_MAX, Session};
use nilas_shards::RingBody;
use nilas_tables::catalog::CatalogCount;
use serde_json::json;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use time::eventually;

const TABLE_PATH: &str = "/v1/namespaces/db/tables/t";
const FLAGS: [&str; 7] = [
    "--listen=127.0.0.1:0",
    "--cluster.listen=127.0.0.1:0",
    "--cluster.peer_timeout=10s",
    "--shards=2",
    "--server.pin=false",
    "--cache.data_bytes=16MiB",
    "--cache.metadata_bytes=16MiB",
];

/// An origin directory with a secret file in it.
fn directory() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(directory.path().join("secret"), "s".repeat(32)).expect("it is writable");
    directory
}

fn start(directory: &TempDir, flags: &[String]) -> Result<Node, StartError> {
    let path = directory.path().display();
    let paths = [format!("--origin.path={path}"), format!("--cluster.secret_file={path}/secret")];
    let arguments = [&FLAGS.map(str::to_owned)[..], &paths, flags].concat();
    match load(&Inputs { arguments, variables: Vec::new(), cores: 2 }) {
        Ok(Order::Run { config, .. }) => Node::start(&config, RingBody::Epoll, &Default::default()),
        other => panic!("not a configuration: {other:?}"),
    }
}

/// Two members; the second finds the first by a DNS name.
fn pair(directory: &TempDir, flags: &[String]) -> [Node; 2] {
    let first = start(directory, flags).expect("it starts");
    let seed = format!("--cluster.seeds=localhost:{}", peer_endpoint(&first).port());
    let nodes = [first, start(directory, &[flags, &[seed]].concat()).expect("it starts")];
    for node in &nodes {
        eventually("the cluster forms", || owners(node) == 2 && cluster(node).is_caught_up());
    }
    nodes
}

fn cluster(node: &Node) -> &Cluster {
    node.cluster().expect("it has [cluster]")
}

fn peer_endpoint(node: &Node) -> SocketAddr {
    node.peer_endpoint().expect("it has [cluster]")
}

fn owners(node: &Node) -> usize {
    cluster(node).locate("lake", "key").len()
}

/// A catalog whose one table counts its commits. Returns the flags that watch and proxy it.
fn start_catalog(runtime: &Runtime) -> Vec<String> {
    let commits = Arc::new(AtomicU64::new(0));
    let respond = |added: u64| {
        let commits = Arc::clone(&commits);
        move || async move {
            Json(json!({"commits": commits.fetch_add(added, Ordering::SeqCst) + added}))
        }
    };
    let routes = axum::Router::new().route(TABLE_PATH, get(respond(0)).post(respond(1)));
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
    let url = format!("url=http://{}", listener.local_addr().expect("it is bound"));
    runtime.spawn(axum::serve(listener, routes).into_future());
    let keys = ["name=lake", &url, "proxy_listen=127.0.0.1:0", "proxy_ttl=1h", "poll_interval=1h"];
    keys.map(|key| format!("--catalog.{key}")).into()
}

fn through_proxy(node: &Node, method: &str) -> String {
    let mut stream = TcpStream::connect(node.proxies()[0].address).expect("the proxy listens");
    let request = format!("{method} {TABLE_PATH} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("the proxy reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the proxy responds");
    response
}

#[test]
fn a_member_that_stops_gives_up_its_keys() {
    let directory = directory();
    let [first, second] = pair(&directory, &[]);
    let name = cluster(&second).settings.name.clone();
    assert!(name.ends_with(&format!(":{}", peer_endpoint(&second).port())), "{name}");
    let stopped = cluster(&second).clone();
    second.stop();
    assert!(stopped.has_left(), "it ended before the other member knew");
    eventually("one owner remains", || owners(&first) == 1);
}

#[test]
fn a_peer_port_is_not_shared_with_a_second_node() {
    let directory = directory();
    let first = start(&directory, &[]).expect("it starts");
    let same_port = format!("--cluster.listen={}", peer_endpoint(&first));
    let error = start(&directory, &[same_port]).err().expect("the port is taken").to_string();
    assert!(error.contains("(cluster.listen) is in use"), "{error}");
}

#[test]
fn a_commit_through_one_proxy_invalidates_the_response_that_another_has_cached() {
    let (directory, runtime) = (directory(), Runtime::new().expect("a runtime"));
    let [first, second] = pair(&directory, &start_catalog(&runtime));
    assert!(through_proxy(&second, "GET").ends_with(r#"{"commits":0}"#));
    assert!(through_proxy(&first, "POST").ends_with(r#"{"commits":1}"#));
    eventually("the commit shows", || through_proxy(&second, "GET").ends_with(r#"{"commits":1}"#));
}

#[test]
fn a_hint_reaches_each_member_once() {
    let (directory, runtime) = (directory(), Runtime::new().expect("a runtime"));
    let nodes = pair(&directory, &start_catalog(&runtime));
    let hints = |node: &Node| {
        let snapshot = &node.catalogs().snapshots()[0];
        snapshot.count(CatalogCount::HintsTaken) + snapshot.count(CatalogCount::HintsRepeated)
    };
    // An echo would travel ahead of the next hint in the opposite direction.
    for (sent, node) in (1..=6).zip(nodes.iter().cycle()) {
        let table = TableName::from_dotted(&format!("db.t{sent}")).expect("a full name");
        node.catalogs().hint("lake", table).expect("the catalog is configured");
        eventually("the hint arrives", || nodes.iter().all(|node| hints(node) >= sent));
        assert_eq!(nodes.each_ref().map(hints), [sent; 2]);
    }
}

/// Completes the peers' TLS handshake, sends `plaintext`, and returns once the node has closed the connection.
fn send_as_peer(node: &Node, plaintext: &[u8]) {
    let address = peer_endpoint(node);
    let stream = TcpStream::connect(address).expect("the node listens");
    send_in_session(peer_keys().connect(address.ip()), stream, plaintext);
}

fn peer_keys() -> PeerKeys {
    PeerKeys::new("s".repeat(32).as_bytes(), None)
}

fn send_in_session(mut session: Session, mut stream: TcpStream, mut plaintext: &[u8]) {
    let mut received = [0; 4096];
    loop {
        let mut records = BytesMut::with_capacity(2 * RECORD_BYTES_MAX);
        session.take_output(&mut records);
        if !session.is_handshaking() {
            session.encrypt(&mut plaintext, &mut records).expect("it fits");
        }
        stream.write_all(&records).expect("the node reads");
        let Ok(count @ 1..) = stream.read(&mut received) else { return };
        session.decrypt(&received[..count], &mut Vec::new()).expect("the secret is the node's");
    }
}

#[test]
fn a_node_whose_seed_asks_for_no_profile_stays_out_and_names_it_as_too_old() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let seed = format!("--cluster.seeds={}", listener.local_addr().expect("it is bound"));
    let welcome = Handshake::Welcome { name: "old".to_owned(), incarnation: 1, rank_to_beat: None };
    let frame = Message::Handshake(welcome).to_frame(0).expect("it is short");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let bytes = [&PREAMBLE, &frame[..]].concat();
            std::thread::spawn(move || send_in_session(peer_keys().accept(), stream, &bytes));
        }
    });
    let directory = directory();
    let node = start(&directory, &[seed]).expect("it starts");
    eventually("the old node is named", || {
        let reason = cluster(&node).unready_reason();
        reason.is_some_and(|it| it.contains("older than 0.3.0 runs on old; upgrade every node"))
    });
    assert_eq!(cluster(&node).live_members().len(), 1);
}

#[test]
fn malformed_frames_and_other_versions_are_refused_and_counted() {
    let directory = directory();
    let [first, second] = pair(&directory, &[]);
    let refusals = |reason: PeerRefusal| {
        first.metrics().total(|shard| shard.peer.refusals[reason.index()].get())
    };
    let framed = |frame: &[u8]| [&PREAMBLE, frame].concat();
    let malformed = [
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        framed(&[0xff; 9]),
        framed(&[1, 0, 0, 0, 0, 0, 0, 0, 0, 0xff]),
        framed(&Message::KeepAlive.to_frame(0).expect("it is short")),
        framed(&[&data_header(1, 1)[..], b"x"].concat()),
    ];
    for (count, bytes) in (1..).zip(malformed) {
        send_as_peer(&first, &bytes);
        eventually("the refusal is counted", || refusals(PeerRefusal::Malformed) == count);
    }
    send_as_peer(&first, b"NILASP\xff\xff");
    eventually("the version is counted", || refusals(PeerRefusal::Version) == 1);
    eventually("the cluster is intact", || owners(&second) == 2 && cluster(&first).is_caught_up());
}
