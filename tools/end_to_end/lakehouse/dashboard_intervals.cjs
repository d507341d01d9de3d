// The grid of a worker's intervals, step by step. test_dashboard_pages.py prepares the workers.

const assert = require("node:assert/strict");
const { audit, visit } = require("./browser.cjs");

const { chromium, hostile, urls, admin, days } = JSON.parse(process.argv[2]);
const HOUR_MS = 3_600_000;
/** @type {import("./browser.cjs").Page} */
let page;

/** @type {(selector: string, hasText?: string | RegExp) => Promise<void>} */
const sees = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
/** @type {(start: string, state: string) => string} */
const cell = (start, state) => `#intervals button[aria-label^="${start}"][aria-label$=": ${state}"]`;
/** @returns {Promise<string>} */
const focused = () => page.evaluate(() => document.activeElement?.ariaLabel);

/** @param {string} selector */
async function seesAfterUpdates(selector) {
  const deadline = Date.now() + 120_000;
  while (!(await page.isVisible(selector))) {
    assert(Date.now() < deadline, `${selector} has not appeared`);
    await page.clock.fastForward(5000);
    await page.waitForTimeout(250);
  }
}

const steps = {
  async "shows each state with its own symbol, and the command for the stale interval"() {
    await page.goto(`${urls.platform}/#totals`);
    await page.fill("#access-key", admin[0]);
    await page.fill("#secret-key", admin[1]);
    await page.keyboard.press("Enter");
    const symbols = [];
    for (const [state, day] of Object.entries(days)) symbols.push(await page.innerText(cell(day, state)));
    assert.equal(new Set(symbols).size, 4);
    await sees("#intervals-legend", /1 stale.*[12] failed/);
    await sees("#marks code", /^nilas backfill totals --from/);
  },

  async "shows an interval's log as text, or that it has none"() {
    await page.click(cell(days.missing, "missing"));
    await sees("#interval", /^\s*Run\s.*no run/s);
    assert(await page.isHidden("#log-card"));
    await page.click(cell(days.failed, "failed"));
    await sees("#intervals-card + #log-card", hostile);
    await audit(page, "intervals");
  },

  async "runs an interval again by keyboard, and follows its new run"() {
    await page.keyboard.press("Tab");
    await sees("#redo:focus", "Run again");
    await page.keyboard.press("Enter");
    await sees("#redone .green", "Queued 1 run of totals");
    await seesAfterUpdates(cell(days.failed, "done"));
    await sees("#log", "all is well");
    for (const state of ["stale", "missing"]) {
      await page.click(cell(days[state], state));
      await sees("#interval-name", `: ${state}`);
      await page.dblclick("#redo");
      await seesAfterUpdates(cell(days[state], "done"));
    }
  },

  async "shows the refusal to append an interval's rows twice, but runs one that is missing"() {
    await page.click("#choose-loader");
    await sees("#intervals-name", "of loader");
    await page.click(cell(days.done, "done"));
    await sees("#interval-name", ": done");
    await page.click("#redo");
    await sees("#redone .red", /Not started: .*--force/);
    await page.click(cell(days.missing, "missing"));
    await sees("#interval-name", ": missing");
    await page.click("#redo");
    await seesAfterUpdates(cell(days.missing, "done"));
  },

  async "lays out hours in the schedule's zone, with the hour that repeats, and keeps an earlier page over updates"() {
    await page.route("**/hourly/intervals?*", (/** @type {import("playwright-core").Route} */ route) => {
      const to = new URL(route.request().url()).searchParams.get("to");
      const time = (/** @type {number} */ hours) => new Date(Date.parse(to ?? "2025-10-28T00:00Z") + (hours - 500) * HOUR_MS).toISOString();
      const states = ["missing", "stale", "failed", "running"];
      const intervals = Array.from({ length: 500 }, (_, n) => ({ start: time(n), end: time(n + 1), state: states[n % 41] ?? "done", run: null }));
      return route.fulfill({ json: { intervals, earlier: !to } });
    });
    await page.click("#choose-hourly");
    await page.click(cell("2025-10-26 01:00 GMT+2", "missing"));
    await sees("#interval-name", "2025-10-26 01:00");
    const moves = { ArrowRight: "10-26 02:00 GMT+2", ArrowDown: "10-26 02:00 GMT+1", ArrowLeft: "10-26 02:00 GMT+2", ArrowUp: "10-25 02:00", End: "10-28 00:00" };
    for (const [key, time] of Object.entries(moves)) {
      await page.keyboard.press(key);
      assert((await focused()).includes(time), key);
    }
    await page.keyboard.press("Enter");
    await sees("#intervals [aria-pressed=true][aria-label^='2025-10-28']:focus");
    assert.equal(await page.locator("#intervals [tabindex='0']").count(), 1);
    await page.click("#earlier");
    await sees("#earlier[aria-disabled=true]");
    await Promise.all([page.waitForResponse("**/hourly/intervals?to=*"), page.clock.fastForward(5000)]);
    await page.selectOption("#theme", "dark");
    await page.setViewportSize({ width: 360, height: 800 });
    await audit(page, "intervals-narrow");
    await page.click("#later");
    await sees("#intervals", "2025-10-28");
  },
};

visit(chromium, steps, (opened) => (page = opened));
