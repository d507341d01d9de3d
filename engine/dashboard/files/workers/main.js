// The workers page's polling and controls. It polls one request at a time, and not while the tab is hidden.

import "../header.js";
import { find, messageOf, onChoice, request } from "../session.js";
import { requireSignIn } from "../sign_in.js";
import { show } from "../view.js";
import { showDeployments, showGrants } from "./deployments.js";
import { redo, showIntervals } from "./intervals.js";
import { healthOf, mark, showPipeline } from "./pipeline.js";
import { LOG_ENTRIES_MAX, showLog, showRuns } from "./runs.js";
import { showContainers, showDatabases } from "./services.js";

const INTERVAL_MS = 5000;
const TIMEOUT_MS = 40_000;
const PAGE_RUNS_MAX = 100;

const states = find("state", HTMLSelectElement);
// The address names the worker, so that it survives a reload and can be shared.
const selected = { deployment: location.hash.slice(1), interval: "", run: "", service: "" };
/** @type {{intervals: import("./intervals.js").Interval[], earlier: boolean}} What the grid shows. */
let grid = { intervals: [], earlier: false };
/** @type {string[]} The first start of each later page of the grid. */
let laterStarts = [];
/** @type {number[]} The last run of each newer page. */
let cursors = [];
/** @type {number | null} The last run of this page, if there are older ones. */
let nextCursor = null;
/** @type {AbortController | null} */
let updating = null;

/**
 * @param {AbortSignal} signal
 * @param {string} path
 * @param {Record<string, string | number | undefined>} filters Empty ones are left out.
 */
async function get(signal, path, filters = {}) {
  const query = new URLSearchParams(Object.entries(filters).flatMap(([name, value]) => (value ? [[name, String(value)]] : [])));
  return (await request(`v1/${path}?${query}`, { signal })).json();
}

/** @param {AbortSignal} signal */
async function loadServices(signal) {
  const { containers } = await get(signal, "containers");
  const { databases } = await get(signal, "databases");
  if (![...containers, ...databases].some(({ name }) => name === selected.service)) selected.service = "";

  const focused = document.activeElement?.id;
  find("containers-card", HTMLElement).hidden = !containers.length;
  showContainers(containers, selected.service);
  find("databases-card", HTMLElement).hidden = !databases.length;
  showDatabases(databases, selected.service);
  restoreFocus(focused);
}

/** @param {AbortSignal} signal */
async function loadWorkers(signal) {
  /** @type {{deployments: import("./deployments.js").Deployment[], catalog: string}} */
  const { deployments, catalog } = await get(signal, "deployments");
  const deployment = deployments.find(({ name }) => name === (selected.deployment || selected.service));
  if (!deployment) selected.deployment = "";
  const { schedules } = await get(signal, "schedules");
  const summary = await get(signal, "runs/summary");
  const { subscriptions } = await get(signal, "subscriptions");
  const status = { schedules, summaries: summary.deployments, subscriptions, catalog };
  const filters = { deployment: selected.deployment, state: states.value, before: cursors.at(-1), limit: PAGE_RUNS_MAX + 1 };
  const { runs } = await get(signal, "runs", filters);
  const schedule = deployment?.record.triggers.find(({ kind }) => kind === "cron");
  const problem = await loadIntervals(signal, schedule && deployment?.name);
  const { run, service } = selected;
  const log = (run || service) && (await get(signal, "logs", { run, deployment: service, limit: LOG_ENTRIES_MAX + 1 }));

  const focused = document.activeElement?.id;
  const workers = deployments.filter(({ record }) => !record.container);
  find("pipeline-card", HTMLElement).hidden = !workers.length;
  if (workers.length) showPipeline(workers, status, selected.deployment);
  showDeployments(workers, status, selected.deployment);
  find("intervals-card", HTMLElement).hidden = !schedule;
  if (deployment && schedule) showGrid(deployment.name, schedule.timezone ?? "UTC", [...problem, ...healthOf(deployment, status).causes]);
  find("grants-card", HTMLElement).hidden = !deployment;
  if (deployment) showGrants(deployment);
  find("runs-card", HTMLElement).hidden = Boolean(service);
  show("runs-name", deployment ? `of ${deployment.name}; choose it again for all` : "of all workers");
  showRuns(runs.slice(0, PAGE_RUNS_MAX), run);
  nextCursor = runs.length > PAGE_RUNS_MAX ? runs[PAGE_RUNS_MAX - 1].id : null;
  find("older", HTMLElement).ariaDisabled = String(!nextCursor);
  find("newer", HTMLElement).ariaDisabled = String(!cursors.length);
  find("log-card", HTMLElement).hidden = !log;
  if (log) showLog({ run, service }, log.entries);
  restoreFocus(focused);
}

/**
 * Returns the problem, if there is one, so that the rest of the page is still updated.
 * @param {AbortSignal} signal
 * @param {string | undefined} worker
 */
async function loadIntervals(signal, worker) {
  const none = { intervals: [], earlier: false };
  try {
    grid = worker ? await get(signal, `deployments/${worker}/intervals`, { to: laterStarts.at(-1) }) : none;
  } catch (error) {
    if (signal.aborted) throw error;
    grid = none;
    return [`Cannot load the intervals: ${messageOf(error)}`];
  }
  // The log follows the interval's newest run.
  if (selected.interval) selected.run = String(selectedInterval()?.run ?? "");
  return [];
}

const selectedInterval = () => grid.intervals.find(({ start }) => start === selected.interval);

/**
 * @param {string} worker
 * @param {string} timeZone
 * @param {string[]} marks
 */
function showGrid(worker, timeZone, marks) {
  show("intervals-name", `of ${worker}, by their start in ${timeZone}; choose one for its log`);
  show("marks", marks.map(mark));
  showIntervals(grid.intervals, timeZone, selected.interval);
  find("earlier", HTMLElement).ariaDisabled = String(!grid.earlier);
  find("later", HTMLElement).ariaDisabled = String(!laterStarts.length);
}

/** @param {string | undefined} id */
function restoreFocus(id) {
  if (id) document.getElementById(id)?.focus({ preventScroll: true });
}

/**
 * Services need the leader and workers need Postgres, so one part can be shown while the other fails.
 * @param {AbortSignal} signal
 */
async function load(signal) {
  try {
    await loadServices(signal);
  } finally {
    await loadWorkers(signal);
  }
}

/** Replaces an update that is in progress. */
async function update() {
  updating?.abort();
  const { signal } = (updating = new AbortController());
  try {
    await load(AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]));
    show("problem");
  } catch (error) {
    if (!signal.aborted) show("problem", `Cannot update (${messageOf(error)}). What is shown may be stale.`);
  }
  if (!signal.aborted) updating = null;
}

/** @param {number[]} newerPages */
function turnTo(newerPages) {
  cursors = newerPages;
  nextCursor = null;
  update();
}

/**
 * Replaces what the log shows. The log goes below the card in which the choice was made.
 * @param {Partial<typeof selected>} choice
 */
function select(choice) {
  Object.assign(selected, { interval: "", run: "", service: "" }, choice);
  history.replaceState(null, "", selected.deployment ? `#${selected.deployment}` : location.pathname);
  find(selected.interval ? "intervals-card" : "runs-card", HTMLElement).after(find("log-card", HTMLElement));
  show("redone");
}

/** @param {string} run */
async function selectRun(run) {
  select({ run });
  await update();
  find("log-card", HTMLElement).scrollIntoView({ block: "nearest" });
}

/** @param {string} interval */
async function selectInterval(interval) {
  select({ interval });
  await update();
  find("interval", HTMLElement).scrollIntoView({ block: "nearest" });
}

/** @param {string} name */
function selectService(name) {
  select({ service: name === selected.service ? "" : name, deployment: "" });
  turnTo([]);
}

/** @param {string} name */
function selectWorker(name) {
  select({ deployment: name === selected.deployment ? "" : name });
  [grid, laterStarts] = [{ intervals: [], earlier: false }, []];
  find("intervals-card", HTMLElement).hidden = true;
  show("intervals");
  turnTo([]);
}

/** @param {string[]} starts */
function turnGridTo(starts) {
  select({});
  [grid.earlier, laterStarts] = [false, starts];
  update();
}

onChoice("containers", selectService);
onChoice("databases", selectService);
onChoice("deployments", selectWorker);
onChoice("pipeline", selectWorker);
onChoice("runs", selectRun);
onChoice("timeline", selectRun);
onChoice("intervals", selectInterval);
find("earlier", HTMLElement).onclick = () => grid.earlier && turnGridTo([...laterStarts, grid.intervals[0].start]);
find("later", HTMLElement).onclick = () => turnGridTo(laterStarts.slice(0, -1));
find("redo", HTMLElement).onclick = async (event) => {
  const interval = selectedInterval();
  // The second click of a double click would repeat a quick run.
  if (!interval || event.detail > 1) return;
  await redo(selected.deployment, interval);
  update();
};
states.onchange = () => turnTo([]);
find("newer", HTMLElement).onclick = () => turnTo(cursors.slice(0, -1));
find("older", HTMLElement).onclick = () => nextCursor && turnTo([...cursors, nextCursor]);

show("zone", `choose one for its intervals, grants and runs; times are in ${new Intl.DateTimeFormat().resolvedOptions().timeZone}`);
requireSignIn({
  kind: "key",
  probe: "v1/workers",
  start() {
    find("panels", HTMLElement).hidden = false;
    update();
  },
});
setInterval(() => {
  const isWatched = !document.hidden && !find("panels", HTMLElement).hidden && find("follow", HTMLInputElement).checked;
  if (isWatched && !updating) update();
}, INTERVAL_MS);
