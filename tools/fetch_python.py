"""Installs conda-forge's Python of `.python-version` in the given folder, for `make` on a machine without it.

It runs on the machine's own Python, 3.10 or newer, with py-rattler.
"""

import asyncio
import sys
import tempfile
from pathlib import Path

import rattler

VERSION = (Path(__file__).parent.parent / ".python-version").read_text().strip()


async def fetch(home: Path, cache: Path) -> None:
    records = await rattler.solve(
        ["conda-forge"],
        [f"python={VERSION}", "python-gil"],
        gateway=rattler.Gateway(cache / "index"),
        virtual_packages=rattler.VirtualPackage.detect(),
    )
    await rattler.install(records, home, cache / "packages", show_progress=False)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(fetch(Path(sys.argv[1]).absolute(), Path(scratch)))
