//! The named logs in the status. Their states follow from the layout and the members' reports, so no owner is asked.

use nilas_durable::{Node, View};
use nilas_ec::layout::LogEntry;
use nilas_ec::placement::{Directory, Presence};
use nilas_ec::{Durability, StreamId};
use serde::{Deserialize, Serialize};

/// The log of a WAL stream or a block device.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogStatus {
    /// The number by which `accept-loss` knows it.
    pub number: u64,
    /// Its kind and name.
    pub name: String,
    /// What its records survive.
    pub durability: Durability,
    /// The node that writes it, or did so last.
    pub owner: Option<String>,
    /// `ok`; `degraded` (it lacks a replica, or is about to move); `waiting` (for an owner, or for enough nodes); or
    /// `unavailable` (only missing stores have all its records).
    pub state: String,
}

/// A named log that survives fewer lost nodes than the cluster tolerates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Shortfall {
    /// The log's kind and name.
    pub name: String,
    /// The lost nodes that it survives.
    pub tolerates: u8,
    /// Those that it should survive.
    pub wanted: u8,
    /// What raises it.
    pub fix: String,
}

/// Without a policy, a single member promises nothing beyond its disk.
pub(super) fn shortfalls(node: &Node, view: &View) -> Vec<Shortfall> {
    let has_peers = view.directory.nodes.iter().filter(|it| it.holder().is_some()).count() > 1;
    let is_promised = has_peers || !view.layout.policies.is_empty();
    let wanted = if is_promised { view.layout.tolerance() } else { 0 };
    let short = view.layout.logs.values().filter(|log| log.tolerate < wanted);
    let short = short.filter_map(|log| {
        let name = log.name.as_ref()?;
        let fix = match &*name.kind {
            _ if log.tolerate > 0 || node.follows_cluster(name) => {
                format!("Run at least {} members with stores; it then rises by itself.", wanted + 1)
            }
            "block" => {
                let device = name.name.rsplit('/').next().unwrap_or_default();
                format!("Run `nilas block set {device} --durability quorum`.")
            }
            _ => match database_id(&name.name) {
                Some(id) => format!("Run `nilas db alter {id} --durability quorum`."),
                None => "Set wal.durability to quorum on the members that have the stream, and \
                         restart them, or attach it again with that durability."
                    .to_owned(),
            },
        };
        Some(Shortfall { name: name.to_string(), tolerates: log.tolerate, wanted, fix })
    });
    short.collect()
}

/// The platform's database whose archive is at this location, which ends in `_nilas/databases/ID/NUMBER`.
fn database_id(location: &str) -> Option<&str> {
    let (_, archive) = location.rsplit_once("/_nilas/databases/")?;
    archive.split_once('/').map(|(id, _)| id)
}

pub(super) fn gather(node: &Node, view: &View) -> Vec<LogStatus> {
    let logs = view.layout.logs.iter().filter_map(|(stream, log)| {
        Some(LogStatus {
            number: stream.0,
            name: log.name.as_ref()?.to_string(),
            durability: Durability::from_tolerance(log.tolerate),
            owner: log.active.as_ref().map(|active| active.owner.node.clone()),
            state: state(node, &view.directory, *stream, log).to_owned(),
        })
    });
    logs.collect()
}

/// How many named logs are in each state.
pub(crate) fn count_logs(node: &Node) -> [(&'static str, u64); 4] {
    let view = node.view();
    let mut counts = ["ok", "degraded", "waiting", "unavailable"].map(|name| (name, 0));
    for (stream, log) in view.layout.logs.iter().filter(|(_, log)| log.name.is_some()) {
        let state = state(node, &view.directory, *stream, log);
        let entry = counts.iter_mut().find(|(name, _)| *name == state);
        entry.expect("every state is listed").1 += 1;
    }
    counts
}

fn state(node: &Node, directory: &Directory, stream: StreamId, log: &LogEntry) -> &'static str {
    let Some(active) = &log.active else {
        return if node.is_dormant(stream) { "ok" } else { "waiting" };
    };
    let reachable = active.replicas.iter().filter(|it| directory.is_reachable(it)).count();
    let has_quorum = reachable >= active.quorum && reachable > log.tolerate.into();
    let is_whole = reachable == active.replicas.len()
        && active.quorum > log.tolerate.into()
        && active.replicas.iter().all(|it| directory.presence(it) == Presence::Present)
        && !active.replicas.iter().any(|it| node.has_reported_doubt(it.store, stream));
    match has_quorum && directory.is_reachable(&active.owner) {
        _ if !node.can_recover(stream) => "unavailable",
        false => "waiting",
        true if is_whole && log.claim.is_none() => "ok",
        true => "degraded",
    }
}
