"""`weft` with other numbers: for what tests need and no operator should be able to set.

python -m tests.e2e.cluster.server_process [--snapshot-after-bytes N] [--entries-kept N] [--next-version]
    -- server ...
"""

import argparse
import faulthandler
import signal
import sys
from types import SimpleNamespace


def _be_the_next_version() -> None:
    """Autopilot's command as if it came with a level that this version does not know yet."""
    from registry.catalog import schema
    from registry.catalog.tables import autopilot

    level = schema.COMMAND_VERSION + 1
    autopilot.FeatureLevel = SimpleNamespace(**autopilot.FeatureLevel.__members__ | {"AUTOPILOT": level})
    for name, module in sys.modules.items():
        if name.startswith("registry.") and hasattr(module, "COMMAND_VERSION"):
            module.COMMAND_VERSION = level


def main() -> int:
    faulthandler.register(signal.SIGUSR1)  # says where it is: kill -USR1
    parser = argparse.ArgumentParser()
    parser.add_argument("--snapshot-after-bytes", type=int, default=0)
    parser.add_argument("--entries-kept", type=int, default=0)
    parser.add_argument("--next-version", action="store_true")
    split = sys.argv.index("--")
    given = parser.parse_args(sys.argv[1:split])
    # Before anything imports them: they are defaults of arguments elsewhere.
    from registry.replica import limits

    if given.snapshot_after_bytes:
        limits.SNAPSHOT_AFTER_BYTES = given.snapshot_after_bytes
    if given.entries_kept:
        limits.ENTRIES_KEPT = given.entries_kept
    if given.next_version:
        _be_the_next_version()
    from weft_cli.program import run

    return run(sys.argv[split + 1 :])


if __name__ == "__main__":
    sys.exit(main())
