"""The fewest bytes that any cache of the same size could fetch: Belady's rule, as in perf/src/replay/bound.rs.

This cache knows the future, fetches only what clients take, and may keep any part of an upload for free. It starts the
day with nothing that the day reads, as the real ones do.
"""

import heapq
import math
from collections.abc import Iterator

from .trace import Kind, Step, Trace

SECTOR_BYTES = 64 << 10

# A file's number, and the sector's in that file.
Sector = tuple[int, int]


def origin_bytes(trace: Trace) -> list[int]:
    """For each step."""
    uses = [(number, *use) for number, step in enumerate(trace.steps) if step.kind.is_counted for use in _uses(trace, step)]
    next_uses = _next_uses([sector for _, sector, _ in uses])
    costs = [0] * len(trace.steps)
    # When each held sector is used next. The heap also has outdated entries, which differ from `held`.
    held: dict[Sector, float] = {}
    latest_first: list[tuple[float, Sector]] = []
    for (number, sector, cost), next_use in zip(uses, next_uses, strict=True):
        if sector not in held:
            costs[number] += cost
        held[sector] = next_use
        heapq.heappush(latest_first, (-next_use, sector))
        while len(held) > trace.cache_bytes // SECTOR_BYTES:
            negated, victim = heapq.heappop(latest_first)
            if held.get(victim) == -negated:
                del held[victim]
    return costs


def _uses(trace: Trace, step: Step) -> Iterator[tuple[Sector, int]]:
    """Each sector that is uploaded or read, with the bytes that a miss costs."""
    for file in step.added if step.kind == Kind.UPLOAD else ():
        for index in range(math.ceil(trace.files[file].length / SECTOR_BYTES)):
            yield (file, index), 0
    for read in step.reads:
        for index in range(read.start // SECTOR_BYTES, math.ceil((read.start + read.taken_bytes) / SECTOR_BYTES)):
            yield (read.file, index), min(SECTOR_BYTES, trace.files[read.file].length - index * SECTOR_BYTES)


def _next_uses(sectors: list[Sector]) -> list[float]:
    following: dict[Sector, float] = {}
    backwards = []
    for position in reversed(range(len(sectors))):
        backwards.append(following.get(sectors[position], math.inf))
        following[sectors[position]] = position
    return backwards[::-1]
