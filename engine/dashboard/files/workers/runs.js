// Runs as a time line and as a table, and the log of one.

import { NONE, clipped, count, duration, element, show, small, table, wrapped } from "../view.js";

/**
 * @typedef {object} Run
 * @property {number} id
 * @property {string} deployment
 * @property {string} trigger
 * @property {keyof typeof COLOURS} state
 * @property {number} attempt
 * @property {string} created_at
 * @property {string | null} started_at Of the last attempt.
 * @property {string | null} finished_at
 * @property {string | null} interval_start
 * @property {string | null} error
 */
/** @typedef {{time: string, attempt: number | null, instance?: string, kind: string, message: string}} LogEntry */

export const LOG_ENTRIES_MAX = 1000;
const SPAN_MS_MIN = 1000;
const COLOURS = { waiting: "amber", running: "blue", succeeded: "green", failed: "red", cancelled: "muted" };
// This locale writes 2026-01-31 13:30:00.
const TIME = new Intl.DateTimeFormat("sv-SE", { dateStyle: "short", timeStyle: "medium" });

/** @param {string | number | null | undefined} time */
export const localTime = (time) => (time ? TIME.format(new Date(time)) : NONE);

/**
 * A button that selects a deployment or a run. Its ID lets it keep the focus over an update.
 * @param {string} choice
 * @param {string} selected
 */
export const selector = (choice, selected) =>
  element("button", { id: `choose-${choice}`, type: "button", class: "link", "data-choice": choice, "aria-pressed": choice === selected }, choice);

/**
 * @param {Run[]} runs
 * @param {string} selected
 */
export function showRuns(runs, selected) {
  const rows = runs.map((run) => [
    selector(String(run.id), selected),
    run.deployment,
    element("span", { class: COLOURS[run.state] }, run.state),
    [run.trigger, run.interval_start ? small(`for ${localTime(run.interval_start)}`) : ""],
    String(run.attempt),
    localTime(run.started_at),
    run.started_at && run.finished_at ? duration((Date.parse(run.finished_at) - Date.parse(run.started_at)) / 1000) : NONE,
    wrapped(run.error ?? "", "red"),
  ]);
  show("runs", table(["Run", "Deployment", "State", "Trigger", "Attempt", "Started", "Duration", "Error"], rows, "No runs."));
  show("timeline", runs.length ? timeline(runs) : []);
}

/** @param {Run[]} runs */
function timeline(runs) {
  const spans = runs.toReversed().map((run) => {
    const from = Date.parse(run.started_at ?? run.created_at);
    return { run, from, to: Math.max(from, run.finished_at ? Date.parse(run.finished_at) : Date.now()) };
  });
  const start = Math.min(...spans.map(({ from }) => from));
  const end = Math.max(start + SPAN_MS_MIN, ...spans.map(({ to }) => to));
  /** @param {number} milliseconds */
  const share = (milliseconds) => `${((100 * milliseconds) / (end - start)).toFixed(2)}%`;
  const lanes = [...new Set(runs.map((run) => run.deployment))].sort().flatMap((name) => {
    const bars = spans.filter(({ run }) => run.deployment === name).map(({ run, from, to }) => {
      const title = `Run ${run.id}: ${run.state}, ${localTime(from)}`;
      return element("i", { class: COLOURS[run.state], title, "data-choice": run.id, "--from": share(from - start), "--share": share(to - from) });
    });
    return [clipped(name), element("div", { class: "lane" }, bars)];
  });
  const legend = Object.entries(COLOURS).map(([state, colour]) => element("span", {}, element("i", { class: colour }), state));
  return [...lanes, element("p", { class: "axis" }, small(localTime(start)), small(localTime(end))), element("p", { class: "legend" }, legend)];
}

/**
 * @param {{run: string, service: string}} subject One of the two is empty.
 * @param {LogEntry[]} entries The last ones. More than the limit means that there are earlier ones.
 */
export function showLog({ run, service }, entries) {
  const rest = entries.length > LOG_ENTRIES_MAX ? `: the last ${count(LOG_ENTRIES_MAX)} entries; nilas logs shows earlier ones` : "";
  show("log-name", service ? `of ${service}${rest}` : `of run ${run}${rest}`);
  const rows = entries.slice(-LOG_ENTRIES_MAX).map(({ time, attempt, instance, kind, message }) =>
    [localTime(time), String(instance ?? attempt ?? NONE), kind, wrapped(message, kind === "error" ? "red" : "")]);
  show("log", table(["Time", service ? "Instance" : "Attempt", "Kind", "Message"], rows, "There are no log entries."));
}
