// Computes the total of one hour. Its row replaces the row of an earlier run for that hour.

/** @param {import("nilas").Context} ctx */
export async function worker(ctx) {
  const query = "SELECT coalesce(sum(cups), 0) AS cups FROM example.orders WHERE hour >= $1 AND hour < $2";
  const [total] = await ctx.client.sql(query, [ctx.intervalStart, ctx.intervalEnd]);
  ctx.outputs.totals.append({ hour: ctx.intervalStart, ...total });
}
