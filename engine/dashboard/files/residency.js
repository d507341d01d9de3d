// What is warm: a table's hit ratio, balance and resident share, and the map of its partitions and columns.

import { NONE, bytes, clipped, count, duration, element, empty, percent, show } from "./view.js";

/**
 * A table, a partition, a column, or a column of a partition.
 * @typedef {object} Part
 * @property {string} name
 * @property {number} size_bytes
 * @property {number} memory_bytes
 * @property {number} disk_bytes
 * @property {number} peer_bytes
 * @property {number} heat_bytes
 * @property {number} served_bytes
 * @property {number} missed_bytes
 * @property {number} origin_bytes
 * @property {Part[]} [columns]
 */
/** @typedef {Part & {partitions: Part[], files: number, measured_files: number}} Table */

/** @type {(part: Part) => number} */
const residentShare = (part) => (part.memory_bytes + part.disk_bytes + part.peer_bytes) / part.size_bytes;
/** @type {(part: Part) => string} */
const hitRatio = (part) => percent(1 - part.missed_bytes / part.served_bytes);
/** @type {(part: Part) => number} */
const balance = (part) => part.served_bytes - part.origin_bytes;
/** @type {(part: Part) => string} */
const balanceText = (part) => (part.served_bytes || part.origin_bytes ? `${balance(part) > 0 ? "+" : ""}${bytes(balance(part))}` : NONE);
/** @type {(part: Part) => string} */
const residentText = (part) => (part.size_bytes ? `${percent(residentShare(part))} of ${bytes(part.size_bytes)} resident` : "no data files known");

/** @type {[string, (part: Part) => string][]} */
const MEASURES = [["Hit ratio", hitRatio], ["Balance", balanceText], ["Resident", (part) => percent(residentShare(part))]];

/** @type {(part: Part) => string} */
function tiersText(part) {
  /** @type {[number, string][]} */
  const tiers = [[part.memory_bytes, "in memory"], [part.disk_bytes, "only on the device"], [part.peer_bytes, "on other members"]];
  const held = tiers.filter(([amount]) => amount).map(([amount, place]) => `${bytes(amount)} ${place}`);
  return residentText(part) + (held.length ? `: ${held.join(", ")}` : "");
}

/** @type {(part: Part) => HTMLElement} */
export function residentBar(part) {
  const end = (/** @type {number} */ amount) => `${((100 * amount) / part.size_bytes || 0).toFixed(1)}%`;
  const local = part.memory_bytes + part.disk_bytes;
  return element("span", { class: "bar tiers", "--memory": end(part.memory_bytes), "--disk": end(local), "--share": end(local + part.peer_bytes) });
}

/** @type {(table: Table) => string} */
export function summaryText(table) {
  const resident = (table.size_bytes && table.measured_files < table.files ? "about " : "") + residentText(table);
  return table.served_bytes || table.origin_bytes ? `hit ratio ${hitRatio(table)} · balance ${balanceText(table)} · ${resident}` : resident;
}

/** @type {(name: string | null, report?: {tables: Table[], half_life_seconds: number}) => void} */
export function showResidency(name, report) {
  const table = report?.tables[0];
  show("heat-table", name ?? "");
  if (!report || !table?.partitions.length) {
    show("heat-note");
    return show("heat", empty(name ? "No data files of this table are known." : "Select a table."));
  }
  const columns = table.columns ?? [];
  const hottest = Math.max(1, ...table.partitions.flatMap((partition) => (partition.columns ?? []).map((column) => column.heat_bytes)));
  const heading = (/** @type {string} */ scope, /** @type {string} */ text) => element("th", { scope }, clipped(text));
  /** @type {(label: string, whole: Part, scale?: number) => HTMLElement} */
  const row = (label, whole, scale) =>
    element("tr", {}, heading("row", label), MEASURES.map(([, text]) => figure(text, whole)), cell(whole), (whole.columns ?? []).map((it) => cell(it, scale)));
  const names = ["Partition", ...MEASURES.map(([title]) => title), "All columns", ...columns.map((column) => column.name)];
  const rows = table.partitions.map((partition) => row(partition.name || "(unpartitioned)", partition, hottest));
  const byColumn = MEASURES.map(([title, text]) =>
    element("tr", {}, element("th", { scope: "row", colspan: 1 + MEASURES.length }, `${title}, by column`), [table, ...columns].map((it) => figure(text, it))),
  );
  const head = element("thead", {}, element("tr", {}, names.map((text) => heading("col", text))));
  show("heat", element("table", {}, head, element("tbody", {}, rows, row("All partitions", table)), element("tfoot", {}, byColumn)));
  const sample = table.measured_files < table.files ? `, estimated from ${count(table.measured_files)} of ${count(table.files)} files` : "";
  show(
    "heat-note",
    `${tiersText(table)}${sample}. Hit ratio and balance (served less fetched) count data files since the node started. ` +
      `The hottest partitions and columns come first; heat halves every ${duration(report.half_life_seconds)}.`,
  );
}

/** @type {(text: (part: Part) => string, part: Part) => HTMLElement} */
const figure = (text, part) => element("td", { class: `plain ${text === balanceText && balance(part) < 0 ? "red" : ""}` }, text(part));

/**
 * Totals have no `hottest`, and no colour.
 * @type {(part: Part, hottest?: number) => HTMLElement}
 */
function cell(part, hottest) {
  const look = hottest && part.heat_bytes ? { "--heat": percent(Math.sqrt(part.heat_bytes / hottest)) } : { class: hottest ? "unread" : "total" };
  const title = `${tiersText(part)}\nHit ratio ${hitRatio(part)}, balance ${balanceText(part)}`;
  const spoken = element("span", { class: "spoken" }, ` read, ${residentText(part)}`);
  return element("td", { ...look, title }, bytes(part.heat_bytes), spoken, part.size_bytes ? residentBar(part) : []);
}
