// Polling and controls. One request is in flight at a time, and none while the tab is hidden or paused.

import "./header.js";
import { links } from "./links.js";
import { liveQuery, showLive } from "./live.js";
import { showQuery } from "./query.js";
import { showResidency } from "./residency.js";
import { showSavings } from "./savings.js";
import { send } from "./session.js";
import { requireSignIn } from "./sign_in.js";
import { showOverview } from "./tables.js";
import { byId, counted, show, table, wrapped } from "./view.js";

// Longer than what the admin port takes for a flood.
const REQUEST_GAP_MS = 150;
const RETRY_MS = 3000;
const TIMEOUT_MS = 20_000;
const TYPING_MS = 250;
const HEAT_ROWS = 12;

const state = { isSignedIn: false, isPaused: false, offset: 0, selected: null, overview: null, residencies: new Map(), config: {} };
const feeds = {
  live: { intervalMs: 2000, load: loadLive },
  overview: { intervalMs: 20_000, load: loadOverview },
  heat: { intervalMs: 30_000, load: loadHeat },
  // Each overview requests it.
  residencies: { intervalMs: Infinity, load: loadResidencies },
  savings: { intervalMs: 30_000, load: async () => showSavings(await get("savings")) },
  config: { intervalMs: 60_000, load: loadConfig },
  query: { intervalMs: 5000, load: loadQuery },
};

async function get(page, query = {}) {
  const response = await send(`admin/${page}?${new URLSearchParams(query)}`, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (response.ok) return response.json();
  throw Object.assign(new Error((await response.text()).trim()), { status: response.status });
}

async function loadLive() {
  const live = await get("live", liveQuery());
  if (!state.isSignedIn) return;
  byId("panels").hidden = false;
  showLive(live);
  if (state.isPaused) {
    // This answer may have been in flight at the click, which then needs no other.
    feeds.live.isRequested = false;
    return showStatus("paused", "amber");
  }
  const dead = live.cluster?.members.filter((member) => member.state === "dead").length;
  if (dead) showStatus(`${live.node.phase} · ${counted(dead, "member")} dead`, "red");
  else showStatus(live.node.phase, live.node.phase === "ready" ? "green" : "amber");
  const origin = "An origin is failing: cached data is served, but misses and writes are not. ";
  const disk = "The cache device is failing: reads go to the origin instead.";
  return (live.origin_breaker_open ? origin : "") + (live.disk_failing ? disk : "");
}

async function loadOverview() {
  state.overview = await get("overview", { search: byId("search").value.trim(), faulty: byId("faulty").checked, offset: state.offset });
  if (!state.selected && state.overview.tables.length) select(state.overview.tables[0].table);
  else showTables();
  request(feeds.residencies);
}

const showTables = () => showOverview(state.overview, state.selected, state.residencies);

async function loadResidencies() {
  const names = state.overview?.tables.map((each) => ["table", each.table]);
  if (!names?.length) return;
  try {
    const { tables } = await get("residency", [...names, ["limit", 0]]);
    state.residencies = new Map(tables.map((each) => [each.name, each]));
    showTables();
  } catch (error) {
    // A table has been dropped, and will be missing from the next overview.
    if (error.status !== 404) throw error;
  }
}

async function loadHeat() {
  const name = state.selected;
  try {
    showResidency(name, name && (await get("residency", { table: name, limit: HEAT_ROWS })));
  } catch (error) {
    if (error.status !== 404) throw error;
    select(null);
    request(feeds.overview);
  }
}

async function loadConfig() {
  state.config = await get("config");
  show("threshold", `the latest that took ${state.config["monitoring.slow_request_threshold"].value} or more`);
  showConfig();
}

async function loadQuery() {
  const { source = "default", value } = state.config["query.listen"] ?? {};
  showQuery(source !== "default" && !value.endsWith(":0") && (await get("query")));
}

function showConfig() {
  const settings = Object.entries(state.config).filter(([, { source }]) => byId("defaults").checked || source !== "default");
  const rows = settings.map(([name, { value, source }]) => [name, wrapped(String(value)), wrapped(source)]);
  show("config", table(["Setting", "Value", "Source"], rows, "Every setting has its default."));
}

function showStatus(text, colour) {
  show("status", text);
  byId("status").className = `badge ${colour}`;
}

function select(name) {
  state.selected = name;
  showTables();
  request(feeds.heat);
}

// What the user asks for is loaded even while polling is paused.
function request(feed, delayMs = 0) {
  Object.assign(feed, { due: performance.now() + delayMs, isRequested: true });
}

function turnTo(offset, delayMs) {
  state.offset = Math.max(0, offset);
  request(feeds.overview, delayMs);
}

async function run(feed) {
  Object.assign(feed, { due: performance.now() + feed.intervalMs, isRequested: false });
  try {
    feed.problem = await feed.load();
  } catch (error) {
    feed.due = performance.now() + RETRY_MS;
    if (feed === feeds.live && state.isSignedIn) showStatus("unreachable", "red");
    feed.problem = error.status !== 401 && `Cannot update (${error.message}). The figures are stale; retrying.`;
  }
  show("problem", Object.values(feeds).find((each) => each.problem)?.problem ?? []);
}

async function poll() {
  const due = Object.values(feeds).filter((feed) => feed.due <= performance.now() && (feed.isRequested || !state.isPaused));
  if (due.length && !document.hidden && state.isSignedIn) await run(due.sort((a, b) => a.due - b.due)[0]);
  setTimeout(poll, REQUEST_GAP_MS);
}

byId("pause").onclick = () => {
  state.isPaused = !state.isPaused;
  show("pause", state.isPaused ? "Resume" : "Pause");
  request(feeds.live);
};
byId("tables").onclick = (event) => select(event.target.closest("button")?.value ?? state.selected);
byId("search").oninput = byId("faulty").onchange = () => turnTo(0, TYPING_MS);
byId("previous").onclick = () => state.overview && turnTo(state.overview.offset - state.overview.page_size);
byId("next").onclick = () => state.overview && turnTo(state.overview.offset + state.overview.page_size);
byId("defaults").onchange = showConfig;

requireSignIn({
  kind: (await links).find((link) => link.is_current)?.needs ?? "admin",
  probe: "admin/config",
  start() {
    state.isSignedIn = true;
    Object.values(feeds).forEach((feed) => request(feed));
  },
  stop() {
    state.isSignedIn = false;
    showStatus("signed out", "amber");
  },
});
poll();
