// Checks of the installed npm package, which test_sdk.py runs against real processes.

import assert from "node:assert/strict";
import { test } from "node:test";

import { connect } from "nilas";

const client = connect({ deployment: "owner" });

test("every type comes back as it was written", async () => {
  const row = {
    id: 2n ** 63n - 1n,
    amount: "1234567890123456789012345678.0123456789",
    ratio: -Infinity,
    at: "2026-03-01T12:00:00.000001Z",
    day: "2026-03-01",
    raw: Buffer.from([0, 255]),
    text: 'é 🌍\n\\" 12345678901234567890',
    nested: { "my date": [1n, null], price: "0.10" },
    counts: { 7: 2n ** 53n + 1n },
  };
  const table = client.table("shop.javascript");
  const { snapshot_id } = await table.append(row, { key: "first" });
  assert.deepEqual(await table.append([row], { key: "first" }), { rows: 1, snapshot_id, replayed: true });
  await assert.rejects(table.append({ id: 1 }, { key: "first" }), { status: 409, keyReused: true });
  assert.equal((await table.snapshot()).snapshot_id, snapshot_id);
  assert.deepEqual(await client.sql("SELECT * FROM shop.javascript WHERE id = $1 AND at > $2", [row.id, new Date(0)]), [row]);
  assert.equal((await client.arrow("SELECT id FROM shop.javascript")).getChild("id").get(0), row.id);
  const rows = await table.rows({ columns: ["id"], filter: "id + 0 > 0" });
  assert.deepEqual(await rows.toArray(), [{ id: row.id }]);
  await client.sql("DELETE FROM shop.javascript");
  const [change] = await (await table.delta(rows.snapshotId)).toArray();
  assert.deepEqual([change.id, change._change_type], [row.id, "delete"]);
  const stop = new AbortController();
  const commits = client.follow(table.name, { after: 0, signal: stop.signal });
  assert.equal((await commits.next()).value?.snapshot_id, snapshot_id);
  assert.equal((await commits.next()).value?.snapshot_id, String(change._commit_snapshot_id));
  const waiting = commits.next();
  stop.abort();
  await assert.rejects(waiting, { name: "AbortError" });
});

test("the messages that Python sent are returned to it", async () => {
  const batch = await client.queue("there").receive("javascript", { limit: 1000 });
  assert.ok(batch);
  await client.queue("back").send(batch.messages.map((message) => message.body));
  await batch.ack();
  assert.equal(await client.queue("there").receive("javascript"), null);
  await client.queue("there").seek("javascript", "earliest");
  assert.ok(await client.queue("there").receive("javascript"));
});

test("state has versions", async () => {
  const version = await client.state.set("a/../b", null, { version: 0 });
  assert.equal(await client.state.get("a/../b", "missing"), null);
  await assert.rejects(client.state.set("a/../b", 1, { version: 0 }), { status: 412 });
  await client.state.delete("a/../b", { version });
  assert.equal(await client.state.get("a/../b", "missing"), "missing");
});

test("mistakes are explained", async () => {
  const table = client.table("shop.javascript");
  await assert.rejects(client.sql("SELEC 1"), { name: "NilasError", kind: "invalid_sql" });
  await assert.rejects(table.append(Promise.resolve([])), /await it/);
  await assert.rejects(table.append(await table.rows()), /toArray/);
  await assert.rejects(table.append([[1]]), /must be an object/);
  await assert.rejects(table.append(await client.arrow("SELECT 1.5 AS amount")), /Arrow table/);
  await assert.rejects(client.follow("shop.absent").next(), { kind: "not_found" });
});
