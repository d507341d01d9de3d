// Session tokens in the browser. Each page keeps them in its own origin's storage. A page that has none asks the
// bridges of the others, so a token reaches only pages that the user opens, and the servers at a sign-out.

import { partners, urlOf } from "./links.js";

/**
 * @typedef {import("./links.js").Link} Link
 * @typedef {"key" | "admin"} Kind What was entered: an access key, or the admin token.
 * @typedef {{kind: Kind, owner: string, token: string, expiresAt: number}} Session The time is by the browser's clock.
 * @typedef {{sessions: Session[], isSignOut: boolean}} Ending
 */

/** @type {Kind[]} */
const KINDS = ["key", "admin"];
const TIMEOUT_MS = 10_000;
/** A change of this item tells an origin's other tabs to forget what they show. */
export const SIGNED_OUT = "signed-out";
export const SESSION_URL = new URL("session", import.meta.url);

/** @param {Kind} kind */
export const itemOf = (kind) => `session.${kind}`;

/**
 * @param {Kind} kind
 * @returns {Session | null}
 */
export function stored(kind) {
  try {
    return JSON.parse(localStorage.getItem(itemOf(kind)) ?? "null");
  } catch {
    return null;
  }
}

export const storedSessions = () => KINDS.flatMap((kind) => stored(kind) ?? []);

/** @param {Session} session */
export const store = (session) => localStorage.setItem(itemOf(session.kind), JSON.stringify(session));

/**
 * Sends a message to the bridge of another page. The reply is undefined if the page cannot be reached.
 * @param {Link} link
 * @param {Ending | null} message
 */
async function ask(link, message) {
  const frame = Object.assign(document.createElement("iframe"), { hidden: true, src: `${urlOf(link)}dashboard/bridge.html` });
  const { port1, port2 } = new MessageChannel();
  frame.addEventListener("load", () => frame.contentWindow?.postMessage(message, urlOf(link).origin, [port2]), { once: true });
  document.body.append(frame);
  const reply = await new Promise((resolve) => {
    port1.onmessage = ({ data }) => resolve(data);
    setTimeout(resolve, TIMEOUT_MS);
  });
  port1.close();
  frame.remove();
  return reply;
}

/**
 * @param {Link} link
 * @returns {Promise<Session[]>}
 */
export const sessionsOf = async (link) => (await ask(link, null)) ?? [];

/**
 * Ends sessions at this origin's server, and removes them from its storage. Returns whether the server has confirmed.
 * @param {Ending} ending
 */
export async function endHere({ sessions, isSignOut }) {
  const responses = sessions.map(({ token }) =>
    fetch(SESSION_URL, { method: "DELETE", headers: { authorization: `Session ${token}` }, keepalive: true, signal: AbortSignal.timeout(TIMEOUT_MS) }));
  for (const { kind, token } of sessions) {
    if (stored(kind)?.token === token) localStorage.removeItem(itemOf(kind));
  }
  const outcomes = await Promise.allSettled(responses);
  if (isSignOut) localStorage.setItem(SIGNED_OUT, String(Math.random()));
  return outcomes.every((outcome) => outcome.status === "fulfilled" && outcome.value.ok);
}

/**
 * Ends, at every server, the given sessions and those of the other pages that `isEnded` selects.
 * Returns the names of the pages whose servers have not confirmed.
 * @param {Session[]} own
 * @param {(session: Session) => boolean} isEnded
 * @param {boolean} isSignOut
 */
export async function endEverywhere(own, isEnded, isSignOut) {
  const others = await partners();
  /** @type {Set<string>} */
  const unconfirmed = new Set();
  /** @param {Session[]} sessions */
  const end = (sessions) => Promise.all([
    endHere({ sessions, isSignOut }).then((isDone) => isDone || unconfirmed.add("This page")),
    ...others.map((link) => ask(link, { sessions, isSignOut }).then((isDone) => isDone || unconfirmed.add(link.name))),
  ]);
  const isFurther = (/** @type {Session} */ session) => isEnded(session) && !own.some(({ token }) => token === session.token);
  const further = others.map(async (link) => {
    const sessions = (await sessionsOf(link)).filter(isFurther);
    if (sessions.length) await end(sessions);
  });
  await Promise.all([(own.length || isSignOut) && end(own), ...further]);
  return [...unconfirmed];
}
