// Requests to one server. They use `node:http`, because `fetch` is slow to load and gives up on a statement after 300 seconds.

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { parse, stringify } from "./json.js";

const RETRY_DELAYS_MS = [100, 400, 1500, 3000];
/** `URL` has normalised the other spellings of these addresses. */
const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;
const HEADERS = { "cache-control": "no-cache", "content-type": "application/json" };

/**
 * @typedef {object} RequestOptions
 * @property {string | Uint8Array} [body]
 * @property {Record<string, string>} [headers]
 * @property {boolean} [retry] False if the request is not safe to repeat.
 * @property {number} [timeout] Seconds of silence.
 * @property {AbortSignal} [signal]
 */

/** A failed request. */
export class NilasError extends Error {
  name = "NilasError";

  /** @param {string} message */
  constructor(message, kind = "unavailable", status = 0, keyReused = false) {
    super(message);
    /** The server's kind of error, such as `not_found` or `gone`. */
    this.kind = kind;
    /** 0 if there was no complete response. */
    this.status = status;
    /** Whether the write's idempotency key was used for other content. No retry can succeed. */
    this.keyReused = keyReused;
  }

  get isTemporary() {
    return this.kind === "unavailable" || [429, 502, 503, 504].includes(this.status);
  }
}

/**
 * A path under `/v1`. Parameters that are null or undefined are left out.
 * @param {string[]} segments
 * @param {Record<string, unknown>} parameters
 */
export function path(segments, parameters = {}) {
  const present = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== null);
  const query = present.map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`).join("&");
  return `/v1/${segments.map(encodeURIComponent).join("/")}${query && "?"}${query}`;
}

/** @param {{body: Uint8Array}} response */
export function json({ body }) {
  return parse(new TextDecoder().decode(body));
}

export class Server {
  #url;
  #authorization;
  #timeout;

  /**
   * @param {string} url
   * @param {() => string | Promise<string>} authorization
   * @param {number} timeout
   */
  constructor(url, authorization, timeout) {
    if (!/^https?:\/\//.test(url)) throw new Error(`the endpoint ${url} must start with http:// or https://`);
    this.#url = new URL(url);
    this.#authorization = authorization;
    this.#timeout = timeout;
  }

  /**
   * @param {string} target
   * @param {unknown} value
   * @param {Record<string, string>} [headers]
   */
  async post(target, value, headers) {
    return json(await this.request("POST", target, { body: stringify(value), headers }));
  }

  /**
   * @param {string} method
   * @param {string} target
   * @param {RequestOptions} options
   * @returns {Promise<{body: Uint8Array, etag?: string}>}
   */
  async request(method, target, options = {}) {
    const delays = options.retry === false ? [] : [...RETRY_DELAYS_MS];
    for (;;) {
      try {
        const { chunks, etag } = await this.open(method, target, options);
        return { body: await collect(chunks), etag };
      } catch (error) {
        if (!(error instanceof NilasError && error.isTemporary && delays.length)) throw error;
      }
      await sleep(delays.shift(), undefined, { signal: options.signal });
    }
  }

  /**
   * A successful response. The caller must iterate over its chunks; leaving that loop closes the connection.
   * @param {string} method
   * @param {string} target
   * @param {RequestOptions} options
   * @returns {Promise<{chunks: AsyncIterable<Uint8Array>, etag?: string}>}
   */
  async open(method, target, { body, headers, timeout = this.#timeout, signal }) {
    const isSecure = this.#url.protocol === "https:";
    const { hostname } = this.#url;
    const allow = process.env.NILAS_ALLOW_HTTP ?? "";
    if (!["", "false", "0", "true", "1"].includes(allow)) {
      throw new NilasError(`NILAS_ALLOW_HTTP is "${allow}"; set it to true or false`, "invalid_input");
    }
    if (!isSecure && !LOOPBACK.test(hostname) && !["true", "1"].includes(allow)) {
      const problem = `the secret key or token would reach ${hostname} in plain text`;
      throw new NilasError(`${problem}; use an https:// endpoint, or set NILAS_ALLOW_HTTP=true`, "invalid_input");
    }
    const transport = await (isSecure ? import("node:https") : import("node:http"));
    const request = transport.request(this.#url, {
      method,
      path: this.#url.pathname.replace(/\/$/, "") + target,
      headers: { ...HEADERS, authorization: await this.#authorization(), ...headers },
      // A pooled connection may have been closed, which would fail a request that cannot be repeated.
      agent: false,
      ca: isSecure && process.env.AWS_CA_BUNDLE ? readFileSync(process.env.AWS_CA_BUNDLE) : undefined,
      timeout: timeout * 1000,
      signal,
    });
    /** @type {import("node:http").IncomingMessage} */
    const response = await new Promise((resolve, reject) => {
      request.on("response", resolve);
      request.on("timeout", () => request.destroy(new Error("timed out")));
      request.on("error", (error) => reject(new NilasError(`the request to ${this.#url.origin} failed: ${error.message || error}`)));
      request.end(body);
    });
    const chunks = this.#chunks(response);
    const status = response.statusCode ?? 0;
    if (status >= 300) throw refusal(status, String(await collect(chunks)));
    return { chunks, etag: response.headers.etag };
  }

  /** @param {AsyncIterable<Uint8Array>} response */
  async *#chunks(response) {
    try {
      yield* response;
    } catch {
      throw new NilasError(`${this.#url.origin} broke off its response; its log has the cause`);
    }
  }
}

/** @param {AsyncIterable<Uint8Array>} chunks */
async function collect(chunks) {
  const parts = [];
  for await (const chunk of chunks) parts.push(chunk);
  return Buffer.concat(parts);
}

/**
 * @param {number} status
 * @param {string} body
 */
function refusal(status, body) {
  try {
    const error = JSON.parse(body);
    // The response to a reused key names the earlier write.
    const keyReused = status === 409 && ("snapshot_id" in error || "first_offset" in error);
    if (error.kind) return new NilasError(error.message, error.kind, status, keyReused);
  } catch {
    // A proxy's error page is not JSON.
  }
  return new NilasError(`HTTP ${status}: ${body.slice(0, 200)}`, "unknown", status);
}
