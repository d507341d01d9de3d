"""Sends the JSON body of each request to a queue, so that many requests can share one commit."""

from nilas import Context


def worker(ctx: Context) -> None:
    ctx.client.queue("signups").send([ctx.data["body"]])
