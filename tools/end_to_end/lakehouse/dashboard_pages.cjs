// Visits to the pages of a lake without an admin token, step by step. test_dashboard_pages.py starts the lakehouse.

const assert = require("node:assert/strict");
const fs = require("node:fs");
const { audit, errors, requests, visit } = require("./browser.cjs");

/** @typedef {import("playwright-core").Route} Route */

const { chromium, hostile, subject, urls, admin, reader, folder } = JSON.parse(process.argv[2]);
const ENDLESS = "generate_series(1, 1000000000000) AS t(n)";
const hostileTable = `shop."${hostile.replaceAll('"', '""')}"`;
/** @type {import("./browser.cjs").Page} */
let page;

/** @type {(selector: string, hasText?: string | RegExp) => Promise<void>} */
const sees = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
/** @type {(selector: string, hasText: string) => Promise<void>} */
const choose = (selector, hasText) => page.locator(`${selector} button`, { hasText }).click();
/** @type {(selector: string) => Promise<string[]>} */
const texts = (selector) => page.locator(selector).allTextContents();

/** @param {string} name */
async function follow(name) {
  await page.goto(await page.getByRole("link", { name }).getAttribute("href"));
}

/** @param {string[]} credentials */
async function signIn([key, secret]) {
  await page.fill("#access-key", key);
  await page.fill("#secret-key", secret);
  await page.keyboard.press("Enter");
}

/** @type {(sql: string, colour: string, outcome?: string | RegExp) => Promise<string[]>} */
async function run(sql, colour, outcome) {
  await page.fill("#statement", sql);
  await page.keyboard.press("Control+Enter");
  await sees(`#outcome .${colour}`, outcome);
  return texts("#result td");
}

/** @type {(table: string, content: string, outcome: string | RegExp) => Promise<void>} */
async function upload(table, content, outcome) {
  const path = `${fs.mkdtempSync(`${folder}/upload`)}/my file.csv`;
  fs.writeFileSync(path, content);
  await page.setInputFiles("#file", path);
  await page.fill("#target", table);
  await page.click("#send");
  await sees("#uploaded", outcome);
}

/**
 * Saves the shown result as `name`, where the Python test reads it.
 * @type {(format: string, name: string) => Promise<void>}
 */
async function download(format, name) {
  const [file] = await Promise.all([page.waitForEvent("download"), choose("#downloads", format)]);
  assert.match(file.suggestedFilename(), new RegExp(`^result-\\w+\\.${format}$`, "i"));
  await file.saveAs(`${folder}/${name}`);
}

/** @param {boolean} isExpected */
async function waitForEndlessQuery(isExpected) {
  const headers = { authorization: `Basic ${btoa(admin.join(":"))}` };
  const deadline = Date.now() + 60_000;
  while ((await (await page.request.get(`${urls.sql}/v1/queries`, { headers })).text()).includes(ENDLESS) !== isExpected) {
    assert(Date.now() < deadline, `the query is ${isExpected ? "not" : "still"} running`);
    await page.waitForTimeout(50);
  }
}

const common = {
  async "is accessible in light, and in dark and narrow"() {
    await audit(page, `${subject}-light`);
    await page.selectOption("#theme", "dark");
    await page.setViewportSize({ width: 360, height: 800 });
    await audit(page, `${subject}-narrow`);
  },

  async "stores no secret, and does nothing that its policy forbids"() {
    assert.equal(await page.locator("main img, main script").count(), 0);
    const kept = JSON.stringify([await page.context().storageState(), await page.evaluate(() => ({ ...sessionStorage }))]);
    for (const secret of [admin[1], btoa(admin.join(":"))]) assert(!kept.includes(secret));
    assert.equal(await page.inputValue("#secret-key"), "");
    assert.deepEqual(requests.filter((url) => url.includes(admin[0]) || decodeURIComponent(url).includes(admin[1])), []);
    assert.deepEqual(errors.filter((error) => !error.startsWith("Failed to load resource")), []);
    await assert.rejects(page.evaluate(() => (document.body.innerHTML = "<b>")), /TrustedHTML/);
    await assert.rejects(page.evaluate((/** @type {string} */ other) => fetch(other, { mode: "no-cors" }), urls.admin));
  },
};

const sql = {
  async "is linked from the node, says where the credentials are, and rejects wrong ones"() {
    await page.goto(urls.admin);
    await follow("SQL");
    await sees("#sign-in", "nilas env");
    await signIn([admin[0], "wrong"]);
    await sees("#rejection", "secret key is wrong");
    await audit(page, "sql-sign-in");
    await signIn(admin);
    await sees("#tables-note", /table/);
  },

  async "creates a table from a file, refuses a bad file, and appends with options"() {
    await upload("Shop.Orders", "\ufeffid;city\r\n1;Tromsø\r\n2;Oslo\r\n", "Created lake.shop.orders with 2 rows");
    await upload("shop.orders", "id,city\n3,Bern\n<img src=x>,Rome\n", /line 3.*<img src=x>/);
    await page.uncheck("#create");
    await upload("shop.typo", "id\n1\n", /typo.*(not found|not exist)/);
    await page.fill("#options", "header = false\n\ndelimiter==");
    await upload("shop.orders", "3=Bern\n", "Appended 1 row to");
    await page.fill("#options", "");
    await page.check("#create");
  },

  async "loads a file once if the response to its first upload is lost"() {
    const content = "id,city\n4,Rome\n";
    await page.route("**/v1/ingest/*", (/** @type {Route} */ route) => route.fetch({ postData: content }).then(() => route.abort()), { times: 1 });
    await upload("shop.orders", content, "The upload failed");
    await page.click("#send");
    await sees("#uploaded", "The earlier attempt had loaded 1 row");
    assert.deepEqual(await run("SELECT city FROM shop.orders ORDER BY id;", "green", "4 rows"), ["Tromsø", "Oslo", "Bern", "Rome"]);
  },

  async "shows columns and snapshots, and the rows of an old snapshot"() {
    await choose("#tables", "shop.orders");
    await sees("#columns", /idbigint.*cityvarchar/);
    await sees("#maintenance", /Last maintenanceoff/);
    await page.click("#snapshots tr:nth-child(3) button");
    await sees("#outcome", "2 rows");
    assert.match(await page.inputValue("#statement"), /^SELECT city.*VERSION AS OF/s);
    await run("DROP TABLE shop.orders", "green");
    await page.waitForSelector("#table-card", { state: "hidden" });
  },

  async "shows a view with its definition"() {
    await run("CREATE VIEW shop.answer AS SELECT 42 AS n", "green");
    await choose("#tables", "shop.answer");
    await sees("#columns", /nbigint/);
    await sees("#definition", "SELECT 42 AS n");
    assert.equal(await page.isVisible("#snapshots"), false);
    await run("DROP VIEW shop.answer", "green");
    await page.waitForSelector("#table-card", { state: "hidden" });
  },

  async "shows values exactly, and NULL unlike any text"() {
    const numbers = "9223372036854775807, CAST('12345678901234567890.10' AS DECIMAL(38,2)), [9007199254740993]";
    const shown = await run(`SELECT ${numbers}, CAST(NULL AS BIGINT), 'NULL', '', ' a  b', repeat('x', 2001)`, "green");
    assert.deepEqual(shown.slice(0, -1), ["9223372036854775807", "12345678901234567890.10", "[9007199254740993]", "NULL", "NULL", "", " a  b"]);
    assert.equal(await page.locator("#result .null").count(), 1);
    await choose("#result", "Show the rest");
    await sees("#result td", /^x{2001}$/);
  },

  async "points at an error, also within a selection"() {
    await run("SELECT 1,\n  '😀', missing", "red", "missing");
    await sees("#outcome", "Line 2, column 8");
    await page.keyboard.insertText("1 AS ");
    assert.equal(await page.inputValue("#statement"), "SELECT 1,\n  '😀', 1 AS missing");
    await page.fill("#statement", "SELECT 1;\n\nSELECT absent");
    await page.keyboard.press("Shift+Home");
    await page.click("#run");
    await sees("#outcome", "Line 3, column 8");
    assert.deepEqual(await texts("#outcome mark"), ["absent"]);
  },

  async "stops a query at the row limit or when it is cancelled"() {
    assert.equal((await run(`SELECT n FROM ${ENDLESS}`, "amber", /^Incomplete.*1,000 rows/)).length, 1000);
    await waitForEndlessQuery(false);
    await page.fill("#statement", `SELECT max(n % 7) FROM ${ENDLESS}`);
    await page.click("#run");
    await waitForEndlessQuery(true);
    await page.click("#cancel");
    await sees("#outcome", "Cancelled");
    assert.deepEqual(await texts("#result td"), []);
    await waitForEndlessQuery(false);
  },

  async "shows no rows of a query that fails after its first ones"() {
    const late = "SELECT 1 UNION ALL SELECT 1 / (max(n) - 3000000) FROM generate_series(1, 3000000) AS t(n)";
    assert.deepEqual(await run(late, "red", /No complete result|zero/), []);
  },

  async "downloads all rows of the statement that ran, whatever the editor has since"() {
    const columns = `n, -n AS "-n", '=1+' || n AS "=2+2", 'Tromsø' AS city, CAST(-0.5 AS DECIMAL(9,2)) AS price, n`;
    await run(`SELECT ${columns} FROM generate_series(1, 20000) AS t(n) ORDER BY 1`, "amber", "Download");
    await page.fill("#statement", "DROP SCHEMA shop");
    await download("CSV", "all.csv");
    await download("Parquet", "all.parquet");
  },

  async "saves no file of a query that fails midway or is cancelled, and offers none for a write"() {
    let files = 0;
    page.on("download", () => files++);
    await run("SELECT n, 1 / (n - 500000) FROM generate_series(1, 1000000) AS t(n)", "amber");
    for (const format of ["CSV", "Parquet"]) {
      await choose("#downloads", format);
      await sees("#downloaded .red", "No file was saved");
    }
    await run(`SELECT n FROM ${ENDLESS} WHERE n < 20000 OR n % 100000000000 = 0`, "amber");
    await waitForEndlessQuery(false);
    await choose("#downloads", "CSV");
    await waitForEndlessQuery(true);
    await page.click("#cancel");
    await sees("#downloaded", "Cancelled");
    await waitForEndlessQuery(false);
    await run("/* SELECT */ CREATE TABLE shop.once AS SELECT 1 AS n", "green");
    assert(await page.isHidden("#downloads"));
    assert.equal(files, 0);
  },

  async "keeps each statement once over a reload, and recalls one without running it"() {
    for (const statement of ["INSERT INTO shop.once\nVALUES (2)", "SELECT 'again'", "SELECT 'between'", "SELECT 'again'"]) await run(statement, "green");
    await page.reload();
    await sees("#history li");
    assert.deepEqual((await texts("#history .clip")).slice(0, 3), ["SELECT 'again'", "SELECT 'between'", "INSERT INTO shop.once VALUES (2)"]);
    await page.fill("#statement", "-- draft");
    await choose("#history", "INSERT");
    assert.equal(await page.inputValue("#statement"), "-- draft\n\nINSERT INTO shop.once\nVALUES (2)");
    assert.deepEqual(await run("SELECT count(*) FROM shop.once", "green"), ["2"]);
  },

  async "shows hostile names, values and errors as text"() {
    await run(`SELECT * FROM ${hostileTable}`, "red", "<script>");
    await upload(hostileTable, JSON.stringify({ id: 1, note: null, [hostile]: hostile }), "Created");
    await page.fill("#search", hostile);
    await sees("#tables-note", /^1 table$/);
    await choose("#tables", hostile);
    await page.click("#preview");
    for (const place of ["#uploaded", "#table-name", "#columns", "#result th", "#result td"]) await sees(place, hostile);
    await sees("#snapshots", "append");
  },

  ...common,

  async "rejects a wrong token, and lets a read-only key read but not write"() {
    await page.click("#sign-out");
    await page.check("#is-token");
    await signIn(["", "nilas2.wrong.token"]);
    await sees("#rejection", "token is damaged");
    await page.uncheck("#is-token");
    await signIn(reader);
    await sees("#history-note", "appear here");
    assert.deepEqual(await texts("#history li"), []);
    await run(`DELETE FROM ${hostileTable}`, "red", "read_write");
    await upload(hostileTable, "id\n2\n", "read_write");
    assert.deepEqual(await run(`SELECT id FROM ${hostileTable}`, "green"), ["1"]);
    await download("CSV", "reader.csv");
  },

  async "gives a key its history back, until it is cleared"() {
    await page.click("#sign-out");
    await signIn(admin);
    await sees("#history", "SELECT 'again'");
    assert(!(await page.innerText("#history")).includes("DELETE"));
    await page.click("#clear-history");
    await page.reload();
    await sees("#history-note", "appear here");
  },
};

const workers = {
  async "is linked from the node, and needs an admin key"() {
    await page.goto(urls.admin);
    await follow("Workers");
    await signIn([admin[0], "wrong"]);
    await sees("#rejection", "secret key is wrong");
    await signIn(reader);
    await sees("#rejection", "admin");
    await signIn(admin);
  },

  async "draws the pipeline from left to right, with lag and failures, and a blocked schedule in red"() {
    await sees("#box-stuck.red", /blocked.* d behind1 failed/);
    await sees("#deployments .red", "blocked");
    await sees("#blocked", /stuck: the schedule waits for run \d/);
    await sees("#box-held.amber", "100 waiting");
    const names = ["order.placed", "yearly", "jobs.totals", "stuck", "jobs.report"];
    // One call, since an update replaces the boxes.
    const lefts = await page.evaluate(() =>
      Object.fromEntries([...document.querySelectorAll(".box .name")].map((name) => [name.textContent, name.getBoundingClientRect().x])));
    assert(names.slice(1).every((name, index) => lefts[name] > lefts[names[index]]));
  },

  async "lists deployments with their next tick, and pages through runs"() {
    await sees("#deployments tr", /^yearlyactive1cron 0 12 15 6 \* UTCevent .*220\d-06-1\d .*0011$/);
    await sees("#deployments tr", /^heldpaused2manual–100000$/);
    await page.uncheck("#follow");
    assert.equal(await page.locator(".lane .amber").count(), 100);
    await page.click("#older");
    await sees("#runs", /failed.*succeeded/s);
    await page.click("#newer");
    await sees("#runs", "waiting");
    await page.selectOption("#state", "failed");
    await sees("#runs tbody tr:first-child:nth-last-child(2)", hostile);
    await page.selectOption("#state", "");
  },

  async "shows containers and databases with their failures, grants and logs, and wakes none"() {
    await sees("#containers", hostile);
    await choose("#containers", "broken");
    await sees("#log", hostile);
    await choose("#containers", "api");
    await sees("#grants", /Databasesapp.*need a credential.*up to 8/);
    await choose("#databases", "app");
    await sees("#log", "stored a backup");
    await sees("#containers tr", /^apiasleep1statelesslocal000–$/);
    await sees("#databases tr", /^appasleep0localstreaming \(default\)20.*7 dapi$/);
    assert.deepEqual(await texts("#deployments button"), ["held", "stuck", "yearly"]);
    await audit(page, "services");
  },

  async "shows a deployment's grants, and its runs in the order of time"() {
    await page.press("#choose-yearly", "Enter");
    await sees("#choose-yearly[aria-pressed=true]:focus");
    await sees("#grants", /Readsjobs\.source.*totals → jobs\.totals.*queuesmail.*api\.example\.com:443/);
    await sees("#deployments", hostile);
    const [first, second] = await Promise.all(["green", "red"].map((colour) => page.locator(`.lane .${colour}`).boundingBox()));
    assert(first.x < second.x);
  },

  async "shows the log of the chosen run as text"() {
    await page.click("#runs tbody tr:last-child button");
    await sees("#log", "all is well");
    await page.click(".lane .red");
    await sees("#log", hostile);
    assert(!(await page.innerText("#log")).includes("all is well"));
  },

  ...common,

  async "reports an outage and recovers"() {
    await page.context().setOffline(true);
    await page.check("#follow");
    await page.clock.fastForward(5000);
    await sees("#problem", "stale");
    await page.context().setOffline(false);
    await page.clock.fastForward(5000);
    await page.waitForSelector("#problem:empty", { state: "attached" });
  },
};

const session = {
  async "the dashboard needs an admin key"() {
    await page.goto(urls.admin);
    await sees("#sign-in", "nilas env");
    assert(await page.isHidden("#token"));
    await signIn(reader);
    await sees("#rejection", /signed in as reader, but .*mode admin/);
    assert(await page.isHidden("#panels"));
  },

  async "one sign-in opens all three pages, and one sign-out closes them"() {
    await signIn(admin);
    await sees("#status", "ready");
    for (const url of [urls.platform, urls.sql]) {
      await page.goto(url);
      await sees("#panels");
    }
    const token = await page.evaluate(() => JSON.parse(localStorage["session.key"]).token);
    await page.click("#sign-out");
    await sees("#sign-in");
    for (const url of [urls.platform, urls.admin]) {
      await page.goto(url);
      await sees("#sign-in");
      assert(await page.isHidden("#panels"));
    }
    const copy = await page.request.get(`${urls.admin}/admin/config`, { headers: { authorization: `Session ${token}` } });
    assert.equal(copy.status(), 401);
  },
};

visit(chromium, subject === "sql" ? sql : subject === "session" ? session : workers, (opened) => (page = opened));
