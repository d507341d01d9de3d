// Keeps a container's credentials valid. Its `NILAS_TOKEN` expires after an hour, but can always fetch new ones.

import { Server, json, path } from "./http.js";

/** Long before the end, so that a slow statement or an outage of the platform finds time left. */
const RENEW_MS = 600_000;
const USABLE_MS = 3_000_000;
const RETRY_MS = 30_000;
const TIMEOUT_SECONDS = 15;

// All clients share these, since a server may call `connect` for each request. The times are by the wall clock, since the
// monotonic one may stand still while a container is suspended.
let authorization = "";
let renewAt = 0;
let usableUntil = 0;

/**
 * The value of the `Authorization` header for the next request.
 * @param {string} platformUrl
 */
export async function renewedAuthorization(platformUrl) {
  const now = Date.now();
  if (now < Math.min(renewAt, usableUntil)) return authorization;
  renewAt = now + RETRY_MS;
  const platform = new Server(platformUrl, () => `Bearer ${process.env.NILAS_TOKEN}`, TIMEOUT_SECONDS);
  try {
    const key = json(await platform.request("GET", path(["credentials"]), { retry: false }));
    authorization = `Bearer ${key.Token}.${key.SecretAccessKey}`;
    renewAt = now + RENEW_MS;
    usableUntil = now + USABLE_MS;
  } catch (error) {
    if (now >= usableUntil) throw error;
  }
  return authorization;
}
