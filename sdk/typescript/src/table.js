// Reads and appends without SQL.

import { json, path } from "./http.js";
import { lines } from "./json.js";
import { keyForWrite } from "./keys.js";
import { checkOptions } from "./options.js";
import { decode } from "./values.js";

/** @import { Server } from "./http.js" */
/** @import { Result, RowsToWrite } from "./values.js" */
/** @typedef {string | bigint | null} SnapshotId */
/** @typedef {Result & {snapshot_id: string | null, next_cursor: string | null}} Page */
/** @typedef {(parameters: Record<string, unknown>) => Promise<Page>} FetchPage */

const PAGE_ROWS = 10_000;

/**
 * @param {Server} server
 * @param {string} table
 * @param {"rows" | "delta"} route
 * @param {AbortSignal} [signal]
 * @returns {FetchPage}
 */
export function pages(server, table, route, signal) {
  return async (parameters) => {
    const target = path(["tables", table, route], { limit: PAGE_ROWS, ...parameters });
    return json(await server.request("GET", target, { signal }));
  };
}

/** Rows up to one snapshot. `for await` fetches them page by page. */
export class Rows {
  #first;
  #fetchPage;

  /**
   * @param {Page} first
   * @param {FetchPage} fetchPage
   */
  constructor(first, fetchPage) {
    this.#first = first;
    this.#fetchPage = fetchPage;
    /** The `since` for the changes after these rows. */
    this.snapshotId = first.snapshot_id;
  }

  async *[Symbol.asyncIterator]() {
    let page = this.#first;
    yield* decode(page);
    while (page.next_cursor) {
      page = await this.#fetchPage({ cursor: page.next_cursor });
      yield* decode(page);
    }
  }

  async toArray() {
    const rows = [];
    for await (const row of this) rows.push(row);
    return rows;
  }
}

export class Table {
  #server;

  /**
   * @param {Server} server
   * @param {string} name
   */
  constructor(server, name) {
    this.#server = server;
    this.name = name;
  }

  /**
   * The columns, and the current snapshot's ID, parent, time, operation and summary.
   * @returns {Promise<{snapshot_id: string | null, columns: Result["columns"], [name: string]: any}>}
   */
  async snapshot() {
    return json(await this.#server.request("GET", path(["tables", this.name, "snapshot"])));
  }

  /**
   * The current rows. `filter` is a SQL condition.
   * @param {{columns?: string[], filter?: string}} options
   */
  async rows(options = {}) {
    const { columns, filter } = checkOptions(options, ["columns", "filter"]);
    const names = columns?.map((name) => `"${name.replaceAll('"', '""')}"`).join(",");
    const fetchPage = pages(this.#server, this.name, "rows");
    return new Rows(await fetchPage({ columns: names, filter }), fetchPage);
  }

  /**
   * The rows that commits after the snapshot `since` changed, with `_change_type` and `_commit_snapshot_id`.
   * @param {SnapshotId} [since]
   * @param {SnapshotId} [until]
   */
  async delta(since, until) {
    const fetchPage = pages(this.#server, this.name, "delta");
    return new Rows(await fetchPage({ since, until }), fetchPage);
  }

  /**
   * Commits an object, or an iterable of them.
   * @param {RowsToWrite} rows
   * @param {{key?: string}} options
   * @returns {Promise<{rows: number, snapshot_id: string | null, replayed: boolean}>}
   */
  async append(rows, options = {}) {
    const { key } = checkOptions(options, ["key"]);
    const headers = { "idempotency-key": keyForWrite(`table ${this.name}`, key), "content-type": "application/x-ndjson" };
    const body = Buffer.concat(Array.from(lines(rows), (chunk) => Buffer.from(chunk)));
    if (!body.length) return { rows: 0, snapshot_id: null, replayed: false };
    const result = json(await this.#server.request("POST", path(["ingest", this.name], { format: "jsonl" }), { body, headers }));
    return { rows: result.rows, snapshot_id: result.snapshot_id, replayed: result.replayed };
  }
}
