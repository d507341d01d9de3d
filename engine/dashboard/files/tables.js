// Catalogs, one page of tables, and the heat map of the selected table.

import { NONE, bar, byId, bytes, clipped, count, counted, duration, element, empty, pair, percent, show, small, table, wrapped } from "./view.js";

export function showOverview({ catalogs, tables, matches, offset, heat_bytes_max }, selected) {
  const headings = ["Catalog", "Tables warm", "Last commit seen", "Commit lag", "Oldest poll", "Polling faults"];
  const advice = "No catalog is watched. Add a [[catalog]] to the configuration to see tables and their heat.";
  show("catalogs", table(headings, catalogs.map(catalogRow), advice));
  byId("tables-card").hidden = byId("heat-card").hidden = !catalogs.length;
  const focused = byId("tables").querySelector(":focus")?.value;
  show("tables", tables.map((each) => tableItem(each, each.table === selected, heat_bytes_max)));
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

function tableItem({ table: name, state, heat_bytes: heat, fault }, isSelected, heatMax) {
  const content = [pair(name, `${state === "warm" ? "" : `${state} · `}${bytes(heat)}`), bar(heat / heatMax)];
  if (fault) content.push(small(wrapped(fault, "red")));
  return element("li", {}, element("button", { type: "button", value: name, "aria-pressed": isSelected }, content));
}

export function showHeat(name, report) {
  const heat = report?.tables[0];
  show("heat-table", name ?? "");
  if (!heat?.partitions.length) {
    show("heat-note");
    return show("heat", empty(name ? "No reads of this table's data have been recorded." : "Select a table."));
  }
  const hottest = Math.max(1, ...heat.partitions.flatMap((partition) => partition.columns.map((column) => column.bytes)));
  const heading = (scope, text) => element("th", { scope }, clipped(text));
  const row = (label, whole, scale) =>
    element("tr", {}, heading("row", label), whole.columns.map((column) => cell(column, scale)), cell(whole));
  const names = ["Partition", ...heat.columns.map((column) => column.name), "All columns"];
  const head = element("thead", {}, element("tr", {}, names.map((text) => heading("col", text))));
  const rows = heat.partitions.map((partition) => row(partition.name || "(unpartitioned)", partition, hottest));
  show("heat", element("table", {}, head, element("tbody", {}, rows, row("All partitions", heat))));
  const omitted = heat.files_left_out ? `, not counting ${counted(heat.files_left_out, "more file")}` : "";
  show("heat-note", `${residency(heat)}${omitted}. The hottest partitions and columns are shown; heat halves every ${duration(report.half_life_seconds)}.`);
}

const residency = ({ resident_bytes: resident, size_bytes: size }) =>
  size ? `${percent(resident / size)} of ${bytes(size)} resident` : "Residency not measured";

// Totals have no `hottest`, and no colour.
function cell(heat, hottest) {
  const look = hottest && heat.bytes ? { "--heat": percent(Math.sqrt(heat.bytes / hottest)) } : { class: hottest ? "unread" : "total" };
  const resident = heat.size_bytes ? bar(heat.resident_bytes / heat.size_bytes) : [];
  const spoken = element("span", { class: "spoken" }, ` read, ${residency(heat)}`);
  return element("td", { ...look, title: residency(heat) }, bytes(heat.bytes), spoken, resident);
}
