// A scheduled worker's intervals as a grid, and the button that runs one again.
// Rows and columns are units of the calendar in the schedule's time zone, such as months and their days.

import { ApiError, find, messageOf, request } from "../session.js";
import { count, counted, element, empty, show, wrapped } from "../view.js";

/**
 * @typedef {{start: string, end: string, state: keyof typeof STATES, run: number | null}} Interval
 * @typedef {{created: number, retried: number, followers?: string[], next_commands?: string[], warnings?: string[]}} Backfill
 */

const STATES = {
  done: { symbol: "✓", colour: "green" },
  missing: { symbol: "?", colour: "muted" },
  stale: { symbol: "!", colour: "amber" },
  failed: { symbol: "✕", colour: "red" },
  running: { symbol: "…", colour: "blue" },
};
const HOUR_MS = 3_600_000;
// The first layout applies that the shortest interval is below. `cut` is where 2026-01-31 13:30 ends a row's name.
// A day can have 23 hours.
const LAYOUTS = [
  { belowMs: HOUR_MS, cut: 13, corner: "Hour / minute" },
  { belowMs: 23 * HOUR_MS, cut: 10, corner: "Day / hour" },
  { belowMs: 27 * 24 * HOUR_MS, cut: 7, corner: "Month / day" },
  { belowMs: Infinity, cut: 4, corner: "Year / month" },
];

const grid = find("intervals", HTMLElement);
const button = find("redo", HTMLElement);
/** The start of the grid's only stop for the Tab key. */
let tabStop = "";
let isSending = false;

/**
 * @param {string} timeZone
 * @returns {(time: string) => string}
 */
function formatter(timeZone) {
  try {
    const fields = /** @type {const} */ ({ year: "numeric", month: "2-digit", day: "2-digit", hour: "2-digit", minute: "2-digit" });
    const { format } = new Intl.DateTimeFormat("sv-SE", { ...fields, timeZone, timeZoneName: "shortOffset" });
    return (time) => format(new Date(time)).replace(/GMT(\+0)?$/, "UTC");
  } catch {
    // The browser does not know the zone.
    return formatter("UTC");
  }
}

/**
 * @param {Interval[]} intervals Oldest first.
 * @param {string} timeZone
 * @param {string} selected The start of one, or empty.
 */
export function showIntervals(intervals, timeZone, selected) {
  const format = formatter(timeZone);
  const chosen = intervals.find(({ start }) => start === selected);
  const isNew = !grid.firstChild || !intervals.some(({ start }) => start === tabStop);
  if (isNew) tabStop = (chosen ?? intervals.at(-1))?.start ?? "";
  show("intervals", intervals.length ? calendar(intervals, format, selected) : empty("No interval has been run or missed yet."));
  // The newest intervals are at the bottom.
  if (isNew) grid.scrollTop = grid.scrollHeight;
  show("intervals-legend", Object.entries(STATES).map(([name, { symbol, colour }]) => {
    const total = count(intervals.filter(({ state }) => state === name).length);
    return element("span", {}, element("b", { class: `cell ${colour}`, "aria-hidden": true }, symbol), ` ${total} ${name}`);
  }));
  find("interval", HTMLElement).hidden = !chosen;
  if (!chosen) return;
  const log = chosen.run === null ? " There is no run whose log could be shown." : "";
  show("interval-name", `${format(chosen.start)} to ${format(chosen.end)}: ${chosen.state}.${log}`);
  show("redo", chosen.state === "missing" ? "Run" : "Run again");
  button.ariaDisabled = String(isSending || chosen.state === "running");
}

/**
 * A cell has two intervals where clocks are set back.
 * @param {Interval[]} intervals
 * @param {(time: string) => string} format
 * @param {string} selected
 */
function calendar(intervals, format, selected) {
  const shortestMs = Math.min(...intervals.map(({ start, end }) => Date.parse(end) - Date.parse(start)));
  const { cut, corner } = LAYOUTS.find(({ belowMs }) => shortestMs < belowMs) ?? LAYOUTS[0];
  /** @type {Map<string, {column: string, node: Element}[]>} */
  const rows = new Map();
  for (const { start, state } of intervals) {
    const time = format(start);
    const [row, column, label] = [time.slice(0, cut), time.slice(cut + 1, cut + 3), `${time}: ${state}`];
    const names = { id: `interval-${start}`, "data-choice": start, "data-column": column, "aria-label": label, title: label };
    const marks = { class: `cell ${STATES[state].colour}`, "aria-pressed": start === selected, tabindex: start === tabStop ? 0 : -1 };
    const node = element("button", { type: "button", ...names, ...marks }, STATES[state].symbol);
    rows.set(row, [...(rows.get(row) ?? []), { column, node }]);
  }
  const columns = [...new Set([...rows.values()].flat().map(({ column }) => column))].sort();
  const head = element("tr", {}, [corner, ...columns].map((text) => element("th", { scope: "col" }, text)));
  const body = [...rows].map(([name, cells]) => {
    const at = (/** @type {string} */ column) => cells.filter((cell) => cell.column === column).map(({ node }) => node);
    return element("tr", {}, element("th", { scope: "row" }, name), columns.map((column) => element("td", {}, at(column))));
  });
  return element("table", {}, element("thead", {}, head), element("tbody", {}, body));
}

grid.addEventListener("focusin", ({ target }) => {
  if (!(target instanceof HTMLButtonElement)) return;
  tabStop = target.dataset.choice ?? "";
  for (const cell of grid.querySelectorAll("button")) cell.tabIndex = cell === target ? 0 : -1;
});

grid.onkeydown = (event) => {
  const cells = [...grid.querySelectorAll("button")];
  const index = cells.findIndex((cell) => cell === event.target);
  if (index < 0 || event.altKey) return;
  const column = cells.filter((cell) => cell.dataset.column === cells[index].dataset.column);
  const row = column.indexOf(cells[index]);
  /** @type {Record<string, HTMLElement | undefined>} */
  const targets = {
    ArrowLeft: cells[index - 1],
    ArrowRight: cells[index + 1],
    ArrowUp: column[row - 1],
    ArrowDown: column[row + 1],
    Home: cells[0],
    End: cells.at(-1),
  };
  if (!(event.key in targets)) return;
  event.preventDefault();
  targets[event.key]?.focus();
};

/**
 * @param {string} worker
 * @param {Interval} interval
 * @param {boolean} isRedo
 * @returns {Promise<Backfill>}
 */
async function backfill(worker, { start, end }, isRedo) {
  const body = JSON.stringify({ from: start, to: end, redo: isRedo });
  const options = { method: "POST", headers: { "content-type": "application/json" }, body };
  return (await request(`v1/deployments/${encodeURIComponent(worker)}/backfill`, options)).json();
}

/**
 * The server refuses any redo of a worker that appends. A plain backfill still runs an interval that its outputs lack.
 * @param {string} worker
 * @param {Interval} interval
 */
async function runAgain(worker, interval) {
  try {
    return await backfill(worker, interval, true);
  } catch (refusal) {
    const isLacking = interval.state === "missing" || interval.state === "failed";
    if (!(refusal instanceof ApiError && refusal.status === 409 && isLacking)) throw refusal;
    const plain = await backfill(worker, interval, false);
    if (plain.created + plain.retried === 0) throw refusal;
    return plain;
  }
}

/**
 * Asks the server to run an interval again, and shows its reply.
 * @param {string} worker
 * @param {Interval} interval
 */
export async function redo(worker, interval) {
  if (button.ariaDisabled === "true") return;
  [isSending, button.ariaDisabled] = [true, "true"];
  show("redone", "Sending…");
  try {
    showBackfill(worker, await runAgain(worker, interval));
  } catch (error) {
    const text = error instanceof ApiError ? `Not started: ${error.message}` : `No reply arrived (${messageOf(error)}). The run may have been queued.`;
    show("redone", wrapped(text, "red"));
  }
  isSending = false;
}

/**
 * @param {string} worker
 * @param {Backfill} backfill
 */
function showBackfill(worker, { created, retried, followers = [], next_commands = [], warnings = [] }) {
  const queued = created + retried;
  show(
    "redone",
    queued ? wrapped(`Queued ${counted(queued, "run")} of ${worker}.`, "green") : wrapped("The interval already has an unfinished run.", "amber"),
    warnings.map((warning) => wrapped(warning, "amber")),
    followers.length ? wrapped(`These workers follow by themselves: ${followers.join(", ")}`) : [],
    next_commands.length ? wrapped("When it has finished, update the workers that read its tables:", "amber") : [],
    next_commands.map((command) => element("p", {}, element("code", { class: "command" }, command))),
  );
}
