// Stores a batch of messages in one commit.

/** @param {import("nilas").Context} ctx */
export function worker(ctx) {
  for (const message of ctx.messages) {
    // An exception would fail the whole batch.
    if (typeof message?.email === "string") {
      ctx.outputs.signups.append({ email: message.email });
    } else {
      ctx.log("skipped a message without an email");
    }
  }
}
