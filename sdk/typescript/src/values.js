// JavaScript values for the SQL types of a JSON result. Decimals and times stay strings, as numbers and dates would round them.

/** @typedef {Record<string, any>} Row */
/** @typedef {Row | Iterable<Row>} RowsToWrite */
/** @typedef {{columns: {name: string, type: string}[], rows: unknown[][]}} Result */
/** @typedef {(value: any) => any} Convert */

const SCALAR =
  "(?:(?:tinyint|smallint|integer|bigint)(?: unsigned)?|real|double|decimal\\(\\d+,-?\\d+\\)|varchar|varbinary|boolean" +
  "|date|time|timestamp(?: with time zone)?|interval|null)(?=, |>|$)";
const SCALAR_AT_START = new RegExp(`^${SCALAR}`);
/** Field names are not quoted, so a name ends where a type begins. */
const FIELD = new RegExp(`^(?!>)(.*?) (?=array<|map<|struct<|${SCALAR})`, "s");

/** @type {Record<string, Convert | undefined>} */
const CONVERSIONS = {
  bigint: BigInt,
  "bigint unsigned": BigInt,
  real: Number,
  double: Number,
  varbinary: (text) => Buffer.from(text, "hex"),
};

/**
 * The rows of a result, as objects. A second column `id` becomes `id_2`, or the next such name that is free.
 * @param {Result} result
 * @returns {Row[]}
 */
export function decode({ columns, rows }) {
  const names = columns.map((column) => column.name);
  names.forEach((name, index) => {
    if (names.indexOf(name) === index) return;
    let number = 2;
    while (names.includes(`${name}_${number}`)) number += 1;
    names[index] = `${name}_${number}`;
  });
  const conversions = columns.map((column) => parseType(column.type)[0]);
  return rows.map((row) => Object.fromEntries(row.map((value, index) => [names[index], apply(conversions[index], value)])));
}

/**
 * @param {Convert | undefined} convert
 * @param {unknown} value
 */
function apply(convert, value) {
  return value === null || !convert ? value : convert(value);
}

/**
 * @param {(name: string) => Convert | undefined} conversionOf
 * @returns {Convert}
 */
function forMembers(conversionOf) {
  return (object) => Object.fromEntries(Object.entries(object).map(([name, value]) => [name, apply(conversionOf(name), value)]));
}

/**
 * The conversion for the type at the start of `text`, if it needs one, and the text after it.
 * @param {string} text
 * @returns {[Convert | undefined, string]}
 */
function parseType(text) {
  if (text.startsWith("array<")) {
    const [element, rest] = parseType(text.slice("array<".length));
    return [(/** @type {unknown[]} */ values) => values.map((value) => apply(element, value)), rest.slice(1)];
  }
  if (text.startsWith("map<")) {
    const [, afterKey] = parseType(text.slice("map<".length));
    const [item, rest] = parseType(afterKey.slice(", ".length));
    return [forMembers(() => item), rest.slice(1)];
  }
  if (text.startsWith("struct<")) {
    const fields = new Map();
    let rest = text.slice("struct<".length);
    for (let field = FIELD.exec(rest); field; field = FIELD.exec(rest)) {
      const [convert, after] = parseType(rest.slice(field[0].length));
      fields.set(field[1], convert);
      rest = after.replace(/^, /, "");
    }
    return [forMembers((name) => fields.get(name)), rest.slice(1)];
  }
  const scalar = SCALAR_AT_START.exec(text)?.[0];
  return scalar ? [CONVERSIONS[scalar], text.slice(scalar.length)] : [undefined, ""];
}
