"""docs/SERVICES.md works as pasted: an API over a table, with a database, goes from zero to load and back."""

import importlib.metadata
import json
import os
import pathlib
import zipfile

from lakehouse import postgres, programs, runs
from lakehouse.docs import page
from lakehouse.docs.sandbox import SEARCH_PATH
from lakehouse.docs.terminal import Terminal, follow
from lakehouse.up import Up


def write_wheel(package: str, folder: pathlib.Path) -> None:
    """Packs an installed package again, so that the guide's pip needs no network."""
    installed = importlib.metadata.distribution(package)
    tag = (installed.read_text("WHEEL") or "").partition("Tag: ")[2].split()[0]
    with zipfile.ZipFile(folder / f"{package}-{installed.version}-{tag}.whl", "w") as wheel:
        for file in installed.files or []:
            if file.suffix != ".pyc":
                wheel.write(file.locate(), file)


def test_the_guide_works_as_pasted(tmp_path: pathlib.Path) -> None:
    search_path = f"{SEARCH_PATH}:{postgres.binaries()}"
    for program in ("curl", "runc"):
        programs.debian(program)
    runs.install_pip()
    for package in ("psycopg", "psycopg_binary", "typing_extensions"):
        write_wheel(package, tmp_path)
    pip = {"PATH": search_path, "PIP_NO_INDEX": "1", "PIP_CONFIG_FILE": os.devnull}
    with (
        runs.file_server(tmp_path) as port,
        Up(tmp_path / "lake", variables=pip | {"PIP_FIND_LINKS": f"http://127.0.0.1:{port}/"}) as up,
        Terminal(tmp_path, {"PATH": search_path, "AWS_EC2_METADATA_DISABLED": "true"}) as terminal,
    ):
        gateway_port = up.info["gateway"].rpartition(":")[2]
        start, *blocks = page.examples(page.read("docs/SERVICES.md").replace("not run below: ", "").replace("9005", gateway_port))
        # `Up` stands for the first line, with free ports.
        terminal.paste("sh", start.code.removeprefix("nilas up lake &\n"))
        deployed, *_ = follow(blocks, terminal)
        assert f"URL: http://api.localhost:{gateway_port}/" in deployed
        entries = [json.loads(line) for line in up.nilas("logs", "api", "--json", "--tail=1000").stdout.splitlines()]
        assert len({it["instance"] for it in entries if it["kind"] == "start"}) >= 2
        assert [it["message"] for it in entries].count("installing requirements.txt") == 1
        assert sum('"GET /Oslo HTTP/1.1" 200' in it["message"] for it in entries) == 37
