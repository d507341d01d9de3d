// Elements and number formats. Names from the node only ever become text nodes or attribute values.

export const byId = (id) => document.getElementById(id);

function build(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("--")) node.style.setProperty(name, value);
    else node.setAttribute(name, value);
  }
  node.append(...children.flat());
  return node;
}

export const element = (tag, attributes, ...children) => build(document.createElement(tag), attributes, children);
export const shape = (tag, attributes, ...children) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

// Replaces the content only if it differs, so that selections and a screen reader's position survive a poll.
export function show(id, ...children) {
  const [target, next] = [byId(id), [...element("div", {}, ...children).childNodes]];
  if (next.length !== target.childNodes.length) return target.replaceChildren(...next);
  [...target.childNodes].forEach((old, index) => old.isEqualNode(next[index]) || old.replaceWith(next[index]));
}

export const small = (text) => element("small", {}, text);
export const empty = (text) => element("p", { class: "empty" }, text);
export const wrapped = (text, colour = "") => element("bdi", { class: `wrap ${colour}` }, text);
export const clipped = (text, title = text) => element("span", { class: "clip", title }, element("bdi", {}, text));
export const pair = (name, value, title) => element("span", { class: "pair" }, clipped(name, title), small(value));
export const bar = (share, colour = "") => element("span", { class: `bar ${colour}`, "--share": `${(100 * share || 0).toFixed(1)}%` });
// The rows of a <dl>, each a name, a value and an optional colour.
export const totals = (rows) =>
  rows.map(([name, value, colour = ""]) => element("div", { class: "pair" }, element("dt", {}, name), element("dd", { class: colour }, value)));

export function table(headings, rows, whenEmpty) {
  if (!rows.length) return empty(whenEmpty);
  const head = element("tr", {}, headings.map((text) => element("th", { scope: "col" }, text)));
  const body = rows.map((cells) => element("tr", {}, cells.map((cell) => element("td", {}, cell))));
  return element("table", {}, element("thead", {}, head), element("tbody", {}, body));
}

export const NONE = "–";
export const count = new Intl.NumberFormat("en").format;
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
export const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format;
export const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }).format;
export const percent = (share) => (Number.isFinite(share) ? `${Math.floor(share * 1000) / 10}%` : NONE);

const scaled = (units) => (value) => {
  if (value == null) return NONE;
  const [size, unit] = units.findLast(([size]) => Math.abs(value) >= size) ?? units[0];
  return `${Number((value / size).toPrecision(3))} ${unit}`;
};
export const bytes = scaled(["B", "KiB", "MiB", "GiB", "TiB", "PiB"].map((unit, power) => [1024 ** power, unit]));
export const duration = scaled([[1e-6, "µs"], [1e-3, "ms"], [1, "s"], [60, "min"], [3600, "h"], [86400, "d"]]);
export const microseconds = (value) => duration(value && value / 1e6);
