// Sends statements, and renders their values.

import { find, request } from "../session.js";
import { element } from "../view.js";
import { readResult } from "./result.js";

const SHOWN_CHARACTERS_MAX = 2000;

/** @param {string[]} parts */
export const quotedName = (parts) => parts.map((part) => `"${part.replaceAll('"', '""')}"`).join(".");

// crypto.randomUUID is missing without TLS.
export const newIdempotencyKey = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/**
 * @param {{sql: string, params?: string[], read_only?: boolean}} statement
 * @param {string} accept
 * @param {AbortSignal} signal
 */
export function post(statement, accept, signal) {
  // A browser repeats a request by itself if a connection that it reused closes without a response.
  const headers = { accept, "content-type": "application/json", "cache-control": "no-cache", "idempotency-key": newIdempotencyKey() };
  // The option affects only CSV.
  return request("v1/query?escape_formulas=true", { method: "POST", headers, body: JSON.stringify(statement), signal });
}

/**
 * @param {string} sql
 * @param {string[]} params
 * @param {AbortSignal} signal
 */
export async function execute(sql, params, signal) {
  const response = await post({ sql, params }, "application/json; uuids=text", signal);
  return { ...(await readResult(response)), isReadOnly: response.headers.get("x-nilas-read-only") === "true" };
}

/** @param {string | null} value */
export function cell(value) {
  if (value === null) return element("i", { class: "null" }, "NULL");
  const shown = element("bdi", { class: "value" }, value.slice(0, SHOWN_CHARACTERS_MAX));
  if (value.length > SHOWN_CHARACTERS_MAX) {
    const more = element("button", { type: "button" }, "Show the rest");
    more.onclick = () => shown.replaceChildren(value);
    shown.append("… ", more);
  }
  return shown;
}

/**
 * @param {string} colour
 * @param {string} text
 */
export const notice = (colour, text) => element("p", { class: colour }, text);

/** @param {string} buttonId */
export const isBusy = (buttonId) => find(buttonId, HTMLElement).ariaDisabled === "true";

/**
 * Does `work`, unless the button `startId` is still busy. The button `cancelId` aborts it.
 * @param {string} startId
 * @param {string} cancelId
 * @param {(signal: AbortSignal) => Promise<void>} work
 */
export async function cancellable(startId, cancelId, work) {
  const [start, cancel] = [find(startId, HTMLElement), find(cancelId, HTMLElement)];
  if (isBusy(startId)) return;
  const controller = new AbortController();
  cancel.onclick = () => controller.abort();
  [start.ariaDisabled, cancel.ariaDisabled] = ["true", "false"];
  try {
    await work(controller.signal);
  } finally {
    [start.ariaDisabled, cancel.ariaDisabled] = ["false", "true"];
  }
}
