// The block devices that are open on this node. A node without [block] shows no card.

import { NONE, byId, bytes, count, microseconds, show, totals } from "./view.js";

const WINDOW_MS = 60_000;
let samples = [];

export function showBlock(node, timeMs) {
  byId("block-card").hidden = !node;
  if (!node) return;
  // A count that has fallen means a restart.
  samples = [...samples.filter((each) => each.timeMs > timeMs - WINDOW_MS && each.flushes <= node.flushes), { ...node, timeMs }];
  const flushes = node.flushes - samples[0].flushes;
  const problems = [
    ["Writes that waited, last minute", node.write_waits - samples[0].write_waits],
    ["Failed origin requests, last minute", node.origin_failures - samples[0].origin_failures],
    ["Reads of damaged data", node.damaged_reads],
  ];
  show("block", totals([
    ["Open devices", count(node.open_devices)],
    ["Connections", count(node.clients)],
    ["Mean flush, last minute", flushes ? microseconds((node.flush_micros - samples[0].flush_micros) / flushes) : NONE],
    ["Dirty", bytes(node.dirty_bytes)],
    ["Stored", bytes(node.stored_bytes)],
    ...problems.filter(([, value]) => value > 0).map(([name, value]) => [name, count(value), "red"]),
  ]));
}
