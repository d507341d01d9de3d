"""What queries notice of one large compaction: while it runs, and right after its commit."""

import concurrent.futures
import json
import statistics
import time

from ..client import until
from ..query_speed.report import Report
from .lake import NAMESPACE, Lake, rows

BESIDE_MAX = 1.3
FILES = 12
ALONE_SECONDS = 2


def create(lake: Lake, table: str, file_rows: int) -> None:
    lake.sql(f"CREATE TABLE {table} (id BIGINT, amount BIGINT, visitor VARCHAR)")
    for number in range(FILES):
        lake.sql(f"INSERT INTO {table} {rows(number * file_rows, (number + 1) * file_rows)}")


def compact(lake: Lake, table: str) -> None:
    """The scheduler's request."""
    outcome = lake.post(f"/v1/tables/{NAMESPACE}.{table}/maintenance/compact", {"namespace": [NAMESPACE], "is_idle": False})
    assert outcome["commits"], outcome


def measure_first_query(lake: Lake, report: Report, file_rows: int) -> None:
    create(lake, "hot", file_rows)
    text, from_origin = "SELECT sum(amount) FROM hot", r'nilas_sent_bytes_total\S*tier="origin"'
    expected = lake.sql(text)

    def is_hot() -> bool:
        lake.sql(text)
        columns = [column for table in json.loads(lake.page("admin", "/admin/heat"))["tables"] for column in table["columns"]]
        return any(each["name"] == "amount" and each["bytes"] > each["size_bytes"] for each in columns)

    until("the column is hot", is_hot, 60)
    compact(lake, "hot")
    before = lake.metric("admin", from_origin)
    assert lake.sql(text) == expected
    report.add("first-query/origin-bytes", lake.metric("admin", from_origin) - before, 0)


def measure_beside(lake: Lake, report: Report, file_rows: int) -> None:
    """Compares means, since a median would hide the queries that met the compaction between its pauses."""

    def run() -> float:
        started = time.perf_counter()
        lake.sql("SELECT amount % 100, count(*), sum(id) FROM hot GROUP BY 1")
        return time.perf_counter() - started

    def run_alone() -> list[float]:
        run()
        times = [run()]
        while sum(times) < ALONE_SECONDS:
            times.append(run())
        return times

    create(lake, "busy", file_rows)
    alone = run_alone()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        compaction, beside = pool.submit(compact, lake, "busy"), [run()]
        while not compaction.done():
            beside.append(run())
        compaction.result()
    alone += run_alone()
    report.add("beside/alone-ms", 1000 * statistics.mean(alone))
    report.add("beside/compaction-seconds", sum(beside))
    report.add("beside/time-vs-alone", statistics.mean(beside) / statistics.mean(alone), BESIDE_MAX)
