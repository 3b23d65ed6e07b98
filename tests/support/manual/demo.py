"""Runs the demo as `make demo` does."""

import contextlib
import os
import sys
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path

from examples.demo.processes import ROOT
from tests.support.processes import Child

DEADLINE_S = 120.0
MARK = "WEFT_DEMO_TEST"


class Demo:
    """A running demo whose whole family can be told by an environment variable."""

    def __init__(self, folder: Path, *arguments: str) -> None:
        self._mark = f"{MARK}={uuid.uuid4()}".encode()
        self.output = folder / "output"
        name, value = self._mark.decode().split("=")
        environment = os.environ | {name: value, "TMPDIR": str(folder)}
        command = [sys.executable, "-m", "examples.demo", *arguments]
        self.process = Child(command, self.output, cwd=ROOT, env=environment)

    def said(self) -> str:
        return self.output.read_text()

    def family(self) -> list[int]:
        """Processes that are or descend from the demo, itself included."""
        found = []
        for environ in Path("/proc").glob("[0-9]*/environ"):
            with contextlib.suppress(OSError):
                if self._mark in environ.read_bytes():
                    found.append(int(environ.parent.name))
        return found


@contextlib.contextmanager
def demo(*arguments: str) -> Iterator[Demo]:
    with tempfile.TemporaryDirectory(prefix="weft-test-") as folder:
        running = Demo(Path(folder), *arguments)
        try:
            yield running
        finally:
            running.process.kill()
