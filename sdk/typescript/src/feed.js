// Follows the change feed as server-sent events, through outages of any length.

import { setTimeout as sleep } from "node:timers/promises";

import { NilasError, path } from "./http.js";
import { Rows, pages } from "./table.js";

/** @import { Server } from "./http.js" */

/**
 * @typedef {object} Commit
 * @property {number} seq
 * @property {string} table
 * @property {string} table_uuid
 * @property {string | null} snapshot_id
 * @property {string | null} parent_snapshot_id
 * @property {string | null} operation
 * @property {string} committed_at
 * @property {boolean} reset
 */

/** The server sends a heartbeat every 15 seconds. */
const SILENCE_SECONDS_MAX = 60;
const DELAY_MS_MIN = 100;
const DELAY_MS_MAX = 5000;

/**
 * Yields null after each connect. Without `resume`, each connection starts at the end of the feed.
 * @param {Server} server
 * @param {{table?: string, after?: number, signal?: AbortSignal, resume: boolean}} options
 * @returns {AsyncGenerator<Commit | null, void>}
 */
export async function* commits(server, { table, after, signal, resume }) {
  const options = { headers: { accept: "text/event-stream" }, timeout: SILENCE_SECONDS_MAX, signal };
  for (let delay = DELAY_MS_MIN; ; delay = Math.min(2 * delay, DELAY_MS_MAX)) {
    try {
      const { chunks } = await server.open("GET", path(["feed"], { table, after }), options);
      delay = DELAY_MS_MIN;
      let isFirst = true;
      for await (const { id, data } of events(chunks)) {
        if (isFirst) yield null;
        isFirst = false;
        if (id && resume) after = Number(id);
        if (data) yield JSON.parse(data);
      }
    } catch (error) {
      tolerate(error, signal);
    }
    await sleep(delay, undefined, { signal });
  }
}

/** @param {AsyncIterable<Uint8Array>} chunks */
async function* events(chunks) {
  const decoder = new TextDecoder();
  let incomplete = "";
  for await (const chunk of chunks) {
    const blocks = (incomplete + decoder.decode(chunk, { stream: true })).split("\n\n");
    incomplete = blocks.pop() ?? "";
    for (const block of blocks) {
      const lines = block.split("\n");
      const [id, data] = ["id:", "data:"].map((name) => lines.find((line) => line.startsWith(name))?.slice(name.length));
      yield { id, data };
    }
  }
}

/**
 * The feed only says when to look. The position is a snapshot, and within a delta the cursor of the next page.
 * @param {Server} platform
 * @param {Server} query
 * @param {{table: string, since?: import("./table.js").SnapshotId, signal?: AbortSignal}} options
 */
export async function* changes(platform, query, { table, since, signal }) {
  const fetchPage = pages(query, table, "delta", signal);
  /** @type {typeof fetchPage} */
  const fetchPatiently = async (parameters) => {
    for (;;) {
      try {
        return await fetchPage(parameters);
      } catch (error) {
        tolerate(error, signal);
      }
    }
  };
  for await (const commit of commits(platform, { table, signal, resume: false })) {
    // A compaction changes no row, and its parent may have expired already.
    if (commit?.operation === "replace" && since && commit.parent_snapshot_id === since) since = commit.snapshot_id;
    if (commit && commit.snapshot_id === since) continue;
    const rows = new Rows(await fetchPatiently({ since }), fetchPatiently);
    yield* rows;
    since = rows.snapshotId;
  }
}

/**
 * @param {unknown} error
 * @param {AbortSignal} [signal]
 */
function tolerate(error, signal) {
  signal?.throwIfAborted();
  if (!(error instanceof NilasError && error.isTemporary)) throw error;
  console.warn(`${error.message}; trying again`);
}
