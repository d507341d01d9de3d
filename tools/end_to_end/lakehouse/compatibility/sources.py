"""The names that a checkout declares, one per line as in `names`: the SDKs, metrics, alerts, the chart and the module.

Metrics come from their reference, which `test_metrics.py` generates from the three running processes.
"""

import ast
import pathlib
import re
from collections.abc import Iterator

import yaml

# The SDKs return objects of these classes without exporting the classes.
RETURNED_CLASSES = {"Output", "Queue", "Sent", "State"}


def collect(checkout: pathlib.Path) -> set[str]:
    return {*_python(checkout), *_javascript(checkout), *_metrics(checkout), *_deployment(checkout / "deploy")}


def _joined(folder: pathlib.Path, pattern: str) -> str:
    return "\n".join(file.read_text() for file in sorted(folder.glob(pattern)))


def _python(checkout: pathlib.Path) -> Iterator[str]:
    text = _joined(checkout, "sdk/python/nilas/*.py")
    exported = {name for listed in re.findall(r"__all__ = (\[[^]]*\])", text) for name in ast.literal_eval(listed)}
    yield from (f"python export {name}" for name in exported)
    for item in ast.parse(text).body:
        if isinstance(item, ast.FunctionDef) and item.name in exported:
            yield from _python_parameters(f"python {item.name}", item.args)
        elif isinstance(item, ast.ClassDef) and item.name in exported | RETURNED_CLASSES:
            yield from _python_members(item)


def _python_members(item: ast.ClassDef) -> Iterator[str]:
    prefix = f"python {item.name}"
    yield from (f"{prefix}.{name}" for name in re.findall(r"\bself\.([a-z]\w*)", ast.unparse(item)))
    for member in item.body:
        if isinstance(member, ast.AnnAssign):
            yield f"{prefix}.{ast.unparse(member.target)}"
        elif isinstance(member, ast.FunctionDef) and not re.match("_[a-z]|__init__", member.name):
            yield f"{prefix}.{member.name}"
            if not any("property" in ast.unparse(it) for it in member.decorator_list):
                yield from _python_parameters(f"{prefix}.{member.name}", member.args)


def _python_parameters(function: str, parameters: ast.arguments) -> Iterator[str]:
    """The required parameters share a line, so that a further one counts as a change."""
    positional = [it.arg for it in parameters.args if it.arg != "self"]
    defaults: dict[str, ast.expr | None] = dict(zip(reversed(positional), reversed(parameters.defaults), strict=False))
    keywords = [it.arg for it in parameters.kwonlyargs]
    defaults.update(zip(keywords, parameters.kw_defaults, strict=True))
    yield f"{function} requires ({', '.join(name for name in positional + keywords if not defaults.get(name))})"
    yield from (f"{function} parameter {position} {name}" for position, name in enumerate(positional))
    yield from (f"{function} default {name}={ast.unparse(value)}" for name, value in defaults.items() if value)


def _javascript(checkout: pathlib.Path) -> Iterator[str]:
    """Indentation shows where a class or method ends."""
    index = _joined(checkout, "sdk/typescript/src/index.js")
    exported = set(re.findall(r"\w+", " ".join(re.findall(r"export \{([^}]*)\}", index))))
    yield from (f"javascript export {name}" for name in exported)
    yield from (f"javascript type {name}" for name in re.findall(r"@typedef .*\} (\w+)", index))
    text = _joined(checkout, "sdk/typescript/src/*.js")
    for name, parameters, body in re.findall(r"(?ms)^export function (\w+)\((.*?)\) \{$(.*?)^\}", text):
        if name in exported:
            yield from _javascript_parameters(f"javascript {name}", parameters, body)
    for name, members in re.findall(r"(?ms)^export class (\w+)(.*?)^\}", text):
        if name not in exported | RETURNED_CLASSES:
            continue
        yield from (f"javascript {name}.{field}" for field in re.findall(r"(?m)(?:\bthis\.|^  get |^  (?=\w+ =))(\w+)", members))
        for method, parameters, body in re.findall(r"(?ms)^  (?:async )?\*?([\w.\[\]]+)\((.*?)\) \{$(.*?)^  \}", members):
            if method != "constructor":
                yield from _javascript_parameters(f"javascript {name}.{method}", parameters, body)


def _javascript_parameters(function: str, parameters: str, body: str) -> Iterator[str]:
    yield function
    yield from (f"{function} parameter {position} {it}" for position, it in enumerate(parameters.split(", ")) if it)
    for options in re.findall(r"checkOptions\(options, (\[[^]]*\])", body):
        yield from (f"{function} option {name}" for name in ast.literal_eval(options))


def _metrics(checkout: pathlib.Path) -> Iterator[str]:
    text = (checkout / "docs/METRICS.md").read_text()
    for listed, kind, labels in re.findall(r"(?m)^\| (`nilas_.*?) \| (\w+) \|(.*?)\|", text):
        for name in re.findall(r"\w+", listed):
            yield f"metric {name} {kind}"
            for label, values in re.findall(r"`(\w+)`(?:: ([^;]*)|;| $)", labels):
                yield f"label {name} {label}"
                yield from (f"label {name} {label}={value}" for value in values.strip().split(", ") if value and " " not in value)


def _deployment(folder: pathlib.Path) -> Iterator[str]:
    yield from (f"alert {name}" for name in re.findall(r"- alert: (\w+)", _joined(folder, "monitoring/alerts.yml")))
    declared = re.findall(r'(?m)^(variable|output) "(\w+)"', _joined(folder, "terraform/*.tf"))
    yield from (f"terraform {kind} {name}" for kind, name in declared)
    values = yaml.safe_load((folder / "helm/nilas/values.yaml").read_text())
    # `config` takes any setting, whether or not the chart has a value for it.
    yield from _keys("chart ", values | {"config": {}})


def _keys(prefix: str, value: object) -> Iterator[str]:
    if isinstance(value, dict):
        for name, inner in value.items():
            yield f"{prefix}.{name}"
            yield from _keys(f"{prefix}.{name}", inner)
