// The editor, and the outcome of its statement. Rows appear only once it is known whether they are all.

import { ApiError, find, messageOf } from "../session.js";
import { bytes, count, counted, duration, element, show, small } from "../view.js";
import { offerDownload } from "./download.js";
import { remember } from "./history.js";
import { cancellable, cell, execute, isBusy, notice } from "./statement.js";

/** @typedef {import("./result.js").Result} Result */

const CONTEXT_CHARACTERS_MAX = 60;
const NUMERIC = /^(\w*int(eger)?|real|double|decimal\(.*\))$/;
const UNCERTAIN = "A write may still have been committed.";

export const editor = find("statement", HTMLTextAreaElement);
let appended = "";

/** Runs the selection, or else the whole text. */
export function runEditor() {
  const { value, selectionStart, selectionEnd } = editor;
  const [start, end] = selectionStart < selectionEnd ? [selectionStart, selectionEnd] : [0, value.length];
  return cancellable("run", "cancel", async (signal) => {
    const sql = value.slice(start, end);
    show("result");
    offerDownload("");
    remember(sql);
    show("outcome", "Running…");
    try {
      const result = await execute(sql, [], signal);
      showResult(result);
      if (result.isReadOnly) offerDownload(sql);
    } catch (error) {
      if (signal.aborted) return show("outcome", notice("amber", `Cancelled. ${UNCERTAIN}`));
      if (error instanceof ApiError) return show("outcome", notice("red", error.message), pointAt(error, value, start));
      const causes = 'The connection failed, or the query failed after its first rows; nilas-query logs why with log.level = "info".';
      show("outcome", notice("red", `No complete result arrived (${messageOf(error)}). ${causes} ${UNCERTAIN}`));
    }
  });
}

/** @param {string} sql */
export function appendAndRun(sql) {
  if (isBusy("run")) return find("cancel", HTMLElement).focus();
  append(sql);
  return runEditor();
}

/**
 * Adds a statement below what the user has written, in place of the one that was added last, and selects it.
 * @param {string} sql
 */
export function append(sql) {
  const written = (appended && editor.value.endsWith(appended) ? editor.value.slice(0, -appended.length) : editor.value).trimEnd();
  const above = written && `${written}\n\n`;
  appended = sql;
  editor.value = above + sql;
  editor.setSelectionRange(above.length, editor.value.length);
  editor.scrollTop = editor.scrollHeight;
  editor.focus();
}

/** @param {Result} result */
function showResult({ columns, rows, statistics }) {
  const styles = columns.map(({ type }) => (NUMERIC.test(type) ? { class: "number" } : {}));
  const head = columns.map(({ name, type }, index) => element("th", { scope: "col", ...styles[index] }, cell(name), small(type)));
  const body = rows.map((row, number) => {
    const cells = row.map((value, index) => element("td", styles[index], cell(value)));
    return element("tr", {}, element("th", { scope: "row" }, count(number + 1)), cells);
  });
  const headings = element("tr", {}, element("th", { scope: "col" }, "Row"), head);
  if (columns.length) show("result", element("table", {}, element("thead", {}, headings), element("tbody", {}, body)));
  const shown = counted(rows.length, "row");
  if (!statistics) {
    return show("outcome", notice("amber", `Incomplete: this page has room for only the first ${shown}. Download the result to get all.`));
  }
  const { elapsed_ms, files_read, bytes_read } = statistics;
  const time = elapsed_ms ? duration(elapsed_ms / 1000) : "under 1 ms";
  const reads = files_read ? `; read ${bytes(bytes_read)} from ${counted(files_read, "file")}` : "";
  show("outcome", notice("green", `${columns.length ? shown : "Done"} in ${time}${reads}`));
}

/**
 * Quotes the place of an error, and moves the caret there.
 * @param {ApiError} error Its position counts code points, from the start of the statement.
 * @param {string} text The editor's text when the statement was sent.
 * @param {number} start Where the statement starts in `text`.
 */
function pointAt({ position }, text, start) {
  if (!position) return [];
  const lines = text.slice(start).split("\n", position.line);
  const partial = [...(lines.pop() ?? "")].slice(0, position.column - 1).join("");
  const offset = start + [...lines, partial].join("\n").length;
  // A selection stays, so that the next run does not include other text.
  if (editor.value === text && editor.selectionStart === editor.selectionEnd) {
    editor.setSelectionRange(offset, offset);
    editor.focus();
  }
  const above = text.slice(0, offset).split("\n");
  const before = [...above[above.length - 1]];
  const [, word, after] = /^(\w+|.?)(.*)/u.exec(text.slice(offset, offset + CONTEXT_CHARACTERS_MAX)) ?? [];
  const excerpt = element("code", {}, before.slice(-CONTEXT_CHARACTERS_MAX).join(""), element("mark", {}, word || " "), after);
  return element("p", {}, `Line ${above.length}, column ${before.length + 1}: `, excerpt);
}
