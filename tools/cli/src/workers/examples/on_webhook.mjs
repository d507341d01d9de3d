// Sends the JSON body of each request to a queue, so that many requests can share one commit.

/** @param {import("nilas").Context} ctx */
export async function worker(ctx) {
  await ctx.client.queue("signups").send([ctx.data.body]);
}
