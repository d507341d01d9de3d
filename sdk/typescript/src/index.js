// A client for Nilas, and the context of its workers.

export { Client, connect } from "./client.js";
export { Context } from "./context.js";
export { NilasError } from "./http.js";
export { Rows, Table } from "./table.js";

/** @typedef {import("./feed.js").Commit} Commit */
/** @typedef {import("./queue.js").Batch} Batch */
/** @typedef {import("./queue.js").Message} Message */
/** @typedef {import("./values.js").Row} Row */
