// What the header of every page has: the theme, and links to the other pages.

import { byId, element, show } from "./view.js";

/** @typedef {{name: string, is_current: boolean, scheme: string, host: string | null, port: number}} Link */

const themes = /** @type {HTMLSelectElement} */ (byId("theme"));

/** @param {string} theme */
function setTheme(theme) {
  document.documentElement.style.colorScheme = themes.value = theme;
  localStorage.setItem("theme", theme);
}

/** @param {Link} link */
function anchor({ name, is_current, scheme, host, port }) {
  if (is_current) return element("span", { "aria-current": "page" }, name);
  // Leaving a page would sign out of it and cancel its statement.
  return element("a", { href: `${scheme}://${host ?? location.hostname}:${port}/`, target: "_blank" }, name);
}

async function showLinks() {
  /** @type {Link[]} */
  const links = await (await fetch("dashboard/links.json")).json();
  if (links.length > 1) show("pages", links.map(anchor));
}

themes.onchange = () => setTheme(themes.value);
setTheme(localStorage.getItem("theme") ?? "light dark");
showLinks();
