// A deployment's JSON values. A change takes effect at once, even if the run then fails.

import { NilasError, json, path } from "./http.js";
import { stringify } from "./json.js";
import { checkOptions } from "./options.js";

export class State {
  #server;
  #deployment;

  /**
   * @param {import("./http.js").Server} server
   * @param {string} [deployment]
   */
  constructor(server, deployment) {
    this.#server = server;
    this.#deployment = deployment;
  }

  /**
   * @param {string} key
   * @param {any} [fallback] The result for a missing key.
   */
  async get(key, fallback) {
    const { value, version } = await this.entry(key);
    return version ? value : fallback;
  }

  /**
   * A missing key has the value null and the version 0.
   * @param {string} key
   * @returns {Promise<{value: any, version: number}>}
   */
  async entry(key) {
    try {
      const response = await this.#request("GET", key);
      return { value: json(response), version: versionOf(response) };
    } catch (error) {
      if (error instanceof NilasError && error.kind === "not_found") return { value: null, version: 0 };
      throw error;
    }
  }

  /**
   * Returns the new version. With `version`, fails with the status 412 unless the key still has that one.
   * @param {string} key
   * @param {unknown} value
   * @param {{version?: number}} options
   */
  async set(key, value, options = {}) {
    const { version } = checkOptions(options, ["version"]);
    return versionOf(await this.#request("PUT", key, version, stringify(value)));
  }

  /**
   * @param {string} key
   * @param {{version?: number}} options
   */
  async delete(key, options = {}) {
    const { version } = checkOptions(options, ["version"]);
    await this.#request("DELETE", key, version);
  }

  /**
   * @param {string} method
   * @param {string} key
   * @param {number} [version]
   * @param {string} [body]
   */
  #request(method, key, version, body) {
    const target = path(["state", key], { deployment: this.#deployment });
    if (version === undefined) return this.#server.request(method, target, { body });
    /** @type {Record<string, string>} */
    const headers = version ? { "if-match": `"${version}"` } : { "if-none-match": "*" };
    // After a lost response, a repeat would report the caller's own change as another's.
    return this.#server.request(method, target, { body, headers, retry: false });
  }
}

/** @param {{etag?: string}} response */
function versionOf({ etag }) {
  return Number(etag?.replace(/\D/g, ""));
}
