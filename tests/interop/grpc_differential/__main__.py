"""Runs gRPC's clients and servers directly and through the mesh. Fails where the mesh is worse."""

import argparse
import asyncio
import shutil
import sys
import tempfile
import time
from pathlib import Path

from .programs import LIBRARIES
from .run import compare
from .scenes import PINGED_S, SCENES


def main() -> int:
    parser = argparse.ArgumentParser(f"python -m {__package__}", description=__doc__)
    parser.add_argument("--clients", nargs="+", choices=LIBRARIES, default=LIBRARIES)
    parser.add_argument("--servers", nargs="+", choices=LIBRARIES, default=LIBRARIES)
    parser.add_argument("--scenes", nargs="+", choices=SCENES, default=SCENES)
    parser.add_argument("--seconds", type=float, default=PINGED_S, help="how long each fault lasts at least")
    options = parser.parse_args()
    began, logs = time.monotonic(), Path(tempfile.mkdtemp(prefix="weft-grpc-"))
    print(f"the logs are in {logs}, and stay after a failure\n", flush=True)
    scenes = dict.fromkeys(options.scenes, options.seconds)
    table = asyncio.run(compare(options.clients, options.servers, scenes, logs))
    print(f"{table}\ntime: {time.monotonic() - began:.0f} s")
    if table.problems():
        return 1
    shutil.rmtree(logs)
    return 0


if __name__ == "__main__":
    sys.exit(main())
