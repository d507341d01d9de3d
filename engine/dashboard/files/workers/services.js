// The containers and the databases. Showing them wakes none.

import { NONE, bytes, count, duration, element, show, small, table, wrapped } from "../view.js";
import { localTime, selector } from "./runs.js";

/**
 * @typedef {object} Container
 * @property {string} name
 * @property {number} revision
 * @property {string} placement
 * @property {string} shape
 * @property {string} state
 * @property {keyof typeof SUSPENSIONS | null} suspension
 * @property {number} in_flight
 * @property {number} waiting
 * @property {string | null} error
 * @property {{state: string, memory_bytes: number}[]} replicas
 */
/**
 * @typedef {object} Database
 * @property {string} name
 * @property {string} placement
 * @property {string} state
 * @property {string | null} error
 * @property {number} connections
 * @property {string | null} wal
 * @property {string} durability
 * @property {boolean} follows_cluster
 * @property {string | null} last_backup_at
 * @property {number} retention_ms
 * @property {string[]} granted_to
 */

/** @type {Record<string, string>} All other states are ways to sleep. */
const COLOURS = { running: "green", starting: "blue", stopping: "blue", paused: "amber", failing: "red", failed: "red" };
const SUSPENSIONS = { snapshot: "sleeps on disk", freeze: "sleeps in memory", none: "cannot sleep" };

/** @param {Container | Database} service */
const stateCell = ({ state, error }) => [element("span", { class: COLOURS[state] ?? "muted" }, state), error ? wrapped(error, "red") : ""];

/**
 * @param {Container[]} containers
 * @param {string} selected
 */
export function showContainers(containers, selected) {
  const rows = containers.map((container) => [
    selector(container.name, selected),
    stateCell(container),
    String(container.revision),
    [container.shape, container.suspension ? small(SUSPENSIONS[container.suspension]) : ""],
    container.placement,
    replicasText(container.replicas.map(({ state }) => state)),
    count(container.in_flight),
    element("span", { class: container.waiting ? "amber" : "" }, count(container.waiting)),
    container.replicas.length ? bytes(container.replicas.reduce((sum, replica) => sum + replica.memory_bytes, 0)) : NONE,
  ]);
  show("containers", table(["Name", "State", "Revision", "Shape", "Placement", "Replicas", "In flight", "Waiting", "Reserved"], rows, ""));
}

/** @param {string[]} states */
function replicasText(states) {
  return [...new Set(states)].sort().map((state) => `${states.filter((each) => each === state).length} ${state}`).join(", ") || "0";
}

/**
 * @param {Database[]} databases
 * @param {string} selected
 */
export function showDatabases(databases, selected) {
  const rows = databases.map((database) => [
    selector(database.name, selected),
    stateCell(database),
    count(database.connections),
    database.placement,
    database.wal === "streaming" ? `streaming (${database.follows_cluster ? "default" : database.durability})` : (database.wal ?? NONE),
    localTime(database.last_backup_at),
    duration(database.retention_ms / 1000),
    wrapped(database.granted_to.join(", ") || NONE),
  ]);
  show("databases", table(["Name", "State", "Connections", "Placement", "WAL", "Last backup", "Retention", "Granted to"], rows, ""));
}
