// Chromium for the dashboard's tests: named steps, the accessibility check, and a record of requests and errors.

const assert = require("node:assert/strict");
const axe = require("axe-core");
const playwright = require("playwright-core");

/** @typedef {import("playwright-core").Page} Page */

/** @type {string[]} */
const requests = [];
/** @type {string[]} */
const errors = [];

/**
 * @param {Page} page
 * @param {string} name Of the screenshot.
 */
async function audit(page, name) {
  if (process.env.NILAS_SCREENSHOTS) await page.screenshot({ path: `${process.env.NILAS_SCREENSHOTS}/${name}.png`, fullPage: true });
  // All rules check all elements. `resultTypes` only saves describing each element that passes.
  /** @type {{violations: {nodes: {target: string, failureSummary: string}[]}[], passes: {id: string}[]}} */
  const { violations, passes } = await page.evaluate(() => axe.run({ preload: false, resultTypes: ["violations"] }));
  assert.deepEqual(violations.flatMap((rule) => rule.nodes.map((node) => `${name}: ${node.target}: ${node.failureSummary}`)), []);
  assert(passes.some((rule) => rule.id === "color-contrast"));
  assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} scrolls sideways`);
}

/**
 * @param {string} chromium The program's path.
 * @param {Record<string, () => Promise<void>>} steps
 * @param {(page: Page) => void} opened Called before the first step.
 */
async function visit(chromium, steps, opened) {
  const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  const browser = await playwright.chromium.launch({ executablePath: chromium, args });
  let page;
  try {
    // Tests make their own certificates.
    const context = await browser.newContext({ viewport: { width: 1360, height: 900 }, ignoreHTTPSErrors: true });
    context.setDefaultTimeout(60_000);
    page = await context.newPage();
    await page.clock.install();
    await page.addInitScript(axe.source);
    page.on("request", (/** @type {{url(): string}} */ request) => requests.push(request.url()));
    page.on("pageerror", (/** @type {Error} */ error) => errors.push(error.message));
    page.on("console", (/** @type {{type(): string, text(): string}} */ message) => message.type() === "error" && errors.push(message.text()));
    opened(page);
    for (const [claim, step] of Object.entries(steps)) {
      console.log(claim);
      await step();
    }
  } catch (error) {
    console.error(errors, await page?.innerText("body"));
    throw error;
  } finally {
    await browser.close();
  }
}

module.exports = { audit, errors, requests, visit };
