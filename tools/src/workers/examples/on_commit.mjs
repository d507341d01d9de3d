// Records by how many cups each commit has changed example.orders.

/** @param {import("nilas").Context} ctx */
export async function worker(ctx) {
  let cups = 0n;
  for (const row of await ctx.changes()) {
    cups += row._change_type === "insert" ? row.cups : -row.cups;
  }
  ctx.outputs.totals.append({ snapshot_id: ctx.data.snapshot_id, cups });
}
