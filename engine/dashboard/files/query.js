// The query process's rate and cache hit ratios. A node without query.listen shows neither.

import { NONE, bar, byId, bytes, compact, count, element, percent, show, table, totals } from "./view.js";

const WINDOW_MS = 60_000;
let samples = [];

export function showQuery(page) {
  byId("query-card").hidden = byId("query-caches-card").hidden = !page;
  if (!page) return;
  show("query-url", page.url);
  if (page.error) {
    samples = [];
    show("query", totals([["State", "not responding", "red"]]));
    return show("query-caches", element("p", { class: "red" }, page.error));
  }
  // A count that has fallen means a restart.
  samples = [...samples.filter((each) => each.time_ms > page.time_ms - WINDOW_MS && each.queries <= page.queries), page];
  const [first] = samples;
  const rate = (1000 * (page.queries - first.queries)) / (page.time_ms - first.time_ms);
  show("query", totals([
    ["Queries, last minute", Number.isFinite(rate) ? `${compact(rate)}/s` : NONE],
    ["Running", count(page.running)],
    ["Since start", count(page.queries)],
  ]));
  show("query-caches", table(["Cache", "Hit ratio", "Hits", "Misses", "Size"], Object.entries(page.caches).map(cacheRow)));
}

function cacheRow([name, { hits, misses, size_bytes }]) {
  const ratio = hits / (hits + misses);
  return [name, [percent(ratio), bar(ratio, "blue")], count(hits), count(misses), bytes(size_bytes)];
}
