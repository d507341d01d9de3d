// The statements that an access key has run in this browser. Those of a bearer token stay in memory.

import { find } from "../session.js";
import { clipped, element, show, small } from "../view.js";

/** @typedef {{sql: string, time: number}} Entry */

const ENTRIES_MAX = 100;
/** An origin has room for about five million characters, which all keys share. */
const CHARACTERS_MAX = 500_000;
const SHOWN_CHARACTERS_MAX = 300;
const TIME = new Intl.DateTimeFormat("sv-SE", { dateStyle: "short", timeStyle: "short" });

/** The item in storage, or empty. */
let item = "";
/** @type {Entry[]} Newest first. */
let entries = [];

/** Other tabs add entries too. */
function load() {
  if (!item) return;
  try {
    entries = JSON.parse(localStorage.getItem(item) ?? "[]").filter((/** @type {Entry} */ each) => each?.sql && each.time);
  } catch {
    entries = [];
  }
}

/** @param {Entry[]} next */
function save(next) {
  entries = next;
  try {
    if (item && next.length) localStorage.setItem(item, JSON.stringify(next));
    else if (item) localStorage.removeItem(item);
    showHistory();
  } catch {
    showHistory("The browser's storage is full, so the last statement was not saved.");
  }
}

function showHistory(note = entries.length ? "" : "The statements that you run appear here.") {
  show("history", entries.map(({ sql, time }, index) => {
    const label = clipped(sql.replace(/\s+/g, " ").slice(0, SHOWN_CHARACTERS_MAX), sql.slice(0, SHOWN_CHARACTERS_MAX));
    return element("li", {}, element("button", { type: "button", "data-choice": index }, label, small(TIME.format(time))));
  }));
  show("history-note", note || []);
  find("clear-history", HTMLElement).hidden = !entries.length;
}

/** @param {string} owner An access key, or empty. */
export function openHistory(owner) {
  [item, entries] = [owner && `history.${owner}`, []];
  load();
  showHistory();
}

/**
 * A part of a statement would mean something else, so one that is too long is left out.
 * @param {string} text
 */
export function remember(text) {
  const sql = text.trim();
  if (!sql) return;
  if (sql.length > CHARACTERS_MAX / 5) return showHistory("The last statement was too long to be kept.");
  load();
  let characters = 0;
  const all = [{ sql, time: Date.now() }, ...entries.filter((each) => each.sql !== sql)];
  save(all.slice(0, ENTRIES_MAX).filter((each) => (characters += each.sql.length) <= CHARACTERS_MAX));
}

/** @param {string} choice */
export const recall = (choice) => entries[Number(choice)].sql;

export const clearHistory = () => save([]);
