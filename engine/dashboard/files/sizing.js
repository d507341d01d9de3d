// The plot of what the origin would have sent at other cache sizes.

import { bytes, counted, duration, element, empty, percent, show, small } from "./view.js";

/** @typedef {{factor: number, size_bytes: number, origin_bytes: number}} SizePoint */
/**
 * @typedef {object} SizeEstimate
 * @property {string} tier
 * @property {number} seconds
 * @property {number} sampled_share
 * @property {number} dropped_samples
 * @property {number} served_bytes
 * @property {number} first_read_bytes
 * @property {SizePoint[]} sizes
 */

/**
 * @param {SizeEstimate | null} estimate
 * @param {boolean} isMember Of a cluster, whose members fetch for each other's clients.
 */
export function showSizing(estimate, isMember) {
  const highest = Math.max(1, ...(estimate?.sizes ?? []).map((point) => point.origin_bytes));
  if (!estimate || (!estimate.served_bytes && highest === 1)) {
    show("sizing-note");
    return show("sizing", empty(estimate ? "No data has been read." : "monitoring.size_estimate is off."));
  }
  const columns = estimate.sizes.map((point) => column(estimate, point, highest, isMember));
  const key = (/** @type {string} */ kind, /** @type {string} */ text) => element("span", {}, element("i", { class: `swatch ${kind}` }), text);
  const legend = [key("first", `First reads, ${bytes(estimate.first_read_bytes)}`), key("again", "Fetched again after eviction")];
  show("sizing", element("ol", {}, columns), element("p", { class: "legend" }, legend));
  const budget = estimate.tier === "disk" ? "the devices' data budget, with memory in proportion" : "the memory's data budget";
  const source = isMember
    ? "It covers this member's keys; nilas status adds up all members."
    : `Percentages are what the origin is spared of the ${bytes(estimate.served_bytes)} that clients read.`;
  const dropped = estimate.dropped_samples ? ` It may be low: ${counted(estimate.dropped_samples, "sample")} got lost.` : "";
  show("sizing-note", `Simulated over the last ${duration(Math.max(1, estimate.seconds))}. Sizes are ${budget}. ${source}${dropped}`);
}

/** @type {(estimate: SizeEstimate, point: SizePoint, highest: number, isMember: boolean) => HTMLElement} */
function column({ first_read_bytes: first, served_bytes: served }, { factor, size_bytes: size, origin_bytes: fetched }, highest, isMember) {
  const part = (/** @type {string} */ kind, /** @type {number} */ amount) => element("i", { class: kind, "--height": (amount / highest).toFixed(3) });
  const stack = element("span", { class: "column" }, element("b", {}, bytes(fetched)), part("again", fetched - first), part("first", first));
  const labels = [element("span", {}, factor === 1 ? "now" : `× ${factor}`), small(bytes(size))];
  if (!isMember) labels.push(small(percent(Math.max(0, 1 - fetched / served))));
  return element("li", factor === 1 ? { "aria-current": true } : {}, stack, labels);
}
