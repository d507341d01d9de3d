"""Adds the orders of one hour. The platform commits them once, however often this runs."""

from nilas import Context


def worker(ctx: Context) -> None:
    # Read your own source here, for the time from ctx.interval_start to ctx.interval_end.
    orders = ctx.client.sql("SELECT * FROM (VALUES ('Oslo', 3), ('Lima', 5)) AS sample (city, cups)")
    for order in orders:
        ctx.outputs["orders"].append({"hour": ctx.interval_start, **order})
    ctx.log("found", len(orders), "orders")
