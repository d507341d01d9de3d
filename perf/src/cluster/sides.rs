//! The two sides of a comparison: a single node, and a cluster of three whose first member takes
//! the load. Both of those run on the first core; the other members run on the following ones.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use super::{CLUSTER, SINGLE, Suite};
use crate::error::{Doing, Error, Result};
use crate::processor::usable_cores;
use crate::server::{
    NodeOrigin, NodePlan, START_MAX, Server, Waiting, admin_page, free_address, server_folder,
    start_node, start_tls_node,
};
use crate::testbed::shuffled;

/// The members other than the one that takes the load.
pub(super) const PEERS: usize = 2;
/// Members listen on loopback only, and serve generated data.
const SECRET: &str = "the cluster secret of a measurement, not a real one";
/// Longer than the default, so that a stall of the machine shows as latency and not as a lost peer.
const PEER_TIMEOUT: &str = "5s";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How the nodes of a comparison are set up.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Setup {
    /// Whether clients use TLS. Peers always do.
    pub(super) is_tls: bool,
    /// If set, the member that takes the load owns no key, and has only this much memory for data. It evicts in FIFO
    /// order, so a scan of a larger data set never hits.
    pub(super) gateway_data_bytes: Option<&'static str>,
}

/// Running nodes. Dropping it stops them.
pub(super) struct Sides {
    pub(super) single: Server,
    /// The member that takes the load.
    pub(super) member: Server,
    pub(super) peers: Vec<Server>,
    _secret_folder: TempDir,
}

/// The part of `/admin/cluster` that tells whether the cluster has formed.
#[derive(Debug, serde::Deserialize)]
struct Status {
    placement: String,
    is_caught_up: bool,
    members: Vec<MemberStatus>,
}

#[derive(Debug, serde::Deserialize)]
struct MemberStatus {
    state: String,
    is_connected: bool,
}

impl Suite {
    /// Starts both sides before one origin, and waits until the cluster has formed.
    pub(super) fn start(&self, origin: &Server, setup: Setup) -> Result<Sides> {
        let folder = server_folder()?;
        let secret_file = write_secret(folder.path())?;
        let plan = NodePlan {
            origin: NodeOrigin::S3(origin.address),
            data_bytes: "512MiB".to_owned(),
            ..self.options.node.plan(folder.path(), 1)?
        };
        let start = |plan: &NodePlan, name| match setup.is_tls {
            true => start_tls_node(plan, name),
            false => Ok(start_node(plan)?.named(name)),
        };
        let single = start(&plan, SINGLE)?;
        let seed = free_address()?;
        let section = |name: &str, listen: &str, seeds: &str| {
            cluster_section(name, listen, seeds, &secret_file)
        };
        let mut first =
            NodePlan { config: section("first", &seed.to_string(), ""), ..plan.clone() };
        if let Some(data_bytes) = setup.gateway_data_bytes {
            first.data_bytes = data_bytes.to_owned();
            first.flags = vec!["--cluster.weight=0".into(), "--cache.eviction=fifo".into()];
        }
        let member = start(&first, CLUSTER)?;
        let cores = usable_cores()?;
        let peers = peer_cores(&cores).enumerate().map(|(number, core)| {
            let config = section(&format!("peer-{number}"), "127.0.0.1:0", &format!("\"{seed}\""));
            Ok(start_node(&NodePlan { config, cores: vec![core], ..plan.clone() })?.named("peer"))
        });
        let peers = peers.collect::<Result<_>>()?;
        let sides = Sides { single, member, peers, _secret_folder: folder };
        let members = sides.peers.iter().chain([&sides.member]);
        wait_until_formed(&members.filter_map(Server::admin).collect::<Vec<_>>())?;
        Ok(sides)
    }
}

impl Sides {
    /// The two nodes that take the load, in a random order.
    pub(super) fn in_turn(&self) -> Vec<&Server> {
        shuffled([&self.single, &self.member])
    }
}

/// Writes the cluster's secret file into `folder`.
pub(crate) fn write_secret(folder: &Path) -> Result<PathBuf> {
    let secret_file = folder.join("secret");
    std::fs::write(&secret_file, SECRET).doing("writing the cluster secret")?;
    Ok(secret_file)
}

/// A member's `[cluster]` section. `seeds` holds the items of a TOML array.
pub(crate) fn cluster_section(name: &str, listen: &str, seeds: &str, secret_file: &Path) -> String {
    format!(
        "\n[cluster]\nname = \"{name}\"\nlisten = \"{listen}\"\nseeds = [{seeds}]\n\
         secret_file = \"{}\"\npeer_timeout = \"{PEER_TIMEOUT}\"\n",
        secret_file.display()
    )
}

/// Waits until the members with these admin ports all see each other and agree on placement.
pub(crate) fn wait_until_formed(admins: &[SocketAddr]) -> Result<()> {
    let waiting = Waiting::for_at_most(START_MAX);
    loop {
        let all = admins.iter().copied().map(status).collect::<Result<Vec<_>>>()?;
        let is_in_step = |status: &Status| {
            let members = status.members.iter();
            let active = members.filter(|it| it.state == "active" && it.is_connected).count();
            active == all.len() && status.is_caught_up && status.placement == all[0].placement
        };
        if all.iter().all(is_in_step) {
            return Ok(());
        }
        if !waiting.pause() {
            let cause = format!("did not form within {START_MAX:?}: {all:?}");
            return Err(Error::Server { server: CLUSTER.to_owned(), cause });
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
}

fn status(admin: SocketAddr) -> Result<Status> {
    let unreadable = |error| Error::Answer(format!("/admin/cluster is not a status: {error}"));
    serde_json::from_str(&admin_page(admin, "/admin/cluster", None)?).map_err(unreadable)
}

/// A core for each peer: those between the first and the load's, or else the load's.
fn peer_cores(usable: &[usize]) -> impl Iterator<Item = usize> {
    let cores = match usable {
        [_, between @ .., _] if !between.is_empty() => between,
        _ => &usable[usable.len() - 1..],
    };
    cores.iter().copied().cycle().take(PEERS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_share_the_loads_core_only_if_there_is_no_other() {
        let cores = |usable: &[usize]| peer_cores(usable).collect::<Vec<_>>();
        assert_eq!(cores(&[4]), [4, 4]);
        assert_eq!(cores(&[0, 1]), [1, 1]);
        assert_eq!(cores(&[0, 1, 2]), [1, 1]);
        assert_eq!(cores(&[0, 1, 2, 3, 4]), [1, 2]);
    }
}
