"""Records the public Rust interface of a release as code that uses all of it, from rustdoc's JSON.

`tools/compatibility` compiles that code against today's crates. Generic items are only imported, since they cannot be
used without choosing types. Run `python -m lakehouse.compatibility.rust_api CHECKOUT >released/VERSION/rust_api.txt`.
"""

import argparse
import json
import os
import pathlib
import subprocess
from collections.abc import Iterator
from typing import Any

Json = dict[str, Any]

# Other types from outside the workspace are left to inference.
PRELUDE = {"Option", "Result", "Vec", "String", "Box", "Arc", "Rc", "Duration", "PathBuf"}
TRAITS = {"Clone", "Copy", "Debug", "Default", "Display", "Eq", "Hash", "Ord", "PartialEq", "PartialOrd", "Send", "Sync"}


def document(checkout: pathlib.Path) -> list[Json]:
    """rustdoc's description of each library in the workspace."""
    environment = {**os.environ, "RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": "-Zunstable-options --output-format=json"}
    command = ["cargo", "doc", "--locked", "--workspace", "--lib", "--no-deps"]
    folder = checkout / os.environ.get("CARGO_TARGET_DIR", "target") / "doc"
    for stale in folder.glob("*.json"):
        stale.unlink()
    subprocess.run(command, cwd=checkout, env=environment, check=True)
    return [json.loads(path.read_text()) for path in sorted(folder.glob("*.json"))]


def kind_of(node: Json) -> tuple[str, Any]:
    [(kind, details)] = node.items()
    return kind, details


def is_generic(details: Json) -> bool:
    return any("lifetime" not in parameter["kind"] for parameter in details["generics"]["params"])


def is_exhaustive(item: Json) -> bool:
    return "non_exhaustive" not in item["attrs"]


class Crate:
    """One library. `names` maps the place where an item is defined to a public path, and is shared by all libraries."""

    def __init__(self, described: Json, names: dict[str, str]) -> None:
        self.described, self.names = described, names
        root = self.item(described["root"])
        self.exports = sorted(self._walk(root, root["name"]), key=lambda export: export[0])
        for path, number in self.exports:
            names.setdefault(self._definition(number), path)

    def item(self, number: int) -> Json:
        found: Json = self.described["index"].get(str(number), {})
        return found

    def _definition(self, number: int) -> str:
        summary = self.described["paths"].get(str(number), {})
        return f"{summary.get('kind')} {'::'.join(summary.get('path', []))}"

    def _walk(self, module: Json, path: str) -> Iterator[tuple[str, int]]:
        for number in module["inner"]["module"]["items"]:
            name, imported = self.item(number)["name"], self.item(number)["inner"].get("use")
            if imported:
                name, number = imported["name"], imported["id"]
            is_module = "module" in self.item(number).get("inner", {})
            is_glob = imported and imported["is_glob"]
            if not is_glob:
                yield f"{path}::{name}", number
            if is_module:
                yield from self._walk(self.item(number), path if is_glob else f"{path}::{name}")

    def spell(self, written: Json | None) -> str:
        """A type, with `_` for each part that has no simple public name."""
        if written is None:
            return "()"
        kind, details = kind_of(written)
        if kind == "primitive" and details != "never":
            return str(details)
        if kind == "borrowed_ref":
            inner = self.spell(details["type"])
            return "_" if inner == "_" else f"&{'mut ' * details['is_mutable']}{inner}"
        if kind == "slice":
            return f"[{self.spell(details)}]"
        if kind == "tuple":
            return f"({''.join(f'{self.spell(part)},' for part in details)})"
        return self._spell_named(details) if kind == "resolved_path" else "_"

    def _spell_named(self, details: Json) -> str:
        definition = self._definition(details["id"])
        last = definition.rsplit("::", 1)[-1]
        is_standard = definition.startswith(("struct ", "enum ")) and definition.split()[1].startswith(("core:", "alloc:", "std:"))
        name = self.names.get(definition) or (last if is_standard and last in PRELUDE else "_")
        arguments = (details["args"] or {}).get("angle_bracketed", {}).get("args", [])
        types = [self.spell(argument.get("type", {"infer": None})) for argument in arguments if "lifetime" not in argument]
        return f"{name}<{', '.join(types)}>" if types and name != "_" else name

    def statements(self, grown: set[str]) -> Iterator[str]:
        """Imports each path, and uses each item once. The types in `grown` may have more fields or variants."""
        for path, number in self.exports:
            yield f"use {path} as _;"
            item = self.item(number)
            if not item or self.names[self._definition(number)] != path:
                continue
            kind, details = kind_of(item["inner"])
            if kind == "function":
                yield from self._call(path, details)
            elif kind in ("struct", "enum") and not is_generic(details):
                is_closed = is_exhaustive(item) and path not in grown
                shape = self._fields(details["kind"], is_closed) if kind == "struct" else self._variants(details, is_closed)
                uses = [*shape, *self._members(details["impls"])]
                yield "\n    ".join([f"{{ use {path} as T;", *uses]) + " }"

    def _call(self, path: str, function: Json) -> Iterator[str]:
        if not is_generic(function) and not function["header"]["is_unsafe"]:
            arguments = ", ".join(self._value(written) for _, written in function["sig"]["inputs"])
            result = self.spell(function["sig"]["output"])
            yield f"let _: {result} = {path}({arguments}){'.await' * function['header']['is_async']};"

    def _value(self, written: Json) -> str:
        return f"any::<{self.spell(written)}>()".replace("::<_>", "")

    def _field_items(self, shape: Json | str) -> tuple[list[Json], bool]:
        """The public fields of a struct or variant, and whether those are all."""
        if isinstance(shape, str):
            return [], True
        _, details = kind_of(shape)
        if isinstance(details, list):
            return [self.item(number) for number in details if number is not None], None not in details
        return [self.item(number) for number in details["fields"]], not details["has_stripped_fields"]

    def _literal(self, path: str, fields: list[Json]) -> str:
        values = ", ".join(f"{field['name']}: {self._value(field['inner']['struct_field'])}" for field in fields)
        return f"let _ = {path} {{ {values} }};"

    def _fields(self, shape: Json | str, is_closed: bool) -> Iterator[str]:
        fields, are_all = self._field_items(shape)
        if are_all and is_closed:
            yield self._literal("T", fields)
        else:
            yield from (f"let _: {self.spell(it['inner']['struct_field'])} = any::<T>().{it['name']};" for it in fields)

    def _variants(self, enum: Json, is_closed: bool) -> Iterator[str]:
        variants = [self.item(number) for number in enum["variants"]]
        patterns = [f"T::{variant['name']} {{ .. }}" for variant in variants]
        others = [] if is_closed and not enum["has_stripped_variants"] else ["_"]
        yield f"match any::<T>() {{ {' | '.join(patterns + others)} => () }}"
        for variant in variants:
            fields, are_all = self._field_items(variant["inner"]["variant"]["kind"])
            if fields and are_all and is_exhaustive(variant) and is_closed:
                yield self._literal(f"T::{variant['name']}", fields)

    def _members(self, blocks: list[int]) -> Iterator[str]:
        traits = set()
        for block in (self.item(number)["inner"]["impl"] for number in blocks):
            if block["trait"] is not None:
                is_own = not block["is_negative"] and block["blanket_impl"] is None and not block["trait"]["args"]
                traits.update([block["trait"]["path"].rsplit("::", 1)[-1]] * is_own)
                continue
            for member in map(self.item, block["items"]):
                kind, details = kind_of(member["inner"])
                yield from self._call(f"T::{member['name']}", details) if kind == "function" else [f"let _ = T::{member['name']};"]
        if traits & TRAITS:
            yield f"implements!(T: {' + '.join(sorted(traits & TRAITS))});"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checkout", type=pathlib.Path)
    parser.add_argument("--grown", nargs="*", default=[], help="types that a later release has extended")
    arguments = parser.parse_args()
    names: dict[str, str] = {}
    crates = [Crate(described, names) for described in document(arguments.checkout)]
    print("// Generated by lakehouse.compatibility.rust_api.")
    for crate in crates:
        for statement in crate.statements(set(arguments.grown)):
            print(statement if statement.startswith("use ") else f"compiles! {{ {statement} }}")


if __name__ == "__main__":
    main()
