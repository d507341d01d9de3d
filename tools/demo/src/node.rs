//! The demo's node, in this process, and the folder that is its origin. Both end with the demo.

use std::error::Error;

use nilas_base::Clock;
use nilas_config::{Config, Inputs, Order};
use nilas_engine::admin::{self, AdminPort, AdminState, Lifecycle, Phase};
use nilas_engine::node::Node;
use nilas_engine::startup;
use tempfile::TempDir;

use crate::access::Access;

/// What the origin waits before each first byte: an object store's usual latency.
pub(crate) const FIRST_BYTE_LATENCY_MS: u64 = 30;
/// The bucket of the sample table; the local directory's default one.
pub(crate) const BUCKET: &str = "lake";

/// A node before a folder.
pub(crate) struct DemoNode {
    node: Node,
    pub(crate) dashboard_url: String,
    pub(crate) access: Access,
    /// Removed when the node is closed.
    _folder: TempDir,
}

/// What the node has asked of its origin so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct OriginCounts {
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
}

impl DemoNode {
    /// Makes the folder and starts the node, on free ports.
    pub(crate) fn open() -> Result<DemoNode, Box<dyn Error>> {
        let folder = tempfile::Builder::new().prefix("nilas-demo-").tempdir()?;
        std::fs::create_dir(folder.path().join(BUCKET))?;
        let mut config = configuration(&folder)?;
        let kept = Default::default();
        let report = startup::probe(&config, &kept)?;
        let credential = startup::generate_credential()?;
        let (access_key, secret_key) =
            (credential.access_key.clone(), credential.secret_key.expose().to_owned());
        config.credentials.push(credential);
        let node = Node::start(&config, report.ring, &kept)?;
        let dashboard_url = serve_admin(&config, &node)?;
        let url = nilas_config::endpoint_url(node.endpoint(), false);
        let access = Access { url, access_key, secret_key, ..Access::default() };
        Ok(DemoNode { node, dashboard_url, access, _folder: folder })
    }

    /// Stops the node, then removes the folder.
    pub(crate) fn close(self) {
        self.node.stop();
    }

    /// What the node has asked of its origin so far, by its own count.
    pub(crate) fn origin_counts(&self) -> OriginCounts {
        let counters = self.node.origin().counters().expect("a node counts at its origin");
        let snapshot = counters.snapshot();
        OriginCounts { requests: snapshot.requests(), bytes: snapshot.bytes_received() }
    }
}

/// Serves the admin port on a thread of its own until the process ends; gives the dashboard's URL.
pub(crate) fn serve_admin(config: &Config, node: &Node) -> std::io::Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let port = runtime.block_on(AdminPort::bind(config.server.admin))?;
    let url = admin::dashboard_url(port.address()?, false);
    let lifecycle = Lifecycle::default();
    lifecycle.advance(Phase::Ready);
    let state = AdminState::new(config, lifecycle, Clock::system())?;
    state.show(node);
    std::thread::spawn(move || runtime.block_on(port.serve(state)));
    Ok(url)
}

/// The node's configuration, as its command line would give it.
fn configuration(folder: &TempDir) -> Result<Config, Box<dyn Error>> {
    let keys = [
        ("server.listen", "127.0.0.1:0".to_owned()),
        ("server.admin", "127.0.0.1:0".to_owned()),
        ("origin.kind", "local".to_owned()),
        ("origin.path", folder.path().display().to_string()),
        ("origin.first_byte_latency", format!("{FIRST_BYTE_LATENCY_MS}ms")),
        // The table is written through the node, and its first reading is to be a cold one.
        ("cache.write_allocate", "off".to_owned()),
        // A prefetch for the cold reading could otherwise be counted in the warm one.
        ("cache.prefetch", "false".to_owned()),
    ];
    let arguments = keys.into_iter().flat_map(|(key, value)| [format!("--{key}"), value]).collect();
    load_config(arguments)
}

/// A node's configuration from flags alone, whatever the environment says.
pub(crate) fn load_config(arguments: Vec<String>) -> Result<Config, Box<dyn Error>> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    match nilas_config::load(&Inputs { arguments, variables: Vec::new(), cores })? {
        Order::Run { config, .. } => Ok(*config),
        _ => unreachable!("no flag asks for anything else"),
    }
}
