"""A package index on loopback, for workers' dependencies."""

import contextlib
import json
import os
import pathlib
import tarfile
import zipfile
from collections.abc import Iterator

import pytest

from .runs import file_server


def index(root: pathlib.Path) -> contextlib.AbstractContextManager[int]:
    """Serves `greeting`, for pip and as an archive for npm, and yields the port."""
    (root / "greeting").mkdir()
    with zipfile.ZipFile(root / "greeting/greeting-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("greeting.py", "TEXT = 'hello'\ndef main(): print(TEXT)")
        wheel.writestr("greeting-1.dist-info/entry_points.txt", "[console_scripts]\ngreet-py = greeting:main\n")
        wheel.writestr("greeting-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: greeting\nVersion: 1\n")
        wheel.writestr("greeting-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("greeting-1.dist-info/RECORD", "")
    (root / "package").mkdir()
    script = "echo \"module.exports = 'hello$NILAS_TOKEN$AWS_SECRET_ACCESS_KEY$API_KEY'\" > index.js"
    (root / "package/cli.js").write_text("#!/usr/bin/env node\nconsole.log(require('./index.js'))")
    (root / "package/package.json").write_text(
        json.dumps({"name": "greeting", "version": "1.0.0", "bin": {"greet-js": "cli.js"}, "scripts": {"install": script}})
    )
    with tarfile.open(root / "greeting.tgz", "w:gz") as tar:
        tar.add(root / "package", "package")
    return file_server(root)


@contextlib.contextmanager
def only_from(url: str) -> Iterator[None]:
    """A platform that starts meanwhile knows no other index."""
    with pytest.MonkeyPatch.context() as patch:
        for name in [it for it in os.environ if it.upper().startswith(("PIP_", "NPM_", "HTTP_PROXY", "HTTPS_PROXY"))]:
            patch.delenv(name)
        patch.setenv("PIP_INDEX_URL", url)
        patch.setenv("PIP_CONFIG_FILE", os.devnull)
        patch.setenv("NPM_CONFIG_REGISTRY", url)
        yield
