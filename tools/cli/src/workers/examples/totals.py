"""Computes the total of one hour. Its row replaces the row of an earlier run for that hour."""

from nilas import Context


def worker(ctx: Context) -> None:
    query = "SELECT coalesce(sum(cups), 0) AS cups FROM example.orders WHERE hour >= $1 AND hour < $2"
    [total] = ctx.client.sql(query, [ctx.interval_start, ctx.interval_end])
    ctx.outputs["totals"].append({"hour": ctx.interval_start, **total})
