// The SQL page's controls. It sends requests only when the user acts.

import "../header.js";
import { find, onChoice } from "../session.js";
import { requireSignIn } from "../sign_in.js";
import { show } from "../view.js";
import { describeTable, listTables, previewStatement, selectTable } from "./catalog.js";
import { download, offerDownload } from "./download.js";
import { append, appendAndRun, editor, runEditor } from "./editor.js";
import { clearHistory, openHistory, recall } from "./history.js";
import { upload } from "./upload.js";

const TYPING_MS = 250;
let typing = 0;
/** The access key whose work the page shows. */
let shownOwner = "";

async function refresh() {
  if (find("panels", HTMLElement).hidden) return;
  await listTables();
  describeTable();
}

async function run() {
  const statement = editor.value.slice(editor.selectionStart, editor.selectionEnd) || editor.value;
  await runEditor();
  if (!/^\s*SELECT\b/i.test(statement)) await refresh();
}

editor.onkeydown = (event) => {
  if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
  event.preventDefault();
  if (!event.repeat) run();
};
// The second click of a double click would repeat a quick write.
find("run", HTMLElement).onclick = (event) => event.detail > 1 || run();
find("refresh", HTMLElement).onclick = refresh;
find("search", HTMLElement).oninput = () => {
  clearTimeout(typing);
  typing = window.setTimeout(listTables, TYPING_MS);
};
find("preview", HTMLElement).onclick = () => appendAndRun(previewStatement());
find("upload", HTMLElement).onsubmit = (event) => {
  event.preventDefault();
  upload().then(refresh);
};
onChoice("tables", (choice) => {
  selectTable(choice);
  find("table-card", HTMLElement).scrollIntoView({ block: "nearest" });
});
onChoice("snapshots", (id) => appendAndRun(previewStatement(id)));
onChoice("history", (choice) => append(recall(choice)));
onChoice("downloads", download);
find("clear-history", HTMLElement).onclick = clearHistory;

/** Removes the work of the previous key. A key that signs in again continues where it was. */
function clear() {
  for (const id of ["cancel", "cancel-upload"]) find(id, HTMLElement).click();
  for (const id of ["tables", "outcome", "result", "uploaded"]) show(id);
  editor.value = find("search", HTMLInputElement).value = "";
  find("upload", HTMLFormElement).reset();
  offerDownload("");
  selectTable("");
}

requireSignIn({
  kind: "key",
  probe: "v1/queries",
  start(owner) {
    if (!owner || owner !== shownOwner) clear();
    shownOwner = owner;
    openHistory(owner);
    find("panels", HTMLElement).hidden = false;
    editor.focus();
    listTables();
  },
});
