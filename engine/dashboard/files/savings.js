// Signed savings, and the panel of tables that /admin/savings feeds.

import { bytes, compact, element, percent, show, table, wrapped } from "./view.js";

/** @typedef {{bytes: number, requests: number, money: number, currency: string}} Savings */
/**
 * @typedef {object} Row
 * @property {string | null} table
 * @property {string} location
 * @property {number} served_bytes
 * @property {number} missed_bytes
 * @property {number} origin_bytes
 * @property {number} warming_bytes
 * @property {Savings} savings
 */

// Rows at each end: the largest losses, and the largest savings.
const ROWS_MAX = 4;

/** @param {Savings} savings */
export const moneyText = ({ money, currency }) =>
  `${money.toLocaleString("en", { minimumFractionDigits: 2, maximumFractionDigits: Math.abs(money) < 1 ? 4 : 2, signDisplay: "negative" })} ${currency}`;

/** @type {(amount: number, text: string) => HTMLElement} */
const signed = (amount, text) => element("span", { class: amount < 0 ? "red" : "" }, text);

/** @param {{tables: Row[]}} page */
export function showSavings({ tables }) {
  const rows = tables.filter((_, index) => index < ROWS_MAX || index >= tables.length - ROWS_MAX).map((row) => [
    wrapped(row.table ?? row.location),
    percent(Math.max(0, 1 - row.missed_bytes / row.served_bytes)),
    bytes(row.served_bytes),
    bytes(row.origin_bytes),
    bytes(row.warming_bytes),
    signed(row.savings.bytes, bytes(row.savings.bytes)),
    signed(row.savings.requests, compact(row.savings.requests)),
    signed(Number(row.savings.money.toFixed(4)), moneyText(row.savings)),
  ]);
  const headings = ["Table", "Hit ratio", "Served", "Fetched", "Of which warming", "Transfer saved", "Requests saved", "Cost saved"];
  show("savings", table(headings, rows, "No table has been read."));
}
