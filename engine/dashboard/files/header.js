// What the header of every page has: the theme, and links to the other pages.

import { links, urlOf } from "./links.js";
import { byId, element, show } from "./view.js";

const themes = /** @type {HTMLSelectElement} */ (byId("theme"));

/** @param {string} theme */
function setTheme(theme) {
  document.documentElement.style.colorScheme = themes.value = theme;
  localStorage.setItem("theme", theme);
}

/** @param {import("./links.js").Link} link */
function anchor(link) {
  if (link.is_current) return element("span", { "aria-current": "page" }, link.name);
  // Leaving a page would cancel its statement.
  return element("a", { href: urlOf(link), target: "_blank" }, link.name);
}

themes.onchange = () => setTheme(themes.value);
setTheme(localStorage.getItem("theme") ?? "light dark");
links.then((all) => all.length > 1 && show("pages", all.map(anchor)));
