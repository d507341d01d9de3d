// Catalogs, and one page of tables.

import { residentBar, summaryText } from "./residency.js";
import { NONE, bar, byId, bytes, count, duration, element, pair, show, small, table, wrapped } from "./view.js";

export function showOverview({ catalogs, tables, matches, offset }, selected, residencies) {
  const headings = ["Catalog", "Tables warm", "Last commit seen", "Commit lag", "Oldest poll", "Polling faults"];
  const advice = "No catalog is watched. Add a [[catalog]] to the configuration to see tables and their heat.";
  show("catalogs", table(headings, catalogs.map(catalogRow), advice));
  byId("tables-card").hidden = byId("heat-card").hidden = !catalogs.length;
  const focused = byId("tables").querySelector(":focus")?.value;
  show("tables", tables.map((each) => tableItem(each, each.table === selected, residencies.get(each.table))));
  [...byId("tables").querySelectorAll("button")].find((button) => button.value === focused)?.focus({ preventScroll: true });
  show("matches", matches ? `${count(offset + 1)}–${count(offset + tables.length)} of ${count(matches)}` : "No tables match.");
  byId("previous").ariaDisabled = offset === 0;
  byId("next").ariaDisabled = offset + tables.length >= matches;
}

const ago = (seconds) => (seconds == null ? NONE : `${duration(Math.max(1, Math.round(seconds)))} ago`);

const catalogRow = ({ last_commit: commit, ...catalog }) => [
  [catalog.name, small(catalog.url)],
  `${count(catalog.tables_warm)} of ${count(catalog.tables)}`,
  commit ? [ago(commit.age_seconds), small(wrapped(commit.table))] : NONE,
  duration(commit?.lag_seconds),
  ago(catalog.oldest_poll_seconds),
  [
    catalog.error ? wrapped(catalog.error, "red") : wrapped("None now", "green"),
    small(`tables failing: ${count(catalog.tables_failing)} · failed requests: ${count(catalog.failures)}`),
  ],
];

function tableItem({ table: name, state, heat_bytes: heat, fault }, isSelected, residency) {
  const content = [pair(name, `${state === "warm" ? "" : `${state} · `}${bytes(heat)}`)];
  content.push(residency ? [residentBar(residency), small(summaryText(residency))] : [bar(0), small(NONE)]);
  if (fault) content.push(small(wrapped(fault, "red")));
  return element("li", {}, element("button", { type: "button", value: name, "aria-pressed": isSelected }, content.flat()));
}
