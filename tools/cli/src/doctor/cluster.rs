//! The doctor's checks of a cluster: whether the seeds resolve, and whether the running node reaches its peers and
//! agrees with them. The second is what that node reports on its admin port; no peer is contacted.

use std::net::SocketAddr;
use std::time::Duration;

use nilas_base::counted;
use nilas_config::{ClusterConfig, PeerAddress};
use nilas_engine::startup::diagnosis::Check;
use nilas_shards::{Finding, Severity};
use serde_json::Value;

use crate::admin::{AdminPort, list, number};
use crate::cluster::{is_live_peer, one_way_link_text};

#[cfg(test)]
mod tests;

const NAME: &str = "cluster";
/// The time between two readings. A refused node retries within it, and a change of members spreads.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The reasons for refusing a peer connection, each with its cause and its fix.
const REFUSALS: [(&str, &str, &str); 7] = [
    ("secret", "the secrets differ", "Give all nodes the same secret in cluster.secret_file."),
    ("version", "the protocol versions differ", "Run compatible releases on all nodes."),
    (
        "origin",
        "the origins differ",
        "Give all nodes the same [origin] and [[bucket_group]] settings.",
    ),
    (
        "name",
        "another node responds at a member's address",
        "Unless the address was reassigned, correct that member's cluster.advertise.",
    ),
    ("duplicate", "two nodes have the same name", "Give each node its own cluster.name."),
    ("full", "the cluster has no room for another member", "Drain a member before adding one."),
    (
        "malformed",
        "the other side does not speak the peer protocol",
        "List only peer ports in cluster.seeds, and keep other traffic away from cluster.listen.",
    ),
];

/// All checks. `node` is the admin port of the running node, or why it cannot be asked.
pub(super) async fn check(
    config: &ClusterConfig,
    node: Result<AdminPort, &'static str>,
    timeout: Duration,
) -> Vec<Check> {
    // The node's own count of failed lookups includes names that have resolved since.
    let lookup =
        |seed: &PeerAddress| tokio::spawn(resolve(seed.clone(), config.listen.port(), timeout));
    let lookups: Vec<_> = config.seeds.iter().map(lookup).collect();
    let (mut checks, mut seeds) = (Vec::new(), Vec::new());
    for lookup in lookups {
        match lookup.await.expect("a lookup does not panic") {
            Ok(addresses) => seeds.extend(addresses),
            Err(finding) => checks.push(Check::found("seeds", finding)),
        }
    }
    if checks.is_empty() && !seeds.is_empty() {
        checks.push(Check::new("seeds", None, "all of cluster.seeds resolve"));
    }
    match node {
        Ok(port) => checks.extend(members(port, &seeds).await),
        Err(reason) => checks.push(Check::skipped(NAME, reason)),
    }
    checks
}

async fn resolve(
    seed: PeerAddress,
    default_port: u16,
    timeout: Duration,
) -> Result<Vec<SocketAddr>, Finding> {
    let lookup = tokio::net::lookup_host((seed.host.as_str(), seed.port.unwrap_or(default_port)));
    let cause = match tokio::time::timeout(timeout, lookup).await {
        Ok(Ok(addresses)) => return Ok(addresses.collect()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the lookup timed out".to_owned(),
    };
    Err(warning(
        format!("The seed {seed} does not resolve: {cause}."),
        "The node cannot find members through it.",
        "Correct cluster.seeds, or the name's DNS record.",
    ))
}

/// Checks the running node's view. Only what is still wrong at a second reading is reported.
async fn members(port: AdminPort, seeds: &[SocketAddr]) -> Vec<Check> {
    let mut reading = port.page("/admin/cluster").await;
    let mut before = Value::Null;
    if let Ok(first) = &reading
        && !findings(&before, first, seeds).is_empty()
    {
        tokio::time::sleep(SETTLE_TIME).await;
        before = first.clone();
        reading = port.page("/admin/cluster").await;
    }
    let page = match reading {
        Ok(page) => page,
        Err(failure) => {
            let cure = "Start or restart the node with this configuration, and check again.";
            let finding = warning(format!("{}.", failure.message), "No peer was checked.", cure);
            return vec![Check::found(NAME, finding)];
        }
    };
    let findings = findings(&before, &page, seeds);
    if !findings.is_empty() {
        return findings.into_iter().map(|finding| Check::found(NAME, finding)).collect();
    }
    let summary = match list(&page["members"]).count() {
        1 => "this node is the only member".to_owned(),
        count => format!("all {count} members are connected and agree on the owners of keys"),
    };
    vec![Check::new(NAME, None, summary)]
}

/// What is wrong in `page`. Refusals count only if they have grown since `before`.
fn findings(before: &Value, page: &Value, seeds: &[SocketAddr]) -> Vec<Finding> {
    let mut findings: Vec<Finding> = list(&page["members"]).filter_map(member_finding).collect();
    for (problem, cure) in list(&page["one_way_links"]).map(one_way_link_text) {
        findings.push(warning(problem, "The two cannot become each other's members.", &cure));
    }
    for (reason, cause, cure) in REFUSALS {
        let [then, now] = [before, page].map(|it| number(&it["traffic"]["refusals"][reason]));
        if now > then {
            findings.push(warning(
                format!("Peer connections are being refused because {cause} ({now} so far)."),
                "The node's log has the other side's address.",
                cure,
            ));
        }
    }
    let is_alone = list(&page["members"]).count() == 1;
    let own_address = page["members"][0]["address"].as_str().and_then(|it| it.parse().ok());
    if is_alone && seeds.iter().any(|seed| Some(*seed) != own_address) {
        findings.push(warning(
            "This node has found no other member, although it has seeds.".to_owned(),
            "It shares no cache and does not hear of other nodes' writes.",
            "Check that cluster.seeds names the cluster.listen port of a running node, and that no \
             firewall blocks it.",
        ));
    }
    if page["is_caught_up"] == false {
        findings.push(warning(
            "This node has not caught up with the other members' invalidations.".to_owned(),
            "It may serve objects that were overwritten through them.",
            "Check that every member can connect to this node's cluster.advertise address.",
        ));
    }
    findings
}

/// A member's most serious problem; the others follow from it.
fn member_finding(member: &Value) -> Option<Finding> {
    let reach = "Check that it runs, and that its peer port is reachable from this node.";
    let stale = "It may serve objects that were overwritten through this node.";
    let (problem, consequence, cure) = if member["state"] == "dead" {
        let cure = "Restart it or restore the network. If it is gone for good, it is forgotten \
                    after an hour.";
        ("is dead".to_owned(), "The other members own its keys and fetch them again.", cure)
    } else if !is_live_peer(member) {
        return None;
    } else if member["state"] == "suspect" {
        ("has missed a probe".to_owned(), "It is declared dead unless it responds soon.", reach)
    } else if member["is_connected"] == false {
        ("is not connected".to_owned(), stale, reach)
    } else if member["is_lagging"] == true {
        let events = counted(number(&member["lag_events"]), "invalidation");
        let cure = "Check its load and the network, or raise cluster.peer_timeout.";
        (format!("has not acknowledged {events} for {} ms", member["lag_ms"]), stale, cure)
    } else if member["is_breaker_open"] == true {
        let problem = "has failed reads, so its circuit breaker is open".to_owned();
        (problem, "Its keys are read from the origin.", "Check its load and its log.")
    } else if member["agrees"] == false {
        let cure = "Compare `nilas cluster status` on both nodes; each must reach every member.";
        let consequence = "Some objects are fetched from the origin more than once.";
        ("disagrees with this node on the owners of keys".to_owned(), consequence, cure)
    } else {
        return None;
    };
    let address = member["address"].as_str().unwrap_or_default();
    Some(warning(format!("Member {} at {address} {problem}.", member["name"]), consequence, cure))
}

/// No problem of the cluster stops a node from serving.
fn warning(cause: String, consequence: &str, cure: &str) -> Finding {
    Finding { severity: Severity::Warning, ..super::error(cause, consequence, cure) }
}
