// The deployments with their triggers and next ticks, and the grants of one.

import { NONE, bytes, count, counted, duration, element, show, small, table, wrapped } from "../view.js";
import { healthOf } from "./pipeline.js";
import { localTime, selector } from "./runs.js";

/**
 * @typedef {object} Settings
 * @property {Record<string, string>[]} triggers
 * @property {Record<string, {table: string}>} outputs
 * @property {{read: string[], write: string[], queues: string[], databases?: string[], hosts: {name: string, port: number}[]} & FileGrants} grants
 * @property {{image: {reference: string} | null, replicas_max: number, idle_ms: number, public: boolean}} [container]
 * @property {string} main
 * @property {string[]} secrets
 * @property {string} network
 * @property {number} timeout_ms
 * @property {number} memory_bytes
 * @property {number} cpu
 * @property {number} attempts
 * @property {number} concurrency
 */
/**
 * @typedef {{name: string, revision: number, state: string, incomplete?: string, record: Settings}} Deployment
 * @typedef {{deployment: string, paused: boolean, catchup: string, next_tick: string | null, blocked_by: number | null}} Schedule
 * @typedef {"waiting" | "running" | "succeeded" | "failed" | "set_aside" | "retrying" | "oldest_waiting_seconds"} Figure
 * @typedef {{deployment: string} & Record<Figure, number>} Summary
 * @typedef {Partial<Record<"read_files" | "write_files", {bucket: string, prefix: string}[]>>} FileGrants
 */

/**
 * @param {Deployment[]} deployments
 * @param {import("./pipeline.js").Status} status
 * @param {string} selected
 */
export function showDeployments(deployments, status, selected) {
  const { schedules, summaries } = status;
  const rows = deployments.map((deployment) => {
    const { name, revision, record } = deployment;
    const { state, colour } = healthOf(deployment, status);
    const { waiting = 0, running = 0, succeeded = 0, failed = 0 } = summaries.find((each) => each.deployment === name) ?? {};
    return [
      selector(name, selected),
      element("span", { class: colour }, state),
      String(revision),
      record.triggers.length ? record.triggers.map((trigger) => wrapped(triggerText(trigger))) : "manual",
      nextTick(schedules.find((each) => each.deployment === name)),
      ...[waiting, running, succeeded].map((number) => count(number)),
      element("span", { class: failed ? "red" : "" }, count(failed)),
    ];
  });
  const headings = ["Name", "State", "Revision", "Triggers", "Next tick", "Waiting", "Running", "Succeeded, 24 h", "Failed, 24 h"];
  show("deployments", table(headings, rows, "No worker is deployed. Start with nilas init and nilas deploy."));
}

/** @param {Record<string, string>} trigger */
function triggerText({ kind, cron, timezone, queue, event_type, source, subject }) {
  const details = [cron, timezone, queue, event_type, source && `from ${source}`, subject && `for ${subject}`];
  return [kind, ...details.filter(Boolean)].join(" ");
}

/** @param {Schedule | undefined} schedule */
function nextTick(schedule) {
  if (!schedule || schedule.paused) return NONE;
  return [localTime(schedule.next_tick), schedule.blocked_by ? small(`waits for run ${schedule.blocked_by}`) : ""];
}

/**
 * @param {Settings} record
 * @returns {Record<string, string[]>}
 */
function limits({ container, main, memory_bytes, cpu, timeout_ms, concurrency, attempts }) {
  const resources = `${bytes(memory_bytes)}, ${counted(cpu, "core")}`;
  if (!container) {
    return {
      "Each attempt": [`${duration(timeout_ms / 1000)}, ${resources}`],
      "Runs": [`${concurrency} at a time, ${counted(attempts, "attempt")} each`],
    };
  }
  return {
    "Program": [container.image?.reference ?? main],
    "Callers": [container.public ? "anyone" : "need a credential"],
    "Replicas": [`up to ${container.replicas_max}, each with ${resources}`],
    "Sleeps after": [duration(container.idle_ms / 1000)],
  };
}

/** @param {Deployment} deployment */
export function showGrants({ name, record }) {
  const { read, write, queues, hosts, databases = [], read_files = [], write_files = [] } = record.grants;
  /** @param {{bucket: string, prefix: string}} folder */
  const url = ({ bucket, prefix }) => `s3://${bucket}/${prefix}`;
  const lists = {
    "Reads": [...read, ...read_files.map(url)],
    "Writes": [...write, ...write_files.map(url)],
    ...(record.container ? {} : { "Outputs": Object.entries(record.outputs).map(([output, { table }]) => `${output} → ${table}`) }),
    "Databases": databases,
    "Sends to queues": queues,
    "Connects to": record.network === "host" ? ["any host"] : hosts.map((host) => `${host.name}:${host.port}`),
    "Secrets": record.secrets,
    ...limits(record),
  };
  show("grants-name", `of ${name}`);
  show("grants", Object.entries(lists).map(([label, values]) =>
    element("div", {}, element("dt", {}, label), element("dd", {}, values.length ? values.map((value) => wrapped(value)) : NONE))));
}
