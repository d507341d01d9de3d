// Adds the orders of one hour. The platform commits them once, however often this runs.

/** @param {import("nilas").Context} ctx */
export async function worker(ctx) {
  // Read your own source here, for the time from ctx.intervalStart to ctx.intervalEnd.
  const orders = await ctx.client.sql("SELECT * FROM (VALUES ('Oslo', 3), ('Lima', 5)) AS sample (city, cups)");
  for (const order of orders) {
    ctx.outputs.orders.append({ hour: ctx.intervalStart, ...order });
  }
  ctx.log("found", orders.length, "orders");
}
