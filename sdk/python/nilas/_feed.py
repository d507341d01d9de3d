"""Follows the change feed as server-sent events, through outages of any length."""

import json
import logging
import time
from collections.abc import Iterator
from typing import Any, TypedDict

from ._error import NilasError
from ._http import Server, path
from ._table import Rows, Table
from ._values import Row

# The server sends a heartbeat every 15 seconds.
SILENCE_SECONDS_MAX = 60
DELAY_SECONDS_MIN = 0.1
DELAY_SECONDS_MAX = 5.0


class Commit(TypedDict):
    seq: int
    table: str
    table_uuid: str
    snapshot_id: str | None
    parent_snapshot_id: str | None
    operation: str | None
    committed_at: str
    reset: bool


def commits(server: Server, table: str | None, after: int | None, resume: bool = True) -> Iterator[Commit | None]:
    """Yields `None` after each connect. Without `resume`, each connection starts at the end of the feed."""
    delay = DELAY_SECONDS_MIN
    while True:
        target = path("feed", table=table, after=after if resume else None)
        try:
            with server.open("GET", target, headers={"Accept": "text/event-stream"}, timeout=SILENCE_SECONDS_MAX) as response:
                delay = DELAY_SECONDS_MIN
                yield None
                event: dict[bytes, bytes] = {}
                for line in response:
                    if line != b"\n":
                        name, _, value = line.partition(b":")
                        event[name] = value
                        continue
                    if b"id" in event:
                        after = int(event[b"id"])
                    if b"data" in event:
                        yield json.loads(event[b"data"])
                    event = {}
        except NilasError as error:
            _tolerate(error)
        time.sleep(delay)
        delay = min(2 * delay, DELAY_SECONDS_MAX)


def changes(platform: Server, table: Table, since: str | int | None) -> Iterator[Row]:
    """The feed only says when to look. The position is a snapshot, and within a delta the cursor of the next page."""

    def page(**parameters: object) -> Any:
        while True:
            try:
                return table._page("delta", **parameters)
            except NilasError as error:
                _tolerate(error)

    for commit in commits(platform, table.name, None, resume=False):
        if commit and commit["operation"] == "replace" and since and commit["parent_snapshot_id"] == since:
            # A compaction changes no row, and its parent may have expired already.
            since = commit["snapshot_id"]
        if commit is None or commit["snapshot_id"] != since:
            rows = Rows(page, since=since)
            yield from rows
            since = rows.snapshot_id


def _tolerate(error: NilasError) -> None:
    if not error.is_temporary:
        raise error
    logging.getLogger("nilas").warning("%s; trying again", error)
