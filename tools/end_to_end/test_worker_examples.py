"""docs/WORKERS.md works as pasted in both languages, and DuckDB reads the results, the registry and the logs."""

import datetime

import duckdb
import duckdb_extensions
import pytest

from lakehouse import postgres, programs
from lakehouse.cluster import wait_until
from lakehouse.docs import page
from lakehouse.docs.sandbox import SEARCH_PATH
from lakehouse.docs.terminal import Terminal, follow
from lakehouse.up import Up
from lakehouse.workers import Workers


def section(name, heading):
    return page.read(name).partition(f"## {heading}\n")[2].partition("\n## ")[0]


def test_an_author_reads_about_two_thousand_words():
    assert sum(len(page.read(name).split()) for name in ("docs/WORKERS.md", "docs/workers/contract.md")) <= 2000


@pytest.mark.parametrize("language", ["python", "javascript"])
def test_the_guide_works_as_pasted(tmp_path, language):
    postgres.binaries()
    for program in ("curl", "jq", "openssl", "runc"):
        programs.debian(program)
    if language == "javascript":
        programs.debian("node", "nodejs")
    text = page.read("docs/WORKERS.md") + section("docs/workers/queues.md", "From a webhook through a queue")
    text += "```sh\nnilas init copy --language python --trigger commit\nnilas deploy copy\n```\n"
    text = (text + section("docs/workers/runs.md", "A failed run")).replace("not run below: ", "")
    start, *blocks = page.examples(text.replace("--language python", f"--language {language}"))
    with Up(tmp_path / "lake") as up, Terminal(tmp_path, {"PATH": SEARCH_PATH, "AWS_EC2_METADATA_DISABLED": "true"}) as terminal:
        # `Up` stands for the first line, with free ports.
        terminal.paste("sh", start.code.removeprefix("nilas up lake &\n"))
        *_, failed_log, retried = follow(blocks, terminal)
        assert "found 2 orders" in failed_log and "town" in failed_log
        assert "succeeded" in retried and "town" not in retried
        terminal.paste(
            "sh", 'curl -sX POST -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" "$NILAS_PLATFORM_ENDPOINT/v1/logs/flush"'
        )

        database = duckdb.connect()
        for extension in ("httpfs", "avro", "iceberg"):
            duckdb_extensions.import_extension(extension, con=database)
        database.execute(up.nilas("connect", "duckdb").stdout)

        def rows(query):
            return database.execute(query).fetchall()

        hours = [datetime.datetime(2026, 1, 1, hour, tzinfo=datetime.UTC).timestamp() for hour in (0, 1)]
        backfilled = [(hours[0], "Lima", 5), (hours[0], "Oslo", 3), (hours[1], "Lima", 5), (hours[1], "Oslo", 7)]
        for table in ("orders", "orders_copy"):
            query = f"SELECT epoch(hour), city, cups FROM lake.example.{table} ORDER BY ALL LIMIT 4"
            wait_until(lambda query=query: rows(query) == backfilled, lambda: up.nilas("logs").stdout)
        assert rows("SELECT epoch(hour), cups FROM lake.example.totals ORDER BY ALL LIMIT 2") == [(hours[0], 8), (hours[1], 12)]
        assert "incomplete" not in up.nilas("deployments").stdout
        assert rows("FROM lake.example.signups") == [("first@example.com",)]
        revisions = rows(
            "SELECT action, record->>'attempts' FROM lake.nilas_sys.deployments WHERE name = 'orders' ORDER BY revision"
        )
        assert revisions == [("deploy", "5"), ("deploy", "1"), ("rollback", "5")]
        assert rows("SELECT DISTINCT deployment, message FROM lake.nilas_sys.logs WHERE kind = 'log'") == [
            ("orders", "found 2 orders")
        ]


@pytest.mark.long
def test_check_passes_every_example_and_finds_the_mistake_of_the_guide(tmp_path):
    with Workers(tmp_path / "lake") as workers:
        workers.secret("WEBHOOK_SECRET", "the-secret-of-the-hook")
        for trigger in ("cron", "commit", "webhook", "queue"):
            workers.nilas("init", tmp_path / trigger, "--trigger", trigger)
            workers.nilas("check", tmp_path / trigger)
            if trigger == "cron":
                workers.nilas("deploy", tmp_path / trigger)
                workers.nilas("run", trigger, "--wait")
        workers.nilas("init", tmp_path / "totals", "--totals")
        workers.nilas("check", tmp_path / "totals")
        program = tmp_path / "cron/worker.py"
        program.write_text(program.read_text().replace("(city, cups)", "(town, cups)"))
        assert "town" in workers.nilas("check", program.parent, status=1).stdout
