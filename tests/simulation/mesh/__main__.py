"""Runs the whole mesh under drawn operations and faults. README.md has the details."""

import os
import sys
import time

ENVIRONMENT = {"PYTHONHASHSEED": "0", "WEFT_PLAIN": "1"}
INTERRUPTED = 130


def main() -> int:
    if not ENVIRONMENT.items() <= os.environ.items():
        os.execve(sys.executable, sys.orig_argv, {**os.environ, **ENVIRONMENT})
    from ..system import install

    arguments, fresh_seed = sys.argv[1:], int(time.time())  # `install` replaces both
    install()
    from .options import parse
    from .search import search

    return search(parse(arguments, fresh_seed))


if __name__ == "__main__":
    try:
        code = main()
    except KeyboardInterrupt:
        code = INTERRUPTED
    except SystemExit as refusal:
        code = refusal.code
    sys.stdout.flush()
    os._exit(code)  # Python would wait for threads, with the simulated locks
