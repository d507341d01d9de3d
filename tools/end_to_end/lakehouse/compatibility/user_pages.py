"""Limits a recording's names to those that the user pages show, since only those are promised.

The user pages are those of `site/SUMMARY.md` before "Internals". The references list every setting, command, route and metric,
and the pages refer to the chart, the module, the alerts and the OpenAPI documents as a whole. That leaves the JSON fields that
running programs were seen to send, and the members of the SDKs.
"""

import functools
import re
from collections.abc import Iterable

from ..recorder import REPOSITORY


def shown(names: Iterable[str]) -> list[str]:
    """A name counts as shown if each of its identifiers occurs in the pages' code, whatever the page means by it."""
    return sorted(name for name in set(names) if all(_normalized(it) in _words() for it in _identifiers(name)))


def _identifiers(name: str) -> list[str]:
    kind, _, rest = name.partition(" ")
    if kind == "field":
        path = rest.rpartition(" .")[2].partition(" ")[0]
        return re.findall(r"[A-Za-z_]\w*", path)
    if kind in ("python", "javascript"):
        return _sdk_identifiers(rest)
    return []


def _sdk_identifiers(fact: str) -> list[str]:
    """The pages call a method without naming its class, and use special methods through the language's syntax."""
    subject, *details = fact.split()
    if subject in ("export", "type"):
        return details
    member = subject.partition(".")[2] or subject
    found = [] if member.startswith(("__", "[")) else [member]
    if details and details[0] in ("default", "option"):
        found.append(details[1].partition("=")[0])
    return found


def _normalized(word: str) -> str:
    """The pages spell most of JavaScript's names only as Python does."""
    return word.replace("_", "").lower()


@functools.cache
def _words() -> frozenset[str]:
    summary = (REPOSITORY / "site/SUMMARY.md").read_text().partition("\n# Internals")[0]
    pages = [(REPOSITORY / path).read_text() for path in re.findall(r"\]\((.+?)\)", summary)]
    code = [it for page in pages for it in re.findall(r"(?s)```.*?```|`[^`]+`", page)]
    code += [file.read_text() for file in REPOSITORY.glob("docs/*/openapi.yaml")]
    return frozenset(_normalized(word) for text in code for word in re.findall(r"\w+", text))
