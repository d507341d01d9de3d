// Sends to a queue, and receives from it as a member of a consumer group.

import { path } from "./http.js";
import { keyForWrite } from "./keys.js";
import { checkOptions } from "./options.js";

/** @typedef {{offset: number, sent_at: string, body: any}} Message */

/**
 * Messages that are leased to this consumer.
 * @typedef {object} Batch
 * @property {Message[]} messages
 * @property {number} deliveries How often the batch has been delivered, including this time.
 * @property {() => Promise<void>} ack Moves the group past the batch. Fails with `conflict` if it has been delivered again.
 */

export class Queue {
  #server;

  /**
   * @param {import("./http.js").Server} server
   * @param {string} name
   */
  constructor(server, name) {
    this.#server = server;
    this.name = name;
  }

  /**
   * Appends all of the messages or none. Each is a JSON value.
   * @param {unknown[]} messages
   * @param {{key?: string}} options
   * @returns {Promise<{first_offset: number, last_offset: number, replayed: boolean}>}
   */
  async send(messages, options = {}) {
    const { key } = checkOptions(options, ["key"]);
    if (!Array.isArray(messages)) throw new TypeError("send takes an array of messages; write send([message])");
    return this.#post("messages", { messages }, { "idempotency-key": keyForWrite(`queue ${this.name}`, key) });
  }

  /**
   * Leases the group's next batch for `lease` seconds. Returns null if there is none within `wait` seconds.
   * @param {string} group
   * @param {{limit?: number, wait?: number, lease?: number}} options
   * @returns {Promise<Batch | null>}
   */
  async receive(group, options = {}) {
    const { limit, wait, lease } = checkOptions(options, ["limit", "wait", "lease"]);
    const request = { group, limit, wait_seconds: wait, lease_seconds: lease };
    const { receipt, messages, deliveries } = await this.#post("receive", request);
    if (!receipt) return null;
    const ack = async () => {
      await this.#post("ack", { group, receipt });
    };
    return { messages, deliveries, ack };
  }

  /**
   * Moves a group before the oldest message, or after the newest.
   * @param {string} group
   * @param {"earliest" | "latest"} to
   */
  async seek(group, to) {
    await this.#post("seek", { group, to });
  }

  /**
   * @param {string} route
   * @param {unknown} value
   * @param {Record<string, string>} [headers]
   */
  #post(route, value, headers) {
    return this.#server.post(path(["queues", this.name, route]), value, headers);
  }
}
