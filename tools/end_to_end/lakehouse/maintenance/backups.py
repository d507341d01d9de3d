"""Backups of a running lake, some of which are killed, and the model's state at the moment of each."""

import contextlib
import dataclasses
import pathlib
import random
import re
import subprocess
from collections.abc import Sequence

from .. import cli
from ..platform import Lake
from ..up import Up
from .tables import NAMESPACE, Table, ownership

NO_POSTGRES = {"NILAS_PLATFORM_POSTGRES": "postgres:///nilas?host=/nonexistent&user=nilas"}
KILL_SECONDS_MAX = 1.0


@dataclasses.dataclass(frozen=True)
class Expected:
    ids: list[int]
    is_dropped: bool
    ownership: tuple[bool, list[str]]


class Backups:
    """The node stands in for the lake's bucket."""

    def __init__(self, lake: Lake, tables: Sequence[Table]) -> None:
        self._folder, self._tables, self._variables = lake.folder, tables, cli.environment(lake.endpoint)
        self._command = ["lake", "copy", "s3://lake/nilas", str(self._folder / "backup")]
        # By the time of each inventory.
        self.moments: dict[str, dict[str, Expected]] = {}

    def take(self) -> None:
        cli.nilas(*self._command, env=self._variables)
        assert self._note_inventories() == 1

    def kill(self, chance: random.Random) -> None:
        """It may have finished by then."""
        with subprocess.Popen([cli.NILAS, *self._command], env=self._variables, stdout=subprocess.DEVNULL) as process:
            with contextlib.suppress(subprocess.TimeoutExpired):
                assert process.wait(chance.random() * KILL_SECONDS_MAX) == 0
            process.kill()
        assert self._note_inventories() <= 1

    def _note_inventories(self) -> int:
        """Returns the number of new ones. None expires during a test."""
        listing = cli.nilas_json("lake", "backups", self._folder / "backup")["backups"]
        assert not any(it["damage"] for it in listing), listing
        times = {it["time"] for it in listing}
        assert set(self.moments) <= times
        new = times - set(self.moments)
        for time in new:
            self.moments[time] = {it.name: Expected(sorted(it.ids), it.is_dropped, it.ownership) for it in self._tables}
        return len(new)

    def check_all(self) -> None:
        for number, (time, expected) in enumerate(self.moments.items()):
            restored = self._folder / f"restored-{number}"
            cli.nilas("lake", "copy", self._folder / "backup", restored, "--at", time)
            _check(restored, expected)


def _check(directory: pathlib.Path, expected: dict[str, Expected]) -> None:
    with Up(directory, variables=NO_POSTGRES) as up:
        catalog = up.catalog()
        assert {name for _, name in catalog.list_tables(NAMESPACE)} == {name for name, it in expected.items() if not it.is_dropped}
        up.nilas("catalog", "undrop", "--since=1d", status=None)
        rows = up.sql(" UNION ALL ".join(f"SELECT '{name}' AS name, id FROM {NAMESPACE}.{name}" for name in expected))
        for name, table in expected.items():
            assert sorted(row[1] for row in rows if row[0] == name) == table.ids, name
            found = ownership({"config": catalog.load_table((NAMESPACE, name)).config})
            assert _without_times(found) == _without_times(table.ownership), name


def _without_times(facts: tuple[bool, list[str]]) -> tuple[bool, list[str]]:
    """A copy's files have new times, so the time up to which a folder had files moves. 0 stands for no time, and stays."""
    needs_adoption, folders = facts
    return needs_adoption, [re.sub(r"\d{2,}", "TIME", folder) for folder in folders]
