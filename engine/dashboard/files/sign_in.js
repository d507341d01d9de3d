// The sign-in form of every page. It exchanges what is entered for sessions, and resumes a session that this page
// or another one has. Only a bearer token stays in the page, in memory, since no server can issue a session for it.

import { partners } from "./links.js";
import { credentials, find, messageOf } from "./session.js";
import { SESSION_URL, SIGNED_OUT, endEverywhere, itemOf, sessionsOf, store, stored, storedSessions } from "./tokens.js";
import { show } from "./view.js";

/**
 * @typedef {import("./tokens.js").Kind} Kind
 * @typedef {import("./tokens.js").Session} Session
 * @typedef {object} Page
 * @property {Kind} kind The session that it needs.
 * @property {string} probe A path that only suitable credentials may get.
 * @property {(owner: string) => unknown} start Called after each sign-in with the access key, if there is one.
 * @property {() => unknown} [stop] Called when the form appears.
 */
/** @typedef {{session: Session | null, status: number, message: string}} Verdict */

/** How long the other pages get to supply a session before the form appears. */
const FORM_DELAY_MS = 1000;
const EXPIRY_CHECK_MS = 5000;
const EXPIRED = "the session has expired; sign in again";
const NOTICE = "notice";

const form = find("sign-in", HTMLFormElement);
/** @type {Page} */
let page;
/** @type {Session | null} */
let current = null;
/** @type {"checking" | "form" | "signed-in" | "signing-out"} */
let phase = "checking";
/** Counts the attempts to sign in. Only the last one may take effect. */
let attempts = 0;
/** @type {Map<string, string>} The tokens that a request was refused with, and why. */
const refused = new Map();

/**
 * Any failure but a refusal is left to the page, which shows it and can try again.
 * @param {string} authorization
 */
async function probe(authorization) {
  try {
    const response = await fetch(page.probe, { headers: authorization ? { authorization } : {}, redirect: "error" });
    const body = await response.json().catch(() => null);
    return { status: response.status, message: String(body?.message ?? "") };
  } catch (error) {
    return { status: 0, message: messageOf(error) };
  }
}

/**
 * @param {Session | null | undefined} session
 * @returns {Promise<Verdict>}
 */
async function judge(session) {
  if (!session) return { session: null, status: 401, message: "" };
  const message = session.expiresAt <= Date.now() ? EXPIRED : refused.get(session.token);
  return { session, ...(message ? { status: 401, message } : await probe(`Session ${session.token}`)) };
}

/** @returns {Promise<Verdict>} */
async function findSession() {
  const own = await judge(stored(page.kind));
  if (own.status !== 401) return own;
  const offers = (await partners()).map(async (link) => {
    const verdict = await judge((await sessionsOf(link)).find(({ kind }) => kind === page.kind));
    if (verdict.status === 401) throw new Error(verdict.message);
    return verdict;
  });
  return Promise.any(offers).catch(() => own);
}

async function resume() {
  const attempt = ++attempts;
  const timer = setTimeout(() => attempt === attempts && showForm(), FORM_DELAY_MS);
  const { session, status, message } = await findSession();
  clearTimeout(timer);
  if (attempt !== attempts) return;
  if (!session || status === 401) return showForm(message);
  store(session);
  if (session.kind === "key" && status === 403) return showForm(`you are signed in as ${session.owner}, but ${message}`);
  enter(session, `Session ${session.token}`);
}

/**
 * @param {Session | null} session
 * @param {string} authorization
 */
function enter(session, authorization) {
  [phase, current, credentials.authorization] = ["signed-in", session, authorization];
  form.reset();
  form.hidden = true;
  show("rejection");
  show("owner", session?.owner ?? "");
  find("sign-out", HTMLElement).hidden = false;
  page.start(session?.owner ?? "");
}

/** @param {string} [reason] Without one, the previous reason stays. */
function showForm(reason) {
  [phase, current, credentials.authorization] = ["form", null, ""];
  if (reason) show("rejection", `${reason[0].toUpperCase()}${reason.slice(1)}.`);
  show("owner");
  find("panels", HTMLElement).hidden = true;
  find("sign-out", HTMLElement).hidden = !storedSessions().length;
  page.stop?.();
  if (!form.hidden) return;
  form.hidden = false;
  find(page.kind === "key" ? "access-key" : "token", HTMLElement).focus();
}

/** @param {string} reason */
function refuse(reason) {
  if (phase !== "signed-in") return;
  if (current) refused.set(current.token, reason);
  showForm(reason);
  resume();
}

/** @param {string} id */
const entered = (id) => find(id, HTMLInputElement).value.trim();
/**
 * A header value is a string of bytes.
 * @param {string} text
 */
const asBytes = (text) => String.fromCharCode(...new TextEncoder().encode(text));

/**
 * @param {Kind} kind
 * @param {string} owner
 * @param {string} authorization
 * @returns {Promise<Session>}
 */
async function startSession(kind, owner, authorization) {
  const response = await fetch(SESSION_URL, { method: "POST", headers: { authorization }, redirect: "error" });
  const body = await response.json().catch(() => null);
  if (!response.ok || !body?.token) throw new Error(body?.message ?? `the response has status ${response.status}`);
  return { kind, owner, token: body.token, expiresAt: Date.now() + body.lifetime_ms };
}

async function signIn() {
  const [key, secret, token] = ["access-key", "secret-key", "token"].map(entered);
  // A bearer token is passed on to the catalog, so a secret key must never be taken for one.
  const bearer = document.querySelector("#is-token:checked") && `Bearer ${asBytes(secret)}`;
  /** @type {Session[]} */
  const sessions = [];
  if (token) sessions.push(await startSession("admin", "", `Bearer ${asBytes(token)}`));
  if (!bearer && (key || secret)) sessions.push(await startSession("key", key, `Basic ${btoa(asBytes(`${key}:${secret}`))}`));
  const isReplaced = (/** @type {Session} */ old) => sessions.some((each) => each.kind === old.kind && each.expiresAt > old.expiresAt);
  const replaced = storedSessions().filter((old) => sessions.some(({ kind }) => kind === old.kind));
  sessions.forEach(store);
  if (sessions.length) endEverywhere(replaced, isReplaced, false);
  if (!bearer) {
    form.reset();
    return resume();
  }
  const { status, message } = await probe(bearer);
  if (status !== 200) throw new Error(message || `the response has status ${status}`);
  attempts++;
  enter(null, bearer);
}

async function signOut() {
  attempts++;
  phase = "signing-out";
  find("panels", HTMLElement).hidden = find("sign-out", HTMLElement).hidden = form.hidden = true;
  show("owner", "Signing out…");
  const unconfirmed = await endEverywhere(storedSessions(), () => true, true);
  const risk = "Unless its server has stopped, the session stays valid there until it expires";
  if (unconfirmed.length) sessionStorage.setItem(NOTICE, `${unconfirmed.join(", ")}: the sign-out was not confirmed. ${risk}.`);
  location.reload();
}

/** @param {StorageEvent} event */
function followOtherTab({ key }) {
  if (phase === "signing-out") return;
  if (key === SIGNED_OUT) return location.reload();
  if (key !== itemOf(page.kind)) return;
  if (current && current.token !== stored(page.kind)?.token) refuse("the session has ended; sign in again");
  else if (phase === "form") resume();
}

/**
 * Shows the fields for this page's kind of session, and as optional ones those that only other pages need.
 * @param {import("./links.js").Link[]} others
 */
function showFields(others) {
  for (const fields of form.querySelectorAll("div")) {
    const { kind } = fields.dataset;
    fields.hidden = kind !== page.kind && others.every(({ needs }) => needs !== kind);
    fields.querySelectorAll("input").forEach((input) => (input.required = kind === page.kind));
    fields.querySelectorAll("small").forEach((note) => (note.hidden = kind === page.kind));
  }
}

/** @param {Page} description */
export function requireSignIn(description) {
  page = description;
  credentials.onRefusal = refuse;
  form.onsubmit = (event) => {
    event.preventDefault();
    attempts++;
    show("rejection");
    signIn().catch((error) => phase === "form" && showForm(`cannot sign in: ${messageOf(error)}`));
  };
  find("sign-out", HTMLElement).onclick = signOut;
  find("unencrypted", HTMLElement).hidden = isSecureContext;
  window.onstorage = followOtherTab;
  // The user may have signed in to another page meanwhile.
  window.onfocus = () => phase === "form" && resume();
  setInterval(() => current && current.expiresAt <= Date.now() && refuse(EXPIRED), EXPIRY_CHECK_MS);
  partners().then(showFields);
  show("sign-out-notice", sessionStorage.getItem(NOTICE) ?? []);
  sessionStorage.removeItem(NOTICE);
  resume();
}
