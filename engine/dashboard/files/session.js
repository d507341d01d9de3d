// Requests of a page that is signed in, and helpers for its controls.

import { byId } from "./view.js";

/** @type {{authorization: string, onRefusal: (reason: string) => void}} Set by the sign-in. */
export const credentials = { authorization: "", onRefusal() {} };

/** An error response. Any other failure leaves it unknown what the server did. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {{message: string, position?: {line: number, column: number}}} body
   */
  constructor(status, body) {
    super(body.message);
    this.status = status;
    this.position = body.position;
  }
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/**
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} type
 */
export function find(id, type) {
  const found = byId(id);
  if (found instanceof type) return found;
  throw new TypeError(`#${id} is not an ${type.name}`);
}

/**
 * Calls `choose` with the `data-choice` of the element that is clicked within `id`.
 * @param {string} id
 * @param {(choice: string) => unknown} choose
 */
export function onChoice(id, choose) {
  find(id, HTMLElement).onclick = ({ target }) => {
    const choice = target instanceof Element && target.closest("[data-choice]")?.getAttribute("data-choice");
    if (choice) choose(choice);
  };
}

/**
 * Sends a request with the credentials. If they are refused, the page asks for new ones.
 * @param {string} path
 * @param {RequestInit} options
 */
export async function send(path, options = {}) {
  const { authorization } = credentials;
  const response = await fetch(path, { ...options, headers: { ...options.headers, ...(authorization && { authorization }) }, redirect: "error" });
  if (response.status === 401) {
    const body = await response.clone().json().catch(() => null);
    if (authorization === credentials.authorization) credentials.onRefusal(body?.message ?? "the credentials were refused");
  }
  return response;
}

/**
 * Returns only a successful response.
 * @param {string} path
 * @param {RequestInit} options
 */
export async function request(path, options = {}) {
  const response = await send(path, options);
  if (response.ok) return response;
  const body = await response.json().catch(() => null);
  if (!body?.kind) throw new Error(`the response has status ${response.status}`);
  throw new ApiError(response.status, body);
}
