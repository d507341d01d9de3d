// Draws the workers as a graph, from triggers through workers to tables and queues, with their lag and failures.

import { count, counted, duration, element, shape, show } from "../view.js";

/**
 * @typedef {import("./deployments.js").Deployment} Deployment
 * @typedef {{deployment: string, kind: string, source: string, waiting: number, lag_seconds: number | null, stopped: string | null}} Subscription
 * @typedef {object} Status
 * @property {import("./deployments.js").Schedule[]} schedules
 * @property {import("./deployments.js").Summary[]} summaries
 * @property {Subscription[]} subscriptions
 * @property {string} catalog The default one.
 */
/**
 * @typedef {{state: string, colour: string, causes: string[], lag: string, failures: string}} Health
 * @typedef {{kind: string, name: string, health?: Health, inputs: Map<Box, boolean>, column: number, row: number}} Box
 *   An input is false if it is only read. A box without a kind keeps a place free for a line that passes its column.
 */

const COMMIT = "org.apache.iceberg.snapshot.committed";
// In pixels. A cell is a box and the gap after it.
const [BOX_WIDTH, BOX_HEIGHT, CELL_WIDTH, CELL_HEIGHT] = [168, 76, 200, 88];

/**
 * @param {Deployment} deployment
 * @param {Status} status
 * @returns {Health}
 */
export function healthOf({ name, state, incomplete }, { schedules, summaries, subscriptions }) {
  /** @param {{deployment: string}} each */
  const isOwn = (each) => each.deployment === name;
  const { waiting = 0, failed = 0, set_aside = 0, retrying = 0, oldest_waiting_seconds = 0 } = summaries.find(isOwn) ?? {};
  const [schedule, own] = [schedules.find(isOwn), subscriptions.filter(isOwn)];
  const causes = own.flatMap(({ stopped }) => stopped ?? []);
  const lags = [oldest_waiting_seconds, ...own.map(({ lag_seconds }) => lag_seconds ?? 0)];
  if (schedule?.blocked_by) causes.push(`the schedule waits for run ${schedule.blocked_by}; retry it, or deploy a later start`);
  if (schedule?.next_tick && schedule.catchup === "sequential") lags.push((Date.now() - Date.parse(schedule.next_tick)) / 1000);
  const backlog = Math.max(waiting, own.reduce((sum, each) => sum + each.waiting, 0));
  const behind = Math.floor(Math.max(...lags));
  const lag = [backlog && `${count(backlog)} waiting`, behind && `${duration(behind)} behind`].filter(Boolean).join(", ");
  const lasting = set_aside >= failed ? set_aside && `${count(set_aside)} set aside` : `${count(failed)} failed in 24 h`;
  const failures = [lasting, retrying && `${count(retrying)} retrying`].filter(Boolean).join(", ");
  const problem = causes.length ? "blocked" : "incomplete";
  if (incomplete) causes.push(incomplete);
  if (causes.length) return { state: state === "active" ? problem : state, colour: "red", causes, lag, failures };
  return { state, colour: state === "active" && !failures ? "green" : "amber", causes, lag, failures };
}

/**
 * A problem of a worker. The server puts the commands that solve it in backticks.
 * @param {string} text
 */
export const mark = (text) =>
  element("p", { class: "red" }, text.split(/`(nilas [^`]+)`/).map((piece, index) => (index % 2 ? element("code", { class: "command" }, piece) : piece)));

/**
 * @param {Deployment[]} workers
 * @param {Status} status
 */
function graph(workers, status) {
  /** @type {Map<string, Box>} */
  const boxes = new Map();
  /** @type {(kind: string, name: string, owner?: string) => Box} */
  const box = (kind, name, owner = "") => {
    const key = `${kind} ${owner} ${name}`;
    const found = boxes.get(key) ?? { kind, name, inputs: new Map(), column: -1, row: 0 };
    boxes.set(key, found);
    return found;
  };
  /** @type {(worker: string, trigger: Record<string, string>) => Box} */
  const origin = (worker, { kind, cron, queue, event_type, source, subject }) => {
    if (kind === "cron") return box("schedule", cron, worker);
    if (kind === "webhook") return box(kind, `/v1/hooks/${worker}`);
    if (kind === "queue") return box(kind, queue);
    const publisher = source?.split("/")[2];
    if (event_type === COMMIT && subject) return box("table", publisher === status.catalog ? subject : `${publisher}.${subject}`);
    const event = box(kind, event_type === COMMIT ? "any commit" : event_type, source ?? "");
    if (source?.startsWith("/deployments/") && workers.some(({ name }) => name === publisher)) event.inputs.set(box("worker", publisher), true);
    return event;
  };
  for (const deployment of workers) {
    const { name, record: { triggers, outputs, grants } } = deployment;
    const worker = Object.assign(box("worker", name), { health: healthOf(deployment, status) });
    const written = [...Object.values(outputs).map(({ table }) => table), ...grants.write];
    for (const table of grants.read.filter((each) => !written.includes(each))) worker.inputs.set(box("table", table), false);
    for (const trigger of triggers) worker.inputs.set(origin(name, trigger), true);
    for (const table of written) box("table", table).inputs.set(worker, true);
    for (const queue of grants.queues) box("queue", queue).inputs.set(worker, true);
  }
  return [...boxes.values()];
}

/**
 * Puts a box to the right of its inputs. Reads and events can form cycles, whose last line is left out.
 * @param {Box} box
 * @param {Box[]} path
 */
function chooseColumn(box, path) {
  if (box.column >= 0) return;
  for (const input of box.inputs.keys()) {
    if (path.includes(input)) box.inputs.delete(input);
    else chooseColumn(input, [...path, box]);
  }
  box.column = Math.max(box.health ? 1 : 0, ...[...box.inputs.keys()].map(({ column }) => column + 1));
}

/**
 * Places each box level with its first input, or as near below as there is room.
 * @param {Box[]} boxes Gains the places of long lines.
 */
function arrange(boxes) {
  for (const box of boxes) chooseColumn(box, []);
  for (const box of boxes) {
    for (const [input, isFlow] of [...box.inputs].filter(([{ column }]) => column < box.column - 1)) {
      const passage = { kind: "", name: "", inputs: new Map([[input, isFlow]]), column: box.column - 1, row: 0 };
      box.inputs.delete(input);
      box.inputs.set(passage, isFlow);
      boxes.push(passage);
    }
  }
  for (let column = 0; boxes.some((box) => box.column >= column); column++) {
    const members = boxes.filter((box) => box.column === column);
    for (const box of members) box.row = Math.min(boxes.length, ...[...box.inputs.keys()].map(({ row }) => row));
    let free = 0;
    for (const box of members.sort((one, other) => one.row - other.row)) {
      box.row = box.inputs.size ? Math.max(free, box.row) : free;
      free = box.row + 1;
    }
  }
}

/** @param {Box} box */
function linesTo(box) {
  return [...box.inputs].map(([input, isFlow]) => {
    const [left, right] = [input.column * CELL_WIDTH + BOX_WIDTH, box.column * CELL_WIDTH];
    const [from, to] = [input, box].map(({ row }) => row * CELL_HEIGHT + BOX_HEIGHT / 2);
    const end = box.kind ? "h7 m-5 -4 l5 4 l-5 4" : `h${BOX_WIDTH + 8}`;
    return shape("path", { class: isFlow ? "" : "read", d: `M${left} ${from} C${left + 16} ${from} ${left + 8} ${to} ${right - 8} ${to} ${end}` });
  });
}

/**
 * @param {Box} box
 * @param {string} selected
 */
function drawBox({ kind, name, health, column, row }, selected) {
  const place = { "--left": `${column * CELL_WIDTH}px`, "--top": `${row * CELL_HEIGHT + BOX_HEIGHT / 2}px` };
  /** @type {(text: string, style: string) => Element} */
  const line = (text, style) => element("span", { class: `clip ${style}`, title: text }, text);
  if (!health) return element("div", { class: "box", ...place }, line(kind, "muted"), line(name, "name"));
  const { state, colour, lag, failures } = health;
  const choice = { id: `box-${name}`, type: "button", "data-choice": name, "aria-pressed": name === selected };
  return element("button", { class: `box ${colour}`, ...choice, ...place }, line(name, "name"), line(state, ""), line(lag, "muted"), line(failures, "red"));
}

/**
 * @param {Deployment[]} workers At least one.
 * @param {Status} status
 * @param {string} selected
 */
export function showPipeline(workers, status, selected) {
  const boxes = graph(workers, status);
  arrange(boxes);
  const size = {
    "--width": `${Math.max(...boxes.map(({ column }) => column)) * CELL_WIDTH + BOX_WIDTH}px`,
    "--height": `${Math.max(...boxes.map(({ row }) => row)) * CELL_HEIGHT + BOX_HEIGHT}px`,
    "--box-width": `${BOX_WIDTH}px`,
  };
  const drawn = boxes.filter(({ kind }) => kind).sort((one, other) => one.row - other.row || one.column - other.column);
  const lines = shape("svg", { "aria-hidden": true }, boxes.flatMap(linesTo));
  show("pipeline", element("div", size, lines, drawn.map((box) => drawBox(box, selected))));
  show("pipeline-name", `of ${counted(workers.length, "worker")}; a dashed line is a table that is only read`);
  show("blocked", drawn.flatMap(({ name, health }) => health?.causes.map((cause) => mark(`${name}: ${cause}`)) ?? []));
}
