// Reads the JSON result of a statement as it arrives, up to a limit. Values are cut from the text, because
// JSON.parse would round 64-bit integers, also within lists, and reorder the keys of maps.

/**
 * @typedef {(string | null)[]} Row
 * @typedef {{name: string, type: string}} Column
 * @typedef {{elapsed_ms: number, files_read: number, bytes_read: number}} Statistics
 * @typedef {{columns: Column[], rows: Row[], statistics?: Statistics}} Result Only a complete one has statistics.
 */

const ROWS_MAX = 1000;
const CELLS_MAX = 30_000;
const CHARACTERS_MAX = 8_000_000;
// The brackets that are open in {"rows": [[1, 2]]} between rows, and between values.
const ROWS_DEPTH = 2;
const VALUES_DEPTH = 3;

class Scanner {
  /** @type {Column[]} */
  columns = [];
  /** @type {Row[]} */
  rows = [];
  /** The document without its rows. */
  envelope = "";
  /** @type {Row} */
  #row = [];
  #value = "";
  #depth = 0;
  #isInRows = false;
  #isInString = false;
  #isEscaped = false;

  /** @param {string} character */
  take(character) {
    const symbol = this.#isQuoted(character) ? "" : character;
    const depth = this.#depth;
    if (symbol === "[" || symbol === "{") this.#depth++;
    if (symbol === "]" || symbol === "}") this.#depth--;

    if (!this.#isInRows || this.#depth < ROWS_DEPTH) {
      this.envelope += character;
      this.#isInRows = symbol === "[" && this.#depth === ROWS_DEPTH && this.envelope.endsWith('"rows":[');
      if (this.#isInRows) this.columns = JSON.parse(`${this.envelope}]}`).columns;
    } else if (depth === VALUES_DEPTH && (symbol === "," || symbol === "]")) {
      this.#endValue();
      if (symbol === "]") this.rows.push(this.#row.splice(0));
    } else if (depth >= VALUES_DEPTH) {
      this.#value += character;
    }
  }

  /** @param {string} character */
  #isQuoted(character) {
    if (this.#isEscaped) this.#isEscaped = false;
    else if (character === "\\") this.#isEscaped = true;
    else if (character === '"') this.#isInString = !this.#isInString;
    return this.#isInString;
  }

  #endValue() {
    const json = this.#value;
    if (json) this.#row.push(json === "null" || json.startsWith('"') ? JSON.parse(json) : json);
    this.#value = "";
  }
}

/**
 * Fails if the response ends early. At a limit it closes the response, which cancels the query.
 * @param {Response} response
 * @returns {Promise<Result>}
 */
export async function readResult(response) {
  if (!response.body) throw new Error("the response is empty");
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  const scanner = new Scanner();
  let characters = 0;
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    for (const character of chunk.value) scanner.take(character);
    characters += chunk.value.length;
    const rowsMax = Math.min(ROWS_MAX, Math.ceil(CELLS_MAX / scanner.columns.length));
    if (scanner.rows.length > rowsMax || characters > CHARACTERS_MAX) {
      await reader.cancel();
      return { columns: scanner.columns, rows: scanner.rows.slice(0, rowsMax) };
    }
  }
  return { ...JSON.parse(scanner.envelope), rows: scanner.rows };
}
