"""`python3 -m nilas MAIN` calls the `worker(ctx)` in that file. A file that does not define one runs as a script."""

import os
import sys

from nilas._context import Context

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

EXIT_WITHOUT_RETRY = 65
EXIT_CANNOT_START = 78
"""The code is at fault and not the event, so a queue waits instead of setting messages aside."""


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: python3 -m nilas WORKER.py")
    del sys.argv[0]
    context = Context()
    program = _Program(os.path.abspath(sys.argv[0]))
    try:
        try:
            program.run(context)
        finally:
            context.close()
    except Exception as error:  # noqa: BLE001 - it is printed, and decides the exit code.
        _report(error)
        if getattr(error, "key_reused", False):
            sys.exit(EXIT_WITHOUT_RETRY)
        sys.exit(EXIT_CANNOT_START if program.is_loading or isinstance(error, ImportError) else 1)


class _Program:
    def __init__(self, path: str) -> None:
        self.path = path
        self.is_loading = True

    def run(self, context: Context) -> None:
        with open(self.path, "rb") as file:
            source = file.read()
        code = compile(source, self.path, "exec")
        is_script = "worker" not in code.co_names
        module = type(sys)("__main__" if is_script else "__worker__")
        module.__file__ = self.path
        sys.modules[module.__name__] = module
        folder, name = os.path.split(self.path)
        sys.path.insert(0, folder)
        # A script handles its event at the top level.
        self.is_loading = not is_script
        exec(code, vars(module))  # noqa: S102 - running this file is the purpose.
        if is_script and not hasattr(module, "worker"):
            if _expects_context(source):
                self.is_loading = True
                raise TypeError(f"{name} defines no worker; write `def worker(ctx)`")
            print(f"{name} defines no worker(ctx), so it ran as a script", file=sys.stderr)
            return
        worker, self.is_loading = module.worker, False
        _finish(worker(context), context)


def _finish(result: "Any", context: Context) -> None:
    if hasattr(result, "__await__"):
        import asyncio

        result = asyncio.run(result)
    elif hasattr(result, "__next__") or hasattr(result, "__anext__"):
        raise TypeError("worker(ctx) must not yield; pass rows to ctx.outputs[NAME].append")
    if _is_rows(result) and context.outputs and not os.listdir(os.environ["NILAS_OUTPUT"]):
        raise TypeError("worker(ctx) returned rows but wrote no output; pass them to ctx.outputs[NAME].append, or return nothing")


def _expects_context(source: bytes) -> bool:
    """Whether the code uses a context that it does not create. As a script it would consume its event without effect."""
    import re

    return bool(re.search(rb"\b(ctx|context)\.(outputs|client|messages|changes)\b", source)) and b"Context(" not in source


def _is_rows(value: object) -> bool:
    if isinstance(value, list | tuple):
        return bool(value) and isinstance(value[0], dict)
    return hasattr(value, "__arrow_c_stream__") and hasattr(value, "__len__") and len(value) > 0


def _report(error: Exception) -> None:
    import traceback

    from nilas._error import NilasError

    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals is globals():
        frames = frames.tb_next
    traceback.print_exception(type(error), error, frames)
    # The last line becomes the run's error.
    if isinstance(error, NilasError) and error.status == 403:
        print(f"NilasError: {error}; check [grants] in deployment.toml", file=sys.stderr)
    elif "\n" in str(error):
        print(f"{type(error).__name__}:", *str(error).split(), file=sys.stderr)


if __name__ == "__main__":
    main()
