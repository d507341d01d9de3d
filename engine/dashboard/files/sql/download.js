// Saves the whole result of the last query as a file. The query runs again, in a request that may not write.
// The browser gets the file only after its last byte, so a failure leaves no part of one.

import { find, messageOf } from "../session.js";
import { bytes, show } from "../view.js";
import { cancellable, notice, post } from "./statement.js";

/** @type {Record<string, {accept: string, opening: string}>} Excel takes a file without a byte order mark for a legacy encoding. */
const FORMATS = {
  csv: { accept: "text/csv; uuids=text", opening: "\ufeff" },
  parquet: { accept: "application/vnd.apache.parquet", opening: "" },
};
/** The browser may still be copying the file when the click returns. */
const RELEASE_MS = 60_000;

let offered = "";

/** @param {string} sql The query whose result is shown, or empty if there is none. */
export function offerDownload(sql) {
  offered = sql;
  find("downloads", HTMLElement).hidden = !sql;
  show("downloaded");
}

/** @param {string} extension */
export function download(extension) {
  const { accept, opening } = FORMATS[extension];
  return cancellable("run", "cancel", async (signal) => {
    show("downloaded", "Downloading…");
    try {
      const content = await (await post({ sql: offered, read_only: true }, accept, signal)).blob();
      const file = new Blob([opening, content], { type: content.type });
      const name = `result-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.${extension}`;
      const href = URL.createObjectURL(file);
      Object.assign(document.createElement("a"), { href, download: name }).click();
      setTimeout(() => URL.revokeObjectURL(href), RELEASE_MS);
      show("downloaded", notice("green", `Downloaded ${name}, ${bytes(file.size)}`));
    } catch (error) {
      const causes = "the query failed after its first rows, the connection broke, or the browser has no room for the file";
      const cause = error instanceof TypeError ? `${causes}. nilas sql shows the error, and has no limit on size.` : messageOf(error);
      show("downloaded", signal.aborted ? notice("amber", "Cancelled. No file was saved.") : notice("red", `No file was saved: ${cause}`));
    }
  });
}
