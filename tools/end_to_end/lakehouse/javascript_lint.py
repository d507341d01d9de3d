"""Runs ESLint, and tsc in strict mode, on the JavaScript of the tree: `python -m lakehouse.javascript_lint`.

The files are copied beside the installed tools, so the tree needs no `node_modules`.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from . import npm
from .programs import Missing
from .recorder import REPOSITORY

_DASHBOARD = ("block", "chart", "cluster", "live", "main", "query", "tables", "view", "wal")
# These have no type annotations.
EXEMPT = {
    *(f"engine/dashboard/files/{name}.js" for name in _DASHBOARD),
    "site/site.js",
    "tools/end_to_end/lakehouse/dashboard.cjs",
    "tools/end_to_end/lakehouse/matrix/javascript.cjs",
}
# tsc reports undefined names, and knows the globals.
ESLINT = """import js from "@eslint/js";
export default [js.configs.recommended, { rules: { "no-undef": "off", "no-var": "error", "prefer-const": "error" } }];
"""
COMPILER = {
    "strict": True,
    "checkJs": True,
    "noEmit": True,
    "skipLibCheck": True,
    "target": "es2023",
    "module": "nodenext",
    "types": ["node"],
    "paths": {"nilas": ["./sdk/typescript/src/index.js"]},
}
# Tests and benchmarks install their own packages.
MISSING_PACKAGE = re.compile(r"TS2307: Cannot find module '[^.]")


def main() -> int:
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.js", "*.cjs", "*.mjs"]
    listed = subprocess.check_output(listing, cwd=REPOSITORY, text=True).splitlines()
    files = [file for file in listed if (REPOSITORY / file).exists()]
    checked = [file for file in files if file not in EXEMPT]
    try:
        tools = npm.install(*npm.SDK)
    except Missing as missing:
        print(f"skipped: the step js-lint: {missing}")
        return 0
    with tempfile.TemporaryDirectory(dir=tools) as directory:
        copy, programs = Path(directory), tools / "node_modules" / ".bin"
        for file in files:
            (copy / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(REPOSITORY / file, copy / file)
        (copy / "package.json").write_text('{"type": "module"}')
        (copy / "eslint.config.js").write_text(ESLINT)
        (copy / "tsconfig.json").write_text(json.dumps({"compilerOptions": COMPILER, "files": checked}))
        eslint = subprocess.run([programs / "eslint", *checked], cwd=copy, check=False)
        errors = _type_errors(programs / "tsc", copy)
    print(*errors, sep="", end="")
    return 1 if errors or eslint.returncode else 0


def _type_errors(tsc: Path, directory: Path) -> list[str]:
    result = subprocess.run([tsc, "--pretty", "false"], cwd=directory, capture_output=True, text=True, check=False)
    errors = re.findall(r"(?m)^\S.*\n(?: .*\n)*", result.stdout)
    if result.returncode and not errors:
        return [f"tsc failed: {result.stderr}\n"]
    return [error for error in errors if error.partition("(")[0] not in EXEMPT and not MISSING_PACKAGE.search(error)]


if __name__ == "__main__":
    sys.exit(main())
