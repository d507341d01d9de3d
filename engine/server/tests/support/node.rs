//! A node in this process, on a directory of its own, with one key; stopped when dropped.

use std::net::SocketAddr;
use std::path::Path;

use nilas_config::{Inputs, Order, load};
use nilas_engine::node::Node;
use nilas_origin::OriginSnapshot;
use nilas_shards::RingBody;
use tempfile::TempDir;

use super::client::TestClient;

/// The access key of every test node.
pub(crate) const ACCESS_KEY: &str = "AKNILASTEST";
/// Its secret.
pub(crate) const SECRET_KEY: &str = "test-secret-of-the-tests";
/// A bucket that is there.
pub(crate) const BUCKET: &str = "lake";

/// The target of a key in it.
pub(crate) fn target(key: &str) -> String {
    format!("/{BUCKET}/{key}")
}

/// A generated ID, which makes the name of a table's file a write-once one.
pub(crate) const UUID: &str = "6f1c2e0a-3b4d-4c5e-8f90-a1b2c3d4e5f6";
/// A key that is immutable by its name alone, because a manifest list also shows its table's root.
pub(crate) const MANIFEST_LIST: &str =
    "t/metadata/snap-1-1-6f1c2e0a-3b4d-4c5e-8f90-a1b2c3d4e5f6.avro";

/// Tests count what the origin is asked: neither its pace nor that of a busy machine may add to it.
const STEADY_FLAGS: [(&str, &str); 2] = [("--origin.hedge", "false"), ("--shards", "2")];
/// Most tests want any key to stay warm, and no request but their own.
const QUIET_FLAGS: [(&str, &str); 2] =
    [("--cache.prefetch", "false"), ("--cache.mutable_ttl", "1h")];

/// Another key like [`MANIFEST_LIST`].
pub(crate) fn manifest_list(snapshot: usize) -> String {
    format!("t/metadata/snap-{snapshot}-0-{UUID}.avro")
}

/// A running node.
pub(crate) struct TestNode {
    node: Option<Node>,
    directory: TempDir,
    /// What it has for an origin, where that is no directory.
    behind: Option<Box<TestNode>>,
}

impl TestNode {
    /// Starts one with two shards on this body, with these further flags.
    pub(crate) fn start(ring: RingBody, flags: &[&str]) -> TestNode {
        TestNode::start_with_defaults(ring, &with_unset(flags, &QUIET_FLAGS))
    }

    /// The same with the product's own defaults for freshness and prefetching.
    pub(crate) fn start_with_defaults(ring: RingBody, flags: &[&str]) -> TestNode {
        let directory = tempfile::tempdir().expect("a directory for the test");
        std::fs::create_dir(directory.path().join(BUCKET)).expect("a bucket");
        let node = start_on(directory.path(), ring, flags);
        assert_eq!(node.ring(), ring, "no silent fallback");
        TestNode { node: Some(node), directory, behind: None }
    }

    /// Starts one before an origin that is asked as any S3 is, unsigned, with these further flags.
    pub(crate) fn start_before(origin: SocketAddr, ring: RingBody, flags: &[&str]) -> TestNode {
        let endpoint = format!("http://{origin}");
        let before = ["--origin.kind", "s3", "--origin.endpoint", &endpoint];
        let unsigned = ["--origin.credentials", "anonymous"];
        TestNode::start(ring, &[&before[..], &unsigned, flags].concat())
    }

    /// The same, asked with this key and its secret.
    pub(crate) fn start_before_as(
        origin: SocketAddr,
        (access_key, secret_key): (&str, &str),
        ring: RingBody,
        flags: &[&str],
    ) -> TestNode {
        let endpoint = format!("http://{origin}");
        let before = ["--origin.kind", "s3", "--origin.endpoint", &endpoint];
        let key = ["--origin.access_key", access_key, "--origin.secret_key", secret_key];
        let signed = [&["--origin.credentials", "config"], &key[..]].concat();
        TestNode::start(ring, &[&before[..], &signed, flags].concat())
    }

    /// Starts one whose origin is another node, asked as any S3 is, and a directory behind that.
    pub(crate) fn start_on_s3(ring: RingBody, flags: &[&str]) -> TestNode {
        let behind = TestNode::start(ring, &["--cache.mutable_ttl", "0s"]);
        let key = (ACCESS_KEY, SECRET_KEY);
        let mut node = TestNode::start_before_as(behind.endpoint(), key, ring, flags);
        node.behind = Some(Box::new(behind));
        node
    }

    /// A new connection to it.
    pub(crate) fn client(&self) -> TestClient {
        TestClient::connect(self.endpoint())
    }

    /// Where it listens.
    pub(crate) fn endpoint(&self) -> SocketAddr {
        self.node().endpoint()
    }

    /// The node that it has for an origin.
    pub(crate) fn behind(&self) -> &TestNode {
        self.behind.as_ref().expect("one that was started on an S3")
    }

    /// The origin's directory, whose folders are the buckets.
    pub(crate) fn directory(&self) -> &Path {
        match &self.behind {
            Some(behind) => behind.directory(),
            None => self.directory.path(),
        }
    }

    /// The bucket's directory: what is changed there is changed behind the node's back.
    pub(crate) fn bucket_directory(&self) -> std::path::PathBuf {
        self.directory().join(BUCKET)
    }

    /// Requests that the origin has answered so far, of all kinds.
    pub(crate) fn origin_requests(&self) -> u64 {
        self.origin_counts().requests()
    }

    /// What has been asked of the origin so far.
    pub(crate) fn origin_counts(&self) -> OriginSnapshot {
        self.node().origin().counters().expect("the node's origin is observed").snapshot()
    }

    /// Connections that are open, as the node counts them.
    pub(crate) fn open_connections(&self) -> u64 {
        let shards = self.node().metrics().shards();
        let closed: u64 = shards.iter().map(|cells| cells.connections_closed.get()).sum();
        let opened: u64 = shards.iter().map(|cells| cells.connections_opened.get()).sum();
        opened - closed
    }

    /// Writes an object behind the node's back.
    pub(crate) fn place(&self, key: &str, bytes: &[u8]) {
        let path = self.bucket_directory().join(key);
        std::fs::create_dir_all(path.parent().expect("below the bucket")).expect("folders");
        let beside = self.directory().join("placed");
        std::fs::write(&beside, bytes).expect("a file");
        std::fs::rename(beside, path).expect("an object");
    }

    /// The node itself.
    pub(crate) fn node(&self) -> &Node {
        self.node.as_ref().expect("running until dropped")
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            node.stop();
        }
    }
}

/// `flags`, and those of `further` that they do not set.
fn with_unset<'a>(flags: &[&'a str], further: &[(&'a str, &'a str)]) -> Vec<&'a str> {
    let unset = further.iter().filter(|(flag, _)| !flags.contains(flag));
    unset.flat_map(|(flag, value)| [*flag, *value]).chain(flags.iter().copied()).collect()
}

fn start_on(directory: &Path, ring: RingBody, flags: &[&str]) -> Node {
    let path = directory.to_str().expect("a temporary path is text");
    let mut arguments: Vec<String> = [
        "--listen",
        "127.0.0.1:0",
        "--server.admin",
        "127.0.0.1:0",
        "--server.drain_timeout",
        "100ms",
        "--cache.data_bytes",
        "64MiB",
        "--cache.metadata_bytes",
        "32MiB",
    ]
    .map(str::to_owned)
    .to_vec();
    if !flags.contains(&"--origin.kind") && !flags.contains(&"--origin.path") {
        arguments.extend(["--origin.path".to_owned(), path.to_owned()]);
    }
    arguments.extend(with_unset(flags, &STEADY_FLAGS).into_iter().map(str::to_owned));
    let inputs = Inputs { arguments, variables: Vec::new(), cores: 2 };
    let order = load(&inputs).unwrap_or_else(|errors| panic!("{errors}"));
    let Order::Run { mut config, .. } = order else { panic!("the flags say to run") };
    if !flags.contains(&"--credentials.access_key") {
        config.credentials.insert(0, nilas_config::ClientCredential::new(ACCESS_KEY, SECRET_KEY));
    }
    Node::start(&config, ring, &Default::default()).unwrap_or_else(|error| panic!("{error}"))
}
