"""`make dist`: fills dist/ with the files of a release."""

import hashlib
import shutil
import sys
import tempfile
from pathlib import Path

from . import deb, standalone, wheels
from .processors import PROCESSORS
from .version import PROJECT

DIST = PROJECT / "dist"


def main() -> None:
    shutil.rmtree(DIST, ignore_errors=True)
    wheels.image_context(wheels.build(DIST, "sdist"))
    shutil.copy(wheels.LOCK, DIST)
    plain = wheels.build(DIST, is_plain=True)
    compiled = wheels.build(DIST)
    if compiled == plain:
        sys.exit("the compiled wheel and the package need a compiler: install build-essential")
    if deb.lack():
        sys.exit(deb.lack())
    for processor in PROCESSORS:
        if lack := standalone.lack(processor):
            print(f"skipped for {processor.debian}: {lack}", file=sys.stderr)
            continue
        wheel = compiled if processor.is_native else plain
        with tempfile.TemporaryDirectory() as temporary:
            standalone.build(wheel, home := Path(temporary, f"weft-{wheel.name.split('-')[1]}"), processor)
            standalone.archive(home, DIST, processor)
            deb.build(wheel, home, processor)
    files = sorted(DIST.iterdir())
    sums = (f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files)
    (DIST / "SHA256SUMS").write_text("".join(sums))
    print(*(file.relative_to(PROJECT) for file in files), sep="\n")


if __name__ == "__main__":
    main()
