"""Keeps a copy of example.orders, through inserts, updates and deletes. For totals, see `nilas init --totals`."""

from nilas import Context


def worker(ctx: Context) -> None:
    copy = ctx.outputs["copy"]
    if ctx.data["reset"]:
        # The changes cannot be read, for example after a rollback, so start over.
        copy.clear()
        copy.append(ctx.client.sql(f"SELECT * FROM example.orders VERSION AS OF {ctx.data['snapshot_id']}"))
    else:
        copy.append(ctx.changes())
