// `node run.js MAIN` loads a worker's file and calls its `worker(ctx)`. A file that exports none runs as a script.

import { basename, resolve } from "node:path";
import { pathToFileURL } from "node:url";

import { Context } from "./context.js";

const EXIT_WITHOUT_RETRY = 65;

/** @param {any} error */
function fail(error) {
  console.error(error);
  // The last line becomes the run's error.
  const summary = `${String(error).replace(/\s+/g, " ")}\n`;
  process.stderr.write(summary, () => process.exit(error?.keyReused ? EXIT_WITHOUT_RETRY : 1));
}

// The process ends when nothing is pending, so a write without `await` still completes, or fails the run.
process.on("uncaughtException", fail);
const main = resolve(process.argv[2]);
process.argv.splice(1, 2, main);
const exported = await import(pathToFileURL(main).href);
const worker = exported.worker ?? exported.default?.worker ?? exported.default;
if (typeof worker === "function") {
  const result = await worker(new Context());
  if (typeof result?.next === "function") {
    throw new TypeError("worker(ctx) must not yield; pass rows to ctx.outputs[NAME].append");
  }
} else {
  console.error(`${basename(main)} exports no worker(ctx), so it ran as a script`);
}
