// The panels that /admin/live feeds.

import { showBlock } from "./block.js";
import { Chart } from "./chart.js";
import { showCluster } from "./cluster.js";
import { moneyText } from "./savings.js";
import { showSizing } from "./sizing.js";
import { NONE, bar, byId, bytes, clock, compact, count, counted, duration, element, empty, microseconds, pair, percent, show, table, totals, wrapped } from "./view.js";
import { showWal } from "./wal.js";

const HISTORY_MS = 600_000;
const RESOURCES = {
  data_bytes: "Memory: data",
  metadata_bytes: "Memory: table metadata",
  mapping_bytes: "Memory: object mappings",
  disk_data_bytes: "Disk: data",
  disk_metadata_bytes: "Disk: table metadata",
  disk_mapping_bytes: "Disk: object mappings",
  fill_bytes: "Fills in progress",
  buffer_bytes: "Transfer buffers",
  connections: "Connections",
};
const charts = [
  new Chart("requests", "Requests", compact, [["requests", "all", "blue"], ["client_errors", "4xx", "amber"], ["server_errors", "5xx", "red"]]),
  new Chart("latency", "GET latency", microseconds, [["p50_us", "p50", "blue"], ["p90_us", "p90", "green"], ["p99_us", "p99", "amber"]]),
  new Chart("throughput", "Bytes served", bytes, [["cache_bytes", "from cache", "blue"], ["origin_bytes", "from origin", "amber"]]),
  new Chart("faults", "Fills and errors", compact, [["fills", "fills/s", "blue"], ["server_errors", "5xx/s", "red"]]),
];
let history = [];

export const liveQuery = () => ({ since: history.at(-1)?.time_ms ?? 0 });

export function showLive(live) {
  const { node, time_ms: now } = live;
  history = [...history, ...live.history].filter((point) => point.time_ms > now - HISTORY_MS && point.time_ms < now + 1000);
  charts.forEach((chart) => chart.draw(history));
  const uptime = duration(Math.ceil(now / 1000 - node.start_time_seconds));
  show("node", `${node.endpoint} · v${node.version} · ${counted(live.shards, "shard")} on ${node.ring} · up ${uptime} · origin: ${node.origin}`);
  show("figures", figures(live));
  showSizing(live.size_estimate, Boolean(live.cluster));
  byId("on-peers").hidden = !live.cluster;
  showWal(live.wal);
  showCluster(live.cluster);
  showWriteBack(live.write_back);
  show("tiers", tiers(live.resources));
  showBlock(live.block, live.time_ms);
  show("counts", counts(live));
  show("top", hottest(live.top.keys));
  const headings = ["Time", "Duration", "Operation", "Object", "Status", "Source", "Sent", "Client"];
  show("slow", table(headings, live.slow.map(slowRow), "No slow requests."));
}

function figures({ savings, sent_bytes: sent, origin_requests, cluster }) {
  const last = history.at(-1) ?? { requests: 0, cache_bytes: 0, origin_bytes: 0 };
  const cached = sent.data + sent.metadata + sent.disk + sent.peer;
  const [hit, missed] = ["cache_bytes", "origin_bytes"].map((field) => history.slice(-60).reduce((sum, point) => sum + point[field], 0));
  const trafficCost = savings.traffic_cost ? `after ${moneyText({ ...savings, money: savings.traffic_cost })} for traffic` : "since start";
  return [
    ["Requests", `${compact(last.requests)}/s`, `${bytes(last.cache_bytes + last.origin_bytes)}/s`],
    ["GET p99", microseconds(last.p99_us), `median ${microseconds(last.p50_us)}`],
    ["Byte hit ratio", percent(cached / (cached + sent.origin)), `last minute ${percent(hit / (hit + missed))}`],
    ["Requests saved", compact(savings.requests), `${compact(origin_requests)} sent to the origin`],
    ["Transfer saved", bytes(savings.bytes), cluster ? "this member's share" : "net of warming"],
    ["Cost saved", moneyText(savings), trafficCost],
  ].map(([name, value, note]) =>
    element("div", { class: "card" }, element("dt", {}, name), element("dd", { class: "figure" }, value), element("dd", { class: "note" }, note)),
  );
}

function showWriteBack(node) {
  byId("write-back-card").hidden = !node;
  if (!node) return;
  const { degraded = 0, waiting = 0, unavailable = 0 } = node.named_logs ?? {};
  const unusable = waiting + unavailable;
  const problems = [
    ["Stuck keys", node.stuck_keys && count(node.stuck_keys)],
    ["Unavailable partitions", node.unavailable_partitions && count(node.unavailable_partitions)],
    ["Stream and device logs", [unusable && `${count(unusable)} not working`, degraded && `${count(degraded)} degraded`].filter(Boolean).join(", ")],
    ["Store state", node.is_store_failed && "failed"],
    ["Layout", node.is_halted && "halted"],
  ];
  const known = (amount, text) => (node.is_backlog_complete ? text : amount ? `at least ${text}` : "unknown");
  show("write-back", totals([
    ["Backlog", known(node.dirty_keys, `${counted(node.dirty_keys, "key")}, ${bytes(node.dirty_bytes)}`)],
    ["Oldest write", node.dirty_keys ? duration(Math.max(1, Math.round(node.oldest_age_ms / 1000))) : known(0, NONE)],
    ["Unresolved attempts", known(node.unresolved, count(node.unresolved))],
    ["Store", `${bytes(node.store_used_bytes)} of ${bytes(node.store_bytes)}`],
    ...problems.filter(([, value]) => value).map((row) => [...row, "red"]),
  ]));
}

function tiers(resources) {
  return Object.entries(RESOURCES).flatMap(([name, label]) => {
    const [{ used, ceiling }, format] = [resources[name], name.endsWith("_bytes") ? bytes : count];
    return ceiling ? element("div", {}, pair(label, `${format(used)} of ${format(ceiling)}`), bar(used / ceiling, "blue")) : [];
  });
}

function counts({ fills_ended: fills, filled_bytes, origin_retries, failures }) {
  const errors = Object.entries(failures).filter(([, total]) => total);
  return totals([
    ["Fills completed", `${count(fills.complete)} (${bytes(filled_bytes)})`],
    ["Fills failed", count(fills.failed)],
    ["Fills abandoned", count(fills.abandoned)],
    ["Origin retries", count(origin_retries)],
    ...errors.map(([kind, total]) => [`Errors: ${kind.replaceAll("_", " ")}`, count(total), "red"]),
    ...(errors.length ? [] : [["Errors", "0"]]),
  ]);
}

// The files of one write share a UUID, which would fill the whole row.
const abbreviated = (key) => key.replace(/([\da-f]{4})[\da-f]{4}(-[\da-f]{4}){3}-[\da-f]{12}/g, "$1…");

function hottest(keys) {
  const row = ({ bucket, key, requests_per_second: rate }) =>
    element("div", {}, pair(`${bucket}/${abbreviated(key)}`, `${compact(rate)}/s`, `${bucket}/${key}`), bar(rate / keys[0].requests_per_second, "blue"));
  return keys.length ? keys.map(row) : empty("No recent requests.");
}

const slowRow = (request) => [
  element("time", { title: request.time }, clock(new Date(request.time))),
  duration(request.duration_seconds),
  request.operation,
  wrapped(`${request.bucket}/${request.key}`),
  `${request.status || "closed"} ${request.code}`,
  request.tier,
  bytes(request.sent_bytes),
  request.client ?? NONE,
];
