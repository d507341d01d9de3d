// The pages of this lake, as the server's configuration names them.

/** @typedef {{name: string, is_current: boolean, scheme: string, host: string | null, port: number, needs: "key" | "admin"}} Link */

/** @type {Promise<Link[]>} */
export const links = fetch(new URL("links.json", import.meta.url)).then((response) => response.json()).catch(() => []);

/** @param {Link} link */
export const urlOf = ({ scheme, host, port }) => new URL(`${scheme}://${host ?? location.hostname}:${port}/`);

/**
 * The other pages with which this one shares its sign-in. Browsers share storage with frames only on one host and scheme.
 * If this page is reached through a proxy or a tunnel, the configured ports may belong to something else.
 */
export async function partners() {
  const all = await links;
  if (!all.some((link) => link.is_current && urlOf(link).origin === location.origin)) return [];
  const isBeside = (/** @type {URL} */ url) => url.hostname === location.hostname && url.protocol === location.protocol;
  return all.filter((link) => !link.is_current && isBeside(urlOf(link)));
}
