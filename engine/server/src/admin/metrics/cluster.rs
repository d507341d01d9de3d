//! A cluster member's metrics, as Prometheus families and as JSON. None has a label per peer, so their number
//! does not depend on the size of the cluster.

use nilas_cache::cluster::MemberStatus;
use nilas_cache::metrics::{HistogramSnapshot, Metrics, PeerCount, PeerOutcome, PeerRefusal};
use serde_json::{Value, json};

use super::stats::by_label;
use crate::admin::ClusterView;
use nilas_service::exposition::Exposition;

/// The families of a member.
pub(crate) fn cluster_text(view: &ClusterView, metrics: &Metrics) -> String {
    let mut page = Exposition::default();
    write_members(&mut page, view);
    write_reads(&mut page, metrics);
    write_messages(&mut page, metrics);
    page.into_text()
}

/// The counters of the traffic between this node and its peers, since its start.
pub(crate) fn peer_traffic_json(metrics: &Metrics, seed_failures: u64) -> Value {
    let latency = latency(metrics);
    let quantile_us = |per_mille| (latency.count() > 0).then(|| latency.quantile_us(per_mille));
    let mut page = by_label(PeerCount::ALL.iter().map(|it| (it.label(), count(metrics, *it))));
    page["requests"] = by_label(requests(metrics));
    page["p50_us"] = json!(quantile_us(500));
    page["p99_us"] = json!(quantile_us(990));
    page["refusals"] = by_label(refusals(metrics));
    page["replica_bytes"] = json!(replica_bytes(metrics));
    page["seed_failures"] = json!(seed_failures);
    page
}

fn write_members(page: &mut Exposition, view: &ClusterView) {
    let status = view.cluster.status();
    let help = "Members as this node sees them, itself included, by state.";
    let mut members = page.gauge("nilas_cluster_members", help);
    for state in MemberStatus::STATES {
        let count = status.members.iter().filter(|member| member.state == state).count();
        members.sample(&[("state", state)], count);
    }
    let help = "1 while this node exchanges invalidations with every live member and has applied those it missed, else 0.";
    page.gauge("nilas_cluster_caught_up", help).sample(&[], u8::from(status.is_caught_up));
    let help = "Live members that are not connected, or have not acknowledged an invalidation within cluster.peer_timeout.";
    page.gauge("nilas_cluster_lagging_members", help)
        .sample(&[], status.members.iter().filter(|member| view.is_lagging(member)).count());
    page.counter("nilas_cluster_seed_failures_total", "Failed DNS lookups of cluster.seeds.")
        .sample(&[], view.seed_failures());
}

fn write_reads(page: &mut Exposition, metrics: &Metrics) {
    let help = "Reads from peers, by outcome. Refused: the origin's 403 or 404 was passed on; skipped: the peer's circuit breaker is open.";
    let mut family = page.counter("nilas_peer_requests_total", help);
    requests(metrics).for_each(|(outcome, count)| family.sample(&[("outcome", outcome)], count));
    let latency = latency(metrics);
    page.histogram("nilas_peer_request_seconds", "Time from a request to a peer to its response.")
        .histogram_us(&[], &latency.octaves(), latency.count(), latency.sum_ns);
    page.counter("nilas_peer_received_bytes_total", "Object bytes received from peers.")
        .sample(&[], count(metrics, PeerCount::ReceivedBytes));
    page.counter("nilas_peer_sent_bytes_total", "Object bytes sent to peers.")
        .sample(&[], count(metrics, PeerCount::SentBytes));
    let help = "Data on the cache device whose keys other members own.";
    page.gauge("nilas_cluster_replica_bytes", help).sample(&[], replica_bytes(metrics));
}

fn write_messages(page: &mut Exposition, metrics: &Metrics) {
    let help = "Peer connections that either side refused, by reason.";
    let mut family = page.counter("nilas_peer_refusals_total", help);
    refusals(metrics).for_each(|(reason, count)| family.sample(&[("reason", reason)], count));
    let help = "Messages sent to other members, by kind.";
    let mut sent = page.counter("nilas_cluster_messages_sent_total", help);
    sent.sample(&[("kind", "gossip")], count(metrics, PeerCount::GossipSent));
    sent.sample(&[("kind", "invalidation")], count(metrics, PeerCount::InvalidationsSent));
    let help = "Writes relayed without a live member's acknowledgement, once for each such member.";
    page.counter("nilas_cluster_unacknowledged_invalidations_total", help)
        .sample(&[], count(metrics, PeerCount::Unacknowledged));
    let help = "Times that missed invalidations could not be replayed, so that all mappings had to be revalidated.";
    page.counter("nilas_cluster_gaps_total", help).sample(&[], count(metrics, PeerCount::Gaps));
}

fn count(metrics: &Metrics, what: PeerCount) -> u64 {
    metrics.total(|shard| shard.peer.counts[what.index()].get())
}

fn requests(metrics: &Metrics) -> impl Iterator<Item = (&'static str, u64)> {
    let outcomes = PeerOutcome::ALL.iter();
    outcomes.map(|it| (it.label(), metrics.total(|shard| shard.peer.requests[it.index()].get())))
}

fn refusals(metrics: &Metrics) -> impl Iterator<Item = (&'static str, u64)> {
    let reasons = PeerRefusal::ALL.iter();
    reasons.map(|it| (it.label(), metrics.total(|shard| shard.peer.refusals[it.index()].get())))
}

fn replica_bytes(metrics: &Metrics) -> u64 {
    metrics.total(|shard| shard.peer.replica_bytes.get())
}

fn latency(metrics: &Metrics) -> HistogramSnapshot {
    let mut snapshot = HistogramSnapshot::default();
    metrics.shards().iter().for_each(|shard| shard.peer.latency.add_to(&mut snapshot));
    snapshot
}
