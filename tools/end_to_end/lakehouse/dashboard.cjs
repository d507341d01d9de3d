// One visit to the dashboard, step by step. test_dashboard.py starts the nodes.

const assert = require("node:assert/strict");
const { audit, errors, requests, visit } = require("./browser.cjs");

const { chromium, url, bareUrl, token, hostile, tables } = JSON.parse(process.argv[2]);
let page;

const shown = (count) => count.toLocaleString("en-US");
const sees = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);

async function signIn(text) {
  await sees("#token:focus");
  await page.keyboard.insertText(text);
  await page.keyboard.press("Enter");
}

const steps = {
  async "asks for the token and rejects a wrong one"() {
    await page.goto(url);
    await signIn("wrong");
    await sees("#rejection", "admin token is wrong");
    await audit(page, "sign-in");
    await page.fill("#token", "");
    await signIn(token);
    await sees("#status", "ready");
  },

  async "fills every panel"() {
    await sees("#figures", /Byte hit ratio[1-9][\d.]*%.*Requests saved[1-9].*USD/);
    await sees("#latency .legend", /p50 \d.*p99 \d/);
    await sees("#requests path.area[d*='L']");
    await sees("#tiers", /Memory: data.* of 1 GiB/);
    await sees("#counts", /Fills completed[1-9]/);
    await sees("#catalogs", new RegExp(String.raw`${shown(tables - 1)} of ${shown(tables)}.*lake\.db\.t0007\d`));
    await sees("#heat tbody tr", /kind=hot.*iB read, 100% of .* resident0 B read/);
    await sees("#config", /server\.admin_token.*hidden/);
    assert(!(await page.content()).includes(token));
  },

  async "shows a loss with its sign, in total and by table"() {
    const savings = { requests: -1500, bytes: -31 << 20, money: -2.5, currency: "USD" };
    await sees("#savings tbody tr", /lake\.db\..*USD/);
    await page.route("**/admin/live?*", async (route) => route.fulfill({ json: { ...(await (await route.fetch()).json()), savings } }), { times: 2 });
    await sees("#figures", /Requests saved-1\.5K.*Transfer saved-31 MiB.*Cost saved-2\.50 USD/);
    await sees("#figures", /Requests saved[1-9]/);
  },

  async "shows a charge for traffic, and no sign on a loss that rounds to zero"() {
    const savings = { requests: 0, bytes: 0, money: -0.00001, traffic_cost: 1.5, currency: "USD" };
    await page.route("**/admin/live?*", async (route) => route.fulfill({ json: { ...(await (await route.fetch()).json()), savings } }), { times: 2 });
    await sees("#figures", /Cost saved0\.00 USDafter 1\.50 USD for traffic/);
    await sees("#figures", /Requests saved[1-9]/);
  },

  async "shows what is warm, and what other sizes would fetch"() {
    await sees("#tables li", /lake\.db\.orders.*hit ratio [1-9][\d.]*% · balance \+\d.* · [1-9][\d.]*% of .* resident/);
    await sees("#heat tbody tr", /^kind=hot[1-9][\d.]*%\+\d/);
    await sees("#heat tfoot tr", /^Resident, by column.*%100%/);
    await sees("#sizing li[aria-current]", /iBnow1 GiB[1-9][\d.]*%$/);
    assert.equal(await page.locator("#sizing li").count(), 5);
  },

  async "shows in its header that a member is dead"() {
    const member = (name, state) => ({ name, state, address: "127.0.0.1:9002", share: 0.5, is_self: name === "a", agrees: true });
    const traffic = { requests: { served: 0, refused: 0, miss: 0 }, refusals: {}, received_bytes: 0, sent_bytes: 0, replica_bytes: 0, p50_us: 1, p99_us: 1 };
    const cluster = { is_caught_up: true, traffic, members: [member("a", "active"), member("b", "dead")] };
    await page.route("**/admin/live?*", async (route) => route.fulfill({ json: { ...(await (await route.fetch()).json()), cluster } }), { times: 2 });
    await sees("#status.red", "ready · 1 member dead");
    await sees("#status.green", /^ready$/);
  },

  async "shows the lag and the problem of each WAL stream"() {
    assert(await page.isHidden("#wal-card"));
    const stream = { name: "orders", state: "full", error: "<b>no space</b>", timeline: 1, durable: "0/3000148" };
    Object.assign(stream, { lag_bytes: 2048, unarchived_bytes: 4096, log_bytes: 8192, log_bytes_max: 8192 });
    await page.route("**/admin/live?*", async (route) => route.fulfill({ json: { ...(await (await route.fetch()).json()), wal: [stream] } }), { times: 2 });
    await sees("#wal", "ordersfull: <b>no space</b>0/30001482 KiB4 KiB8 KiB");
    await page.waitForSelector("#wal-card", { state: "hidden" });
  },

  async "shows the write-back backlog, its age and its problems"() {
    await sees("#write-back", /Backlog0 keys, 0 B.*Store.* of 256 MiB$/);
    await page.route("**/admin/live?*", async (route) => {
      const json = await (await route.fetch()).json();
      Object.assign(json.write_back, { dirty_keys: 3, dirty_bytes: 2048, oldest_age_ms: 90_000, stuck_keys: 1, is_halted: true });
      json.write_back.named_logs = { ok: 5, degraded: 3, waiting: 1, unavailable: 1 };
      await route.fulfill({ json });
    }, { times: 2 });
    await sees("#write-back", /3 keys, 2 KiBOldest write1\.5 min.*Stuck keys1Stream and device logs2 not working, 3 degradedLayouthalted/);
    await sees("#write-back", "0 keys");
    await page.route("**/admin/live?*", async (route) => {
      const json = await (await route.fetch()).json();
      json.write_back.is_backlog_complete = false;
      await route.fulfill({ json });
    }, { times: 2 });
    await sees("#write-back", /Backlogunknown.*Unresolved attemptsunknown/);
    await sees("#write-back", "0 keys");
  },

  async "shows the block devices, their flush latency and their bytes"() {
    await sees("#block", /^Open devices0Connections0.*Dirty0 BStored0 B$/);
    await page.route("**/admin/live?*", async (route) => {
      const json = await (await route.fetch()).json();
      Object.assign(json.block, { flushes: 4, flush_micros: 2000, dirty_bytes: 2048, stored_bytes: 3 << 20, origin_failures: 2, damaged_reads: 1 });
      await route.fulfill({ json });
    }, { times: 2 });
    await sees("#block", /last minute500 µsDirty2 KiBStored3 MiBFailed origin requests, last minute2Reads of damaged data1$/);
    await sees("#block", "Dirty0 B");
  },

  async "shows the query rate, the hit ratios of its caches, and a query process that is gone"() {
    await sees("#query", /last minute[\d.]*[1-9][\d.K]*\/sRunning\d+Since start[1-9]/);
    await sees("#query-caches tr", /^table[1-9][\d.]*%/);
    await page.route("**/admin/query?*", (route) => route.fulfill({ json: { url: "", error: "connection refused" } }));
    await page.clock.fastForward(5000);
    await sees("#query-caches", "connection refused");
    await page.unroute("**/admin/query?*");
    await page.clock.fastForward(5000);
    await sees("#query", "Since start");
  },

  async "shows hostile names as text"() {
    for (const panel of ["#tables", "#heat", "#top", "#slow"]) await sees(panel, hostile);
    assert.equal(await page.locator("main img, main script").count(), 0);
  },

  async "is accessible in light, dark and narrow, and silent while paused"() {
    await page.click("#pause");
    await sees("#status", "paused");
    const [sent, light] = [requests.length, await background()];
    await audit(page, "light");
    await page.emulateMedia({ colorScheme: "dark" });
    assert.notEqual(await background(), light);
    await audit(page, "dark");
    await page.selectOption("#theme", "light");
    assert.equal(await background(), light);
    await page.setViewportSize({ width: 360, height: 800 });
    await audit(page, "narrow");
    await page.clock.runFor(5000);
    assert.deepEqual(requests.slice(sent).filter((each) => each.includes("/admin/")), []);
  },

  async "pages and searches the tables by keyboard, in a small document"() {
    await page.press("#next", "Enter");
    await sees("#matches", `11–20 of ${shown(tables)}`);
    assert((await page.locator("*").count()) < 1500);
    await page.fill("#search", hostile.toLowerCase());
    await sees("#matches", /of 1$/);
    for (const key of ["Tab", "Tab", "Enter"]) await page.keyboard.press(key);
    await sees("#heat-table", hostile);
    await sees("#tables [aria-pressed=true]:focus");
    await page.fill("#search", "");
    await page.press("#faulty", "Space");
    await sees("#tables li:only-child", /lake\.db\.broken.*unreadable/);
    await page.press("#latency svg", "ArrowLeft");
    await sees("#latency [aria-live]", "p99");
  },

  async "has used no other origin but for the sign-in, no token in a URL, and nothing that its policy forbids"() {
    const bridge = new URL("dashboard/", await page.getAttribute("#pages a", "href")).href;
    assert.deepEqual(requests.filter((each) => !(each.startsWith(url) || each.startsWith(bridge)) || each.includes(token)), []);
    assert.deepEqual(errors.filter((each) => !each.includes("401")), []);
  },

  async "has a policy that blocks markup and other origins"() {
    await assert.rejects(page.evaluate(() => (document.body.innerHTML = "<b>")), /TrustedHTML/);
    await assert.rejects(page.evaluate((other) => fetch(other, { mode: "no-cors" }), bareUrl));
  },

  async "reports an outage and recovers"() {
    await page.context().setOffline(true);
    await page.click("#pause");
    await sees("#problem", "stale");
    await page.context().setOffline(false);
    await page.clock.fastForward(5000);
    await sees("#status", "ready");
  },

  async "works without a catalog or traffic, and signs out"() {
    await page.goto(bareUrl);
    await signIn(token);
    await sees("#catalogs", "No catalog is watched");
    await sees("#sizing", "No data has been read");
    assert(await page.isHidden("#block-card"));
    assert(await page.isHidden("#write-back-card"));
    assert(await page.isHidden("#query-card"));
    assert(await page.isHidden("#pages"));
    assert.doesNotMatch(await page.innerHTML("body"), /NaN|undefined|null|Cannot update/);
    await page.click("#sign-out");
    await sees("#status", "signed out");
  },
};

visit(chromium, steps, (opened) => (page = opened));
