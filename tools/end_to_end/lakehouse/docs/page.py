"""The pages of the documentation, their code blocks, and the markers on those."""

import dataclasses
import re

import markdown_it

from ..recorder import REPOSITORY

GLOBS = ("*.md", "docs/**/*.md", "perf/README.md")
PAGES = sorted(str(path.relative_to(REPOSITORY)) for glob in GLOBS for path in REPOSITORY.glob(glob))
RUNNABLE = ("sh", "python", "sql", "toml")
SAMPLE_OUTPUT = ("text", "json")
MARKER = re.compile(r"<!-- (output|(?:not run|not run below|file|needs): \S.*|exit: \d+|node: stopped) -->")


@dataclasses.dataclass
class Block:
    line: int
    language: str
    code: str
    markers: dict


def read(page):
    return (REPOSITORY / page).read_text()


def install_commands() -> list[str]:
    """The manual's commands that install from git, but building in `CARGO_TARGET_DIR`, which tests share."""
    commands = re.findall(r"(?m)^cargo install .*--git .*", read("docs/INSTALL.md"))
    return [command.replace(' --target-dir "$(mktemp -d)"', "") for command in commands]


def examples(text):
    """The blocks to run. Raises ValueError for one that can neither be run nor has a reason."""
    blocks, markers = [], {}
    for token in markdown_it.MarkdownIt().parse(text):
        if token.type == "html_block" and (marker := MARKER.fullmatch(token.content.strip())):
            name, _, value = marker[1].partition(": ")
            if name == "not run below":
                break
            markers[name] = value
        elif token.type in ("fence", "code_block"):
            block = Block(token.map[0] + 1, token.info, token.content, markers)
            markers = {}
            if "not run" in block.markers:
                continue
            if block.language in RUNNABLE or block.markers.keys() & {"output", "file"}:
                blocks.append(block)
            elif block.language not in SAMPLE_OUTPUT:
                languages = ", ".join(RUNNABLE + SAMPLE_OUTPUT)
                raise ValueError(f"line {block.line}: use one of {languages}, or add <!-- not run: REASON -->")
        elif markers:
            raise ValueError(f"the marker {markers} must be directly before a code block")
    return blocks
