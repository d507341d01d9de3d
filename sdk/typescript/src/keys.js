// Idempotency keys, which make it safe to repeat a request or a whole run.
//
// Within a run, a write's key holds its position among the writes to the same target. Reads and writes to other targets are
// not counted, so an attempt that makes more or fewer of those still arrives at the same keys.

import { createHash, randomUUID } from "node:crypto";

const COMMENT_OR_QUOTED = /("[^"]*")|--[^\n]*|\/\*.*?\*\/|'[^']*'/gs;
const WRITE = new RegExp(
  "(?:^|\\) ?)(?:insert|update|delete|merge|truncate|create(?: or replace)? table)\\b" +
    '(?: (?:into|overwrite|from|table|if not exists)\\b)* ?((?:"[^"]*"|[^\\s"(;])+)',
);

/**
 * A worker may install its own copy of this package. Both copies must count together.
 * @type {Map<string, number>}
 */
const positions = (/** @type {any} */ (globalThis)[Symbol.for("nilas.positions")] ??= new Map());

/**
 * The key of the next write to `target`. `name` replaces the position.
 * @param {string} target
 * @param {string} [name]
 * @returns {string}
 */
export function keyForWrite(target, name) {
  const prefix = process.env.NILAS_KEY_PREFIX;
  if (prefix === undefined) return name ?? randomUUID();
  if (name !== undefined && name !== null) return `${prefix}/key/${digest(`${target} ${name}`)}`;
  const position = (positions.get(target) ?? 0) + 1;
  positions.set(target, position);
  return `${prefix}/write/${digest(target)}/${position}`;
}

/** @param {string} text */
function digest(text) {
  return createHash("sha256").update(text).digest("hex").slice(0, 32);
}

/**
 * The target of a statement, or null for a read, and whether it may be sent twice with one key.
 * @param {string} sql
 */
export function classify(sql) {
  const bare = sql.replace(COMMENT_OR_QUOTED, (_, name) => name ?? " ");
  const words = bare.toLowerCase().trim().replace(/\s+/g, " ");
  const table = WRITE.exec(words)?.[1];
  if (/^[( ]*(select|values|show|describe|explain)\b/.test(words) || (words.startsWith("with") && !table)) {
    return { target: null, isRepeatable: true };
  }
  if (!table) return { target: "sql", isRepeatable: false };
  if (words.startsWith("create")) return { target: `create ${table}`, isRepeatable: false };
  return { target: `sql ${table}`, isRepeatable: true };
}
