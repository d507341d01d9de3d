// The list of tables and views, and the columns, definition, maintenance and snapshots of the selected one.

import { find, messageOf, request } from "../session.js";
import { NONE, bytes, clipped, count, counted, element, empty, show, table } from "../view.js";
import { cell, execute, notice, quotedName } from "./statement.js";

/** @typedef {import("./result.js").Row} Row */

const PREVIEW_ROWS = 100;
const TABLES = `SELECT table_catalog, table_schema, table_name, table_type FROM information_schema.tables
  WHERE strpos(lower(table_catalog || '.' || table_schema || '.' || table_name), lower($1)) > 0 ORDER BY 1, 2, 3`;
const COLUMNS = `SELECT column_name, data_type, lower(is_nullable), coalesce(comment, '') FROM information_schema.columns
  WHERE table_catalog = $1 AND table_schema = $2 AND table_name = $3 ORDER BY ordinal_position`;
const DEFINITION = `SELECT dialect, view_definition FROM information_schema.views
  WHERE table_catalog = $1 AND table_schema = $2 AND table_name = $3`;

/** The selected table's catalog, namespace, name and type as JSON, or empty. */
let selected = "";
// A newer request replaces the one in flight.
let listing = new AbortController();
let describing = new AbortController();

export async function listTables() {
  listing.abort();
  const { signal } = (listing = new AbortController());
  const search = find("search", HTMLInputElement).value.trim();
  try {
    const { rows, statistics } = await execute(TABLES, [search], signal);
    if (statistics && !search && !rows.some((row) => JSON.stringify(row) === selected)) selectTable("");
    show("tables", rows.map(listItem));
    if (!statistics) show("tables-note", `The first ${count(rows.length)} tables. Search to find others.`);
    else show("tables-note", rows.length || search ? counted(rows.length, "table") : "No tables yet. Upload a file to create one.");
  } catch (error) {
    if (!signal.aborted) show("tables-note", element("span", { class: "red" }, `Cannot list the tables: ${messageOf(error)}`));
  }
}

/** @param {Row} row */
function listItem(row) {
  const choice = JSON.stringify(row);
  const label = row.slice(0, 3).join(".") + (row[3] === "VIEW" ? " (view)" : "");
  const attributes = { type: "button", "data-choice": choice, "aria-pressed": choice === selected };
  return element("li", {}, element("button", attributes, clipped(label)));
}

/** @param {string} choice */
export function selectTable(choice) {
  selected = choice;
  for (const button of document.querySelectorAll("#tables button")) {
    button.ariaPressed = String(button.getAttribute("data-choice") === choice);
  }
  find("table-card", HTMLElement).hidden = !choice;
  show("columns", "Loading…");
  show("definition", "Loading…");
  show("maintenance", "Loading…");
  show("snapshots", "Loading…");
  describeTable();
}

export function describeTable() {
  describing.abort();
  describing = new AbortController();
  if (!selected) return;
  const [catalog, namespace, name, type] = JSON.parse(selected);
  for (const part of document.querySelectorAll("#table-card [data-type]")) {
    part.toggleAttribute("hidden", part.getAttribute("data-type") !== type);
  }
  show("table-name", `${catalog}.${namespace}.${name}`);
  fill("columns", COLUMNS, [catalog, namespace, name], (rows) =>
    table(["Name", "Type", "Nullable", "Comment"], rows.map((row) => row.map(cell)), "The columns cannot be read."));
  if (type === "VIEW") {
    fill("definition", DEFINITION, [catalog, namespace, name], (rows) =>
      table(["Dialect", "Query"], rows.map((row) => row.map(cell)), "The view no longer exists."));
    return;
  }
  const snapshots = `SELECT snapshot_id, committed_at, operation, summary
    FROM ${quotedName([catalog, namespace, `${name}$snapshots`])} ORDER BY sequence_number DESC, committed_at DESC`;
  fill("snapshots", snapshots, [], (rows) =>
    table(["ID", "Committed", "Operation", "Records added", "Data files"], rows.map(snapshotRow), "Nothing has been written yet."));
  showMaintenance([catalog, namespace, name]);
}

/** @param {string[]} name */
async function showMaintenance(name) {
  const { signal } = describing;
  try {
    const status = await (await request(`v1/tables/${encodeURIComponent(quotedName(name))}/maintenance`, { signal })).json();
    if (!status) return show("maintenance", empty("This table is not in the built-in catalog."));
    const headings = ["State", "Files", "Small files", "Snapshots", "History since", "Reclaimable", "Last maintenance"];
    const counts = [status.data_files, status.small_files, status.snapshots].map((it) => (it === null ? NONE : count(it)));
    const row = [status.state, ...counts, status.history_since ?? NONE, bytes(status.reclaimable_bytes), status.maintained_at ?? NONE];
    const causes = status.held_up_by.map((/** @type {string} */ cause) => notice("message amber", cause));
    show("maintenance", table(headings, [row], ""), causes);
  } catch (error) {
    if (!signal.aborted) show("maintenance", notice("message red", messageOf(error)));
  }
}

/**
 * @param {string} id
 * @param {string} sql
 * @param {string[]} params
 * @param {(rows: Row[]) => Node} render
 */
async function fill(id, sql, params, render) {
  const { signal } = describing;
  try {
    const { rows, statistics } = await execute(sql, params, signal);
    show(id, statistics ? [] : notice("amber", `Only the first ${count(rows.length)} are shown.`), render(rows));
  } catch (error) {
    if (!signal.aborted) show(id, notice("message red", messageOf(error)));
  }
}

/** @param {Row} row */
function snapshotRow([id, time, operation, summary]) {
  const counts = JSON.parse(summary ?? "{}");
  const button = element("button", { type: "button", class: "link", "data-choice": id }, id);
  return [button, time, operation ?? NONE, counts["added-records"] ?? NONE, counts["total-data-files"] ?? NONE];
}

/**
 * The query for the selected table's first rows.
 * @param {string} [snapshotId]
 */
export function previewStatement(snapshotId) {
  const version = snapshotId ? ` VERSION AS OF '${BigInt(snapshotId)}'` : "";
  return `SELECT * FROM ${quotedName(JSON.parse(selected).slice(0, 3))}${version} LIMIT ${PREVIEW_ROWS}`;
}
