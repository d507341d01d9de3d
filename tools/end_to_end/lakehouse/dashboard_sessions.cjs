// One sign-in for the three pages of a lake with an admin token, step by step. test_dashboard_sessions.py starts the lakehouse.

const assert = require("node:assert/strict");
const http = require("node:http");
const { audit, visit } = require("./browser.cjs");

/** @typedef {import("./browser.cjs").Page} Page */

const { chromium, urls, admin, reader, token } = JSON.parse(process.argv[2]);
const PROBES = { admin: `${urls.admin}/admin/config`, sql: `${urls.sql}/v1/queries`, platform: `${urls.platform}/v1/workers` };
/** @type {Page} */
let page;

/** @type {(tab: Page, selector: string, hasText?: string | RegExp) => Promise<void>} */
const sees = (tab, selector, hasText) => tab.locator(selector, { hasText }).first().waitFor();
/** @type {(kind: string) => Promise<string>} */
const sessionToken = (kind) => page.evaluate((/** @type {string} */ item) => JSON.parse(localStorage[item]).token, `session.${kind}`);
/** @type {(url: string, session: string) => Promise<number>} */
const statusOf = async (url, session) => (await page.request.get(url, { headers: { authorization: `Session ${session}` } })).status();

/** @type {(credentials: string[], adminToken?: string) => Promise<void>} */
async function signIn([key, secret], adminToken = "") {
  await page.fill("#token", adminToken);
  await page.fill("#access-key", key);
  await page.fill("#secret-key", secret);
  await page.keyboard.press("Enter");
}

/** @param {string} url */
async function opens(url) {
  await page.goto(url);
  await sees(page, "#panels");
}

/**
 * Runs in a page of another origin: a write without a preflight, and a message to the bridge in a window of its own.
 * @param {string} sql The SQL page's URL.
 */
async function tryToUseTheSession(sql) {
  const body = JSON.stringify({ sql: "CREATE SCHEMA forged" });
  await fetch(`${sql}/v1/query`, { method: "POST", mode: "no-cors", credentials: "include", body });
  const bridge = window.open(`${sql}/dashboard/bridge.html`);
  Object.assign(window, {
    replies: [],
    ask() {
      const { port1, port2 } = new MessageChannel();
      port1.onmessage = ({ data }) => Reflect.get(window, "replies").push(data);
      bridge?.postMessage(null, "*", [port2]);
    },
  });
}

const steps = {
  async "one sign-in opens all three pages, and survives reloads"() {
    await page.goto(urls.sql);
    await signIn(admin, "wrong");
    await sees(page, "#rejection", "admin token is wrong");
    await audit(page, "sign-in-for-all");
    await signIn(admin, token);
    await sees(page, "#owner", admin[0]);
    for (const url of [urls.platform, urls.admin, urls.sql]) {
      await opens(url);
      await page.reload();
      await sees(page, "#panels");
    }
  },

  async "the browser has no secret and no cookie"() {
    const { cookies, origins } = await page.context().storageState();
    assert.deepEqual([cookies, origins.length], [[], 3]);
    const stored = JSON.stringify([origins, await page.evaluate(() => ({ ...sessionStorage }))]);
    for (const secret of [admin[1], btoa(admin.join(":")), token]) assert(!stored.includes(secret));
  },

  async "a page on another port or site can neither use nor get the session"() {
    const server = http.createServer((_, response) => response.end("<!doctype html><title>Another site</title>"));
    await new Promise((resolve) => server.listen(0, "127.0.0.1", () => resolve(null)));
    server.unref();
    const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
    for (const host of ["127.0.0.1", "localhost"]) {
      const stranger = await page.context().newPage();
      await stranger.goto(`http://${host}:${port}/`);
      const forged = stranger.waitForResponse("**/v1/query");
      const [bridge] = await Promise.all([stranger.waitForEvent("popup"), stranger.evaluate(tryToUseTheSession, urls.sql)]);
      assert.equal((await forged).status(), 401);
      await bridge.waitForFunction(() => window.onmessage !== null);
      await bridge.evaluate(() => {
        const handle = window.onmessage;
        window.onmessage = (event) => handle?.call(window, event).then(() => (document.title = "handled"));
      });
      await stranger.evaluate("ask()");
      await bridge.waitForFunction(() => document.title === "handled");
      for (const path of ["", "dashboard/bridge.html"]) {
        const refusal = stranger.waitForEvent("console", (/** @type {{text(): string}} */ message) => message.text().includes("frame-ancestors"));
        await stranger.evaluate((/** @type {string} */ src) => document.body.append(Object.assign(document.createElement("iframe"), { src })), `${urls.sql}/${path}`);
        await refusal;
      }
      assert.deepEqual(await stranger.evaluate("replies"), []);
      await Promise.all([bridge.close(), stranger.close()]);
    }
  },

  async "a sign-out on one page ends copies of the session at every server, and clears other tabs"() {
    const [key, node] = [await sessionToken("key"), await sessionToken("admin")];
    const statuses = () => Promise.all([statusOf(PROBES.admin, node), statusOf(PROBES.sql, key), statusOf(PROBES.platform, key)]);
    assert.deepEqual(await statuses(), [200, 200, 200]);
    const otherTab = await page.context().newPage();
    await otherTab.goto(urls.sql);
    await otherTab.fill("#statement", "SELECT 'private'");
    await opens(urls.admin);
    await page.click("#sign-out");
    await sees(page, "#sign-in");
    assert.deepEqual(await statuses(), [401, 401, 401]);
    assert.equal(await page.innerText("#sign-out-notice"), "");
    await otherTab.waitForFunction(() => document.querySelector("textarea")?.value === "");
    await sees(otherTab, "#sign-in");
    await otherTab.close();
    assert(!JSON.stringify(await page.context().storageState()).includes("nilas-page"));
  },

  async "a key opens only the pages that it has the right to, and a new sign-in ends the old one"() {
    await page.goto(urls.sql);
    await signIn(reader);
    await sees(page, "#panels");
    const old = await sessionToken("key");
    await page.goto(urls.platform);
    await sees(page, "#rejection", /signed in as reader, but .*mode admin/);
    await audit(page, "lacks-the-right");
    await page.goto(urls.admin);
    await sees(page, "#status", "signed out");
    await signIn(admin, token);
    await sees(page, "#status", "ready");
    for (const url of [PROBES.sql, PROBES.platform]) {
      const deadline = Date.now() + 60_000;
      while ((await statusOf(url, old)) !== 401) assert(Date.now() < deadline, "the old session is still valid");
    }
    await page.goto(urls.sql);
    await sees(page, "#owner", admin[0]);
  },

  async "an expired session hides the page, and only the same key gets its draft back"() {
    for (const [credentials, draft] of [[admin, "SELECT 'draft'"], [reader, ""]]) {
      await page.fill("#statement", "SELECT 'draft'");
      await page.clock.fastForward(12 * 3_600_000);
      await sees(page, "#rejection", "expired");
      assert(await page.isHidden("#panels"));
      await signIn(credentials);
      await sees(page, "#panels");
      assert.equal(await page.inputValue("#statement"), draft);
    }
  },

  async "a session that the server has ended brings the form back, with the reason"() {
    await page.request.delete(`${urls.sql}/dashboard/session`, { headers: { authorization: `Session ${await sessionToken("key")}` } });
    await page.click("#refresh");
    await sees(page, "#rejection", "signed out");
    assert(await page.isHidden("#panels"));
    await signIn(reader);
    await sees(page, "#tables-note", /^No tables|^\d+ table/);
  },

  async "a sign-out says which server it could not reach"() {
    await page.context().route(`${urls.platform}/dashboard/session`, (/** @type {import("playwright-core").Route} */ route) => route.abort());
    await page.click("#sign-out");
    await sees(page, "#sign-out-notice", /^Workers and services: the sign-out was not confirmed/);
  },
};

visit(chromium, steps, (opened) => (page = opened));
