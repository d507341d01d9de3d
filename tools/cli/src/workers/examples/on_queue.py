"""Stores a batch of messages in one commit."""

from nilas import Context


def worker(ctx: Context) -> None:
    for message in ctx.messages:
        # An exception would fail the whole batch.
        if isinstance(message, dict) and isinstance(message.get("email"), str):
            ctx.outputs["signups"].append({"email": message["email"]})
        else:
            ctx.log("skipped a message without an email")
