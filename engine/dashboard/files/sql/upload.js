// The upload form. A file is streamed from disk and becomes one commit.

import { ApiError, find, messageOf, request } from "../session.js";
import { bytes, counted, show } from "../view.js";
import { cancellable, newIdempotencyKey, notice } from "./statement.js";

/** @typedef {{table: string, rows: number, created: boolean, replayed: boolean, detected: {notes?: string[]}}} Loaded */

const chooser = find("file", HTMLInputElement);
/** Kept until an upload is known to have succeeded, so that repeating an interrupted one adds no rows twice. */
let pending = { file: "", key: "" };

export function upload() {
  return cancellable("send", "cancel-upload", async (signal) => {
    const file = chooser.files?.[0];
    if (!file) return;
    const identity = JSON.stringify([file.name, file.size, file.lastModified]);
    if (pending.file !== identity) pending = { file: identity, key: newIdempotencyKey() };
    show("uploaded", `Loading ${bytes(file.size)}…`);
    try {
      const response = await request(uploadPath(), { method: "POST", headers: { "idempotency-key": pending.key }, body: file, signal });
      showLoaded(await response.json());
      pending.file = chooser.value = "";
    } catch (error) {
      if (error instanceof ApiError) return show("uploaded", notice("red", error.message));
      if (!(await isReadable(file))) {
        chooser.value = "";
        return show("uploaded", notice("red", "The file has changed or cannot be read. Choose it again."));
      }
      const cause = signal.aborted ? "Cancelled." : `The upload failed (${messageOf(error)}).`;
      show("uploaded", notice("amber", `${cause} The file was loaded whole or not at all. Pressing Upload again will not load it twice.`));
    }
  });
}

/**
 * A browser refuses to read a file that was edited after it was chosen.
 * @param {File} file
 */
const isReadable = (file) => file.slice(0, 1).arrayBuffer().then(() => true, () => false);

function uploadPath() {
  // As in SQL, letter case counts only within double quotes.
  const pieces = find("target", HTMLInputElement).value.trim().split('"');
  const name = pieces.map((piece, index) => (index % 2 ? piece : piece.replace(/[A-Z]/g, (letter) => letter.toLowerCase()))).join('"');
  const options = new URLSearchParams({ create: String(find("create", HTMLInputElement).checked) });
  for (const line of find("options", HTMLTextAreaElement).value.split("\n").filter((each) => each.trim())) {
    const [option, ...rest] = line.split("=");
    const value = rest.join("=");
    // A delimiter can be a space.
    options.append(option.trim(), value.trim() || value);
  }
  return `v1/ingest/${encodeURIComponent(name)}?${options}`;
}

/** @param {Loaded} loaded */
function showLoaded({ table, rows, created, replayed, detected: { notes = [], ...settings } }) {
  const added = counted(rows, "row");
  const outcome = created ? `Created ${table} with ${added}.` : `Appended ${added} to ${table}.`;
  const detected = Object.entries(settings).map(([name, value]) => `${name} ${JSON.stringify(value)}`);
  show(
    "uploaded",
    notice("green", replayed ? `The earlier attempt had loaded ${added} into ${table}.` : outcome),
    notice("note", `Read with ${detected.join(", ")}`),
    notes.map((note) => notice("amber", note)),
  );
}
