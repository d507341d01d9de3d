"""Runs the scripts that visit the dashboard. With NILAS_SCREENSHOTS=FOLDER they leave screenshots there."""

import json
import os
import pathlib
import subprocess

from . import npm, programs

HOSTILE = "\"'><img src=x onerror=alert(1)><script>alert(2)</script>&#" + "W" * 100


class Browser:
    """Raises `programs.Missing` if Chromium or its driver cannot be installed."""

    def __init__(self) -> None:
        self._chromium = programs.debian("chromium")
        self._modules = npm.install(*npm.DASHBOARD) / "node_modules"

    def run(self, script: str, **inputs: object) -> None:
        argument = json.dumps({"chromium": self._chromium, "hostile": HOSTILE, **inputs})
        environment = {**os.environ, "NODE_PATH": str(self._modules)}
        subprocess.run(["node", pathlib.Path(__file__).with_name(script), argument], env=environment, check=True)
