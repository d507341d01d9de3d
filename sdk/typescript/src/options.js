// JavaScript ignores a misspelt or misplaced option, which would silently drop a filter, an idempotency key or a version.

/**
 * Returns `options` if it is an object with only these names.
 * @template {object} Options
 * @param {Options} options
 * @param {string[]} names
 */
export function checkOptions(options, names) {
  const known = `the options are { ${names.join(", ")} }`;
  if (typeof options !== "object" || options === null) throw new TypeError(`the last argument must be an object; ${known}`);
  const unknown = Object.keys(options).find((name) => !names.includes(name));
  if (unknown !== undefined) throw new TypeError(`unknown option ${unknown}; ${known}`);
  return options;
}
