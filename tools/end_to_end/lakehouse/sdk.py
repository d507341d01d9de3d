"""The SDKs of the checkout, connected to a test's lakehouse."""

import os
from typing import Any

import nilas

from .cluster import wait_until
from .platform import ADMIN
from .recorder import REPOSITORY
from .workers import Workers

PYTHON = REPOSITORY / "sdk" / "python"
JAVASCRIPT = REPOSITORY / "sdk" / "typescript"


def connect(lake: Workers, credential: tuple[str, str] = ADMIN, **options: Any) -> nilas.Client:
    options = {"sql_endpoint": lake.query.url, "platform_endpoint": lake.platform.url, **options}
    return nilas.connect(access_key=credential[0], secret_key=credential[1], **options)


def variables(lake: Workers) -> dict[str, str]:
    """The whole environment of a program that calls `connect()`."""
    return {"PATH": os.environ["PATH"], "AWS_ACCESS_KEY_ID": ADMIN[0], "AWS_SECRET_ACCESS_KEY": ADMIN[1], **lake.endpoints}


def deploy(lake: Workers, main: str, code: str, settings: str = "") -> None:
    """Deploys one file as a worker that is named after it."""
    lake.deploy(f'name = "{main.partition(".")[0]}"\nkind = "worker"\nmain = "{main}"\n{settings}', {main: code})


def finished_runs(lake: Workers, name: str, count: int) -> list[dict[str, Any]]:
    """Waits for a deployment's first `count` runs, and returns all that it has, with their events."""
    wait_until(lambda: len(lake.runs(name)) >= count, lambda: (lake.runs(name), lake.platform.child.text()))
    return [lake.finished(run["id"]) for run in lake.runs(name)]
