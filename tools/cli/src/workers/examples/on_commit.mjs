// Keeps a copy of example.orders, through inserts, updates and deletes. For totals, see `nilas init --totals`.

/** @param {import("nilas").Context} ctx */
export async function worker(ctx) {
  const copy = ctx.outputs.copy;
  if (ctx.data.reset) {
    // The changes cannot be read, for example after a rollback, so start over.
    copy.clear();
    copy.append(await ctx.client.sql(`SELECT * FROM example.orders VERSION AS OF ${ctx.data.snapshot_id}`));
  } else {
    copy.append(await ctx.changes());
  }
}
