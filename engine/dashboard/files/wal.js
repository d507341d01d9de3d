// The node's WAL streams. A node without any shows no card.

import { NONE, bar, byId, bytes, element, show, table, wrapped } from "./view.js";

export function showWal(streams = []) {
  byId("wal-card").hidden = !streams.length;
  show("wal", table(["Stream", "State", "Durable", "Lag", "Not archived", "Log"], streams.map(row), ""));
}

function row(stream) {
  const problem = stream.upload_error ?? stream.error ?? stream.warning;
  const state = problem ? wrapped(`${stream.state}: ${problem}`, "red") : element("span", {}, stream.state);
  if (!stream.timeline) return [wrapped(stream.name), state, NONE, NONE, NONE, NONE];
  const log = [bytes(stream.log_bytes), bar(stream.log_bytes / stream.log_bytes_max, "blue")];
  return [wrapped(stream.name), state, stream.durable, bytes(stream.lag_bytes), bytes(stream.unarchived_bytes), log];
}
