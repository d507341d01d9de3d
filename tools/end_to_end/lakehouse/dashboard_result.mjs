// Properties of the SQL page's result reader, on generated documents that arrive in random pieces.

import assert from "node:assert/strict";
import fs from "node:fs";

// Node would take the file for CommonJS.
const source = fs.readFileSync(new URL("../../../engine/dashboard/files/sql/result.js", import.meta.url), "base64");
const { readResult } = await import(`data:text/javascript;base64,${source}`);

const FRAGMENTS = ['"', "\\", "[", "]", "{", "}", ",", "\n", "😀", "null", '"rows":['];
let seed = 1;

/** @param {number} limit */
const below = (limit) => (seed = (seed * 48271) % 2147483647) % limit;
/** @type {<T>(length: number, make: () => T) => T[]} */
const list = (length, make) => Array.from({ length }, make);
const text = () => list(below(5), () => FRAGMENTS[below(FRAGMENTS.length)]).join("");

/** @returns {{json: string, shown: string | null}} */
function value() {
  const kind = below(5);
  if (kind < 2) {
    const shown = kind ? text() : null;
    return { json: JSON.stringify(shown), shown };
  }
  let json = `-922337203685477${below(9999)}`;
  if (kind === 3) json = `[${list(below(3), () => value().json)}]`;
  if (kind === 4) json = `{"rows":${value().json},"1":true}`;
  return { json, shown: json };
}

/** @type {(columns: object[], rows: string[]) => Buffer} */
const encode = (columns, rows) =>
  Buffer.from(`{"id":"q","columns":${JSON.stringify(columns)},"rows":[${rows}],"snapshots":[{}],"statistics":{"rows":${rows.length}}}`);

/** @param {Buffer} bytes */
function read(bytes) {
  let offset = 0;
  const body = new ReadableStream({
    pull(controller) {
      if (offset >= bytes.length) controller.close();
      else controller.enqueue(bytes.subarray(offset, (offset += 1 + below(1 + (bytes.length >> 2)))));
    },
  });
  return readResult(new Response(body));
}

for (let round = 0; round < 300; round++) {
  const columns = list(below(4), () => ({ name: text(), type: text() }));
  const rows = list(below(4), () => list(columns.length, value));
  const bytes = encode(columns, rows.map((row) => `[${row.map(({ json }) => json)}]`));
  const result = await read(bytes);
  assert.deepEqual([result.columns, result.statistics], [columns, { rows: rows.length }]);
  assert.deepEqual(result.rows, rows.map((row) => row.map(({ shown }) => shown)));
  await assert.rejects(read(bytes.subarray(0, below(bytes.length))));
}

for (const [width, sent, shown] of [[1, 1000, 1000], [1, 1001, 1000], [100, 301, 300]]) {
  const { rows, statistics } = await read(encode(list(width, () => ({})), list(sent, () => `[${list(width, () => 1)}]`)));
  assert.deepEqual([rows.length, Boolean(statistics)], [shown, sent === shown]);
}
