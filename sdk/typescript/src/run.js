// `node run.js MAIN` loads a worker's file and calls its `worker(ctx)`. A file that exports none runs as a script.

import { readFileSync, readdirSync } from "node:fs";
import { basename, resolve } from "node:path";
import { pathToFileURL } from "node:url";

import { Context } from "./context.js";
import { endWhenIdle, watchConnections } from "./ending.js";
import { NilasError } from "./http.js";

const EXIT_WITHOUT_RETRY = 65;
/** The code is at fault and not the event, so a queue waits instead of setting messages aside. */
const EXIT_CANNOT_START = 78;

let isLoading = true;

/** @param {any} error */
function exitCode(error) {
  if (error?.keyReused) return EXIT_WITHOUT_RETRY;
  if (/MODULE_NOT_FOUND$/.test(error?.code)) return EXIT_CANNOT_START;
  if (!isLoading) return 1;
  // A script handles its event while it is loaded.
  const source = readFileSync(main, "utf8");
  const isWorker = /\bexports?\b/.test(source) || expectsContext(source);
  return isWorker || (error instanceof SyntaxError && !error.message.includes("JSON")) ? EXIT_CANNOT_START : 1;
}

/** @param {any} error */
function fail(error) {
  console.error(error);
  // The last line becomes the run's error.
  const advice = error instanceof NilasError && error.status === 403 ? "; check [grants] in deployment.toml" : "";
  const summary = `${String(error).replace(/\s+/g, " ")}${advice}\n`;
  process.stderr.write(summary, () => process.exit(exitCode(error)));
}

/**
 * Whether the code uses a context that it does not create. As a script it would succeed, and so consume its event, without effect.
 * @param {string} source
 */
function expectsContext(source) {
  return /\b(ctx|context)\.(outputs|client|messages|changes)\b/.test(source) && !source.includes("Context(");
}

/**
 * @param {unknown} result
 * @param {Context} context
 */
function refuseUnwrittenRows(result, context) {
  const isRows = Array.isArray(result) && result[0]?.constructor === Object;
  if (isRows && Object.keys(context.outputs).length && !readdirSync(process.env.NILAS_OUTPUT ?? "").length) {
    throw new TypeError("worker(ctx) returned rows but wrote no output; pass them to ctx.outputs[NAME].append, or return nothing");
  }
}

// The process ends when nothing is pending, so a write without `await` still completes, or fails the run.
process.on("uncaughtException", fail);
const main = resolve(process.argv[2]);
process.argv.splice(1, 2, main);
watchConnections();
const exported = await import(pathToFileURL(main).href);
const worker = exported.worker ?? exported.default?.worker ?? exported.default;
if (typeof worker === "function") {
  isLoading = false;
  const context = new Context();
  const result = await worker(context);
  if (typeof result?.next === "function") {
    throw new TypeError("worker(ctx) must not yield; pass rows to ctx.outputs[NAME].append");
  }
  process.once("beforeExit", () => refuseUnwrittenRows(result, context));
  endWhenIdle();
} else if (expectsContext(readFileSync(main, "utf8"))) {
  throw new TypeError(`${basename(main)} exports no worker; write \`export function worker(ctx)\``);
} else {
  isLoading = false;
  console.error(`${basename(main)} exports no worker(ctx), so it ran as a script`);
}
