//! The node beside other ways to serve the same warm objects, in one interleaved run on one core.
//! The caches stand before the same origin, whose byte count proves that they were warm.

mod mount;
mod runtime;

use std::path::PathBuf;

use clap::ValueEnum;

use crate::cold_read::sent_bytes;
use crate::error::Result;
use crate::link::Link;
use crate::load::Pace;
use crate::run::Run;
use crate::server::{self, NodeOrigin, NodePlan, Runtime};
use crate::testbed::{NodeOptions, Rounds, Testbed, not_warm, progress, shuffled};

use mount::Mount;
pub use runtime::serve_runtime;

/// GETs of whole objects, which every peer can serve.
const CASES: [&str; 4] = ["get-4k-c16", "get-64k-c16", "get-1m-c16", "get-64k-5000rps"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
enum Peer {
    Direct,
    Nginx,
    NginxSlice,
    Varnish,
    S3fs,
    Hyper,
    Glommio,
}

/// Options of `peers`.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
#[command(mut_arg("duration_ms", |it| it.default_value("600")))]
pub struct PeersOptions {
    /// The peers; by default all, hyper and glommio where their features are built in.
    #[arg(long, value_delimiter = ',')]
    peers: Vec<Peer>,
    /// The cases to measure.
    #[arg(long, value_delimiter = ',', default_values = CASES, value_parser = CASES)]
    cases: Vec<String>,
    /// A folder in memory for the slice cache's files.
    #[arg(long, default_value = "/dev/shm")]
    #[serde(skip)]
    memory_folder: PathBuf,
    #[command(flatten)]
    rounds: Rounds,
    #[command(flatten)]
    node: NodeOptions,
}

impl PeersOptions {
    fn includes(&self, peer: Peer) -> bool {
        let is_built = |runtime: Runtime| {
            let is_built = runtime.is_built();
            if !is_built {
                progress(&format!("{0} is left out: build with --features {0}", runtime.name()));
            }
            is_built
        };
        match peer {
            _ if !self.peers.is_empty() => self.peers.contains(&peer),
            Peer::Hyper => is_built(Runtime::Hyper),
            Peer::Glommio => is_built(Runtime::Glommio),
            _ => true,
        }
    }
}

/// Runs the suite.
pub(crate) fn measure(options: &PeersOptions) -> Result<Run> {
    let testbed = Testbed::new(&options.cases, options.rounds)?;
    let plan = options.node.plan(testbed.root(), 1)?;
    let mut run = Run::begin("peers", options);
    let (root, cores) = (testbed.root(), &plan.cores.clone());
    let origin = server::start_origin(root, Link::NONE, cores)?;
    let node = server::start_node(&NodePlan { origin: NodeOrigin::S3(origin.address), ..plan })?;
    let (mut servers, mut mount) = (vec![testbed.preloaded(node)?], None);
    for peer in Peer::value_variants().iter().filter(|peer| options.includes(**peer)) {
        servers.push(testbed.preloaded(match peer {
            // A second process, so that its bytes are not taken for a cache's misses.
            Peer::Direct => server::start_origin(root, Link::NONE, cores)?,
            Peer::Nginx => server::start_nginx(root, cores)?,
            Peer::NginxSlice => {
                server::start_warm_slice_cache(origin.address, &options.memory_folder, cores)?
            }
            Peer::Varnish => server::start_varnish(origin.address, cores)?,
            Peer::Hyper => server::start_runtime(Runtime::Hyper, root, cores[0])?,
            Peer::Glommio => server::start_runtime(Runtime::Glommio, root, cores[0])?,
            Peer::S3fs => {
                mount = Some(Mount::start(origin.address, cores, &testbed.cases)?);
                continue;
            }
        })?);
    }
    let preloaded_bytes = sent_bytes(origin.address)?;
    let check_warm = |name| {
        if sent_bytes(origin.address)? == preloaded_bytes { Ok(()) } else { Err(not_warm(name)) }
    };
    for case in testbed.each_round().flat_map(|_| &testbed.cases) {
        for server in shuffled(&servers) {
            testbed.warm_round(&mut run, case, server)?;
            check_warm(server.name)?;
        }
        if let Some(mount) = mount.as_ref().filter(|_| case.pace == Pace::Saturate) {
            run.add(case.name, ("s3fs", &mount.version), mount.round(case, &testbed.phases)?);
            check_warm("s3fs")?;
        }
    }
    Ok(run)
}
