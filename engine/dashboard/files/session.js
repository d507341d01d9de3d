// Sign-in and requests for the SQL and workers pages. The credentials are held only in this module's memory.

import { byId, show } from "./view.js";

let authorization = "";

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
 * Returns only a successful response.
 * @param {string} path
 * @param {RequestInit} options
 */
export async function request(path, options = {}) {
  const response = await fetch(path, { ...options, headers: { ...options.headers, authorization }, redirect: "error" });
  if (response.ok) return response;
  const body = await response.json().catch(() => null);
  if (!body?.kind) throw new Error(`the response has status ${response.status}`);
  if (response.status === 401) askForCredentials(body.message);
  throw new ApiError(response.status, body);
}

/** @param {boolean} isSignedIn */
function setSignedIn(isSignedIn) {
  find("panels", HTMLElement).hidden = find("sign-out", HTMLElement).hidden = !isSignedIn;
  find("sign-in", HTMLElement).hidden = isSignedIn;
}

/** @param {string} reason */
function askForCredentials(reason) {
  authorization = "";
  setSignedIn(false);
  show("rejection", `Cannot sign in: ${reason}`);
  find("access-key", HTMLElement).focus();
}

function enteredAuthorization() {
  const [key, secret] = ["access-key", "secret-key"].map((id) => {
    // A header value is a string of bytes.
    return String.fromCharCode(...new TextEncoder().encode(find(id, HTMLInputElement).value.trim()));
  });
  // A token is passed on to the catalog, so a secret key must never be taken for one.
  return document.querySelector("#is-token:checked") ? `Bearer ${secret}` : `Basic ${btoa(`${key}:${secret}`)}`;
}

/**
 * @param {string} probe A path that only suitable credentials may get.
 * @param {() => unknown} start Called after each sign-in.
 */
export function requireSignIn(probe, start) {
  const form = find("sign-in", HTMLFormElement);
  form.onsubmit = async (event) => {
    event.preventDefault();
    show("rejection");
    authorization = enteredAuthorization();
    try {
      await (await request(probe)).text();
    } catch (error) {
      return askForCredentials(messageOf(error));
    }
    form.reset();
    setSignedIn(true);
    start();
  };
  find("sign-out", HTMLElement).onclick = () => location.reload();
  find("unencrypted", HTMLElement).hidden = isSecureContext;
  setSignedIn(false);
  find("access-key", HTMLElement).focus();
}
