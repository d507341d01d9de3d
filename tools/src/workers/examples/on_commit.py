"""Records by how many cups each commit has changed example.orders."""

from nilas import Context


def worker(ctx: Context) -> None:
    cups = 0
    for row in ctx.changes():
        cups += row["cups"] if row["_change_type"] == "insert" else -row["cups"]
    ctx.outputs["totals"].append({"snapshot_id": ctx.data["snapshot_id"], "cups": cups})
