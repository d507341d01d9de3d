// The members of the cluster and this node's peer traffic. A node without a cluster shows neither.

import { NONE, bar, byId, bytes, clipped, count, counted, duration, element, microseconds, percent, show, table, totals } from "./view.js";

const COLOURS = { active: "green", dead: "red" };

export function showCluster(cluster) {
  byId("members-card").hidden = byId("peers-card").hidden = !cluster;
  if (!cluster) return;
  show("cluster-state", `as this node sees them${cluster.is_caught_up ? "" : " · catching up with invalidations"}`);
  show("members", table(["Member", "Address", "State", "Share of keys", "Lag", "Notes"], cluster.members.map(memberRow)));
  show("peers", traffic(cluster.traffic));
}

function memberRow(member) {
  const isLivePeer = !member.is_self && member.state !== "dead";
  const lag = member.lag_events ? `${duration(member.lag_ms / 1000)} (${counted(member.lag_events, "event")})` : "none";
  return [
    clipped(member.name),
    member.address,
    element("span", { class: `badge ${COLOURS[member.state] ?? "amber"}` }, member.state),
    [percent(member.share), bar(member.share, "blue")],
    isLivePeer ? lag : NONE,
    member.is_self ? "this node" : element("span", { class: "red" }, isLivePeer ? problems(member) : ""),
  ];
}

const problems = (member) =>
  [
    member.is_lagging && (member.is_connected ? "lagging" : "not connected"),
    member.is_breaker_open && "breaker open",
    !member.agrees && "placement differs",
  ].filter(Boolean).join(", ");

function traffic({ requests: { served, refused, miss, ...failed }, refusals, ...counts }) {
  const problems = [
    ...Object.entries(failed).map(([outcome, total]) => [`Requests: ${outcome}`, total]),
    ...Object.entries(refusals).map(([reason, total]) => [`Refused connections: ${reason}`, total]),
    ["Unacknowledged invalidations", counts.unacknowledged],
    ["Gaps in invalidations", counts.gaps],
    ["Failed seed lookups", counts.seed_failures],
  ];
  return totals([
    ["Received from peers", bytes(counts.received_bytes)],
    ["Sent to peers", bytes(counts.sent_bytes)],
    ["Requests served by peers", count(served + refused)],
    ["Requests that missed", count(miss)],
    ["Latency p50 / p99", `${microseconds(counts.p50_us)} / ${microseconds(counts.p99_us)}`],
    ["Replicas on disk", bytes(counts.replica_bytes)],
    ...problems.filter(([, total]) => total).map(([name, total]) => [name, count(total), "red"]),
  ]);
}
