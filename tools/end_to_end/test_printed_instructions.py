"""What `nilas-demo` and an unconfigured `nilas-server` print works when pasted, indentation included.

Only the placeholders in capitals are replaced. The sections for Spark and Trino are not run here.
"""

import contextlib
import re
import signal

import pyarrow.parquet
import pytest

from lakehouse import programs
from lakehouse.docs.sandbox import SEARCH_PATH
from lakehouse.docs.terminal import Terminal
from lakehouse.http_service import HttpService
from lakehouse.process import Child, free_ports
from lakehouse.recorder import BINARIES

LANGUAGES = {"DuckDB": "sql", "Polars": "python", "PyIceberg": "python", "AWS CLI": "sh"}
# The demo first generates its table.
OUTPUT_SECONDS_MAX = 270


@contextlib.contextmanager
def printed_by(program, last_words, folder, *flags):
    """Runs the program in `folder`, yields its output, and ends it with Ctrl-C."""
    log = folder / "output"
    command = ["env", "--chdir", folder, BINARIES / program, *flags]
    environment = {"TMPDIR": str(folder)}
    with Child(program, command, log, environment, lambda: last_words in log.read_text(), OUTPUT_SECONDS_MAX) as child:
        yield child.text()
        child.process.send_signal(signal.SIGINT)
        assert child.process.wait() == 0


@pytest.fixture()
def terminal(tmp_path):
    with Terminal(tmp_path, {"PATH": SEARCH_PATH}) as terminal:
        yield terminal


def sections(output):
    return dict(re.findall(r"(?m)^(\w.*):\n((?:.+\n)+)", output))


def paste_client_settings(terminal, printed, parquet_file):
    assert printed.keys() >= LANGUAGES.keys()
    # Neither program has a catalog. This one is just enough for PyIceberg to connect.
    with HttpService(lambda _: (200, {}, b'{"defaults": {}, "overrides": {}}')) as catalog:
        outputs = {
            client: terminal.paste(language, printed[client].replace("BUCKET/KEY.parquet", parquet_file).replace("//CATALOG", f"//{catalog.host}"))
            for client, language in LANGUAGES.items()
        }
    assert outputs["DuckDB"] == "42\n" and " lake\n" in outputs["AWS CLI"]
    read = f"import pyiceberg.io; print(pyiceberg.io.load_file_io(catalog.properties).new_input('s3://{parquet_file}').open().read(4))"
    assert "PAR1" in terminal.paste("python", read)


def add_parquet_file(bucket):
    bucket.mkdir(exist_ok=True)
    pyarrow.parquet.write_table(pyarrow.table({"answer": [42]}), bucket / "answer.parquet")
    return f"{bucket.name}/answer.parquet"


def test_the_servers_instructions_work_as_pasted(terminal, tmp_path):
    programs.debian("curl")
    flags = [f"--server.{key}=127.0.0.1:{port}" for key, port in zip(("listen", "admin"), free_ports(2))]
    with printed_by("nilas-server", "aws s3 ls\n", tmp_path, *flags) as output:
        paste_client_settings(terminal, sections(output), add_parquet_file(tmp_path / "nilas-data" / "lake"))
        admin, pages = re.search(r"admin: (http://[\d.:]+).*?\((.*)\)", output).groups()
        for path in re.findall(r"/[\w/]*", pages):
            terminal.paste("sh", f"curl {admin}{path}")


@pytest.mark.long
def test_the_demos_instructions_work_as_pasted(terminal, tmp_path):
    with printed_by("nilas-demo", "Ctrl-C", tmp_path) as output:
        printed = sections(output)
        assert terminal.paste("sql", printed["To query the sample table, paste this into DuckDB"]).startswith("120515 ")
        [bucket] = tmp_path.glob("nilas-demo-*/lake")
        paste_client_settings(terminal, printed, add_parquet_file(bucket))
