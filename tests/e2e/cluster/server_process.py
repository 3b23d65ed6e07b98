"""`weft` with other numbers: for what tests need and no operator should be able to set.

Give a server `FREQUENT_SNAPSHOTS` or `NEXT_VERSION` as its `weft`.
"""

import argparse
import faulthandler
import signal
import sys

from tests.support.sources import PROJECT

_COMMAND = ("env", f"PYTHONPATH={PROJECT}", sys.executable, "-m", "tests.e2e.cluster.server_process")
FREQUENT_SNAPSHOTS = (*_COMMAND, "--snapshot-after-bytes=200000", "--entries-kept=200", "--")
"""A snapshot follows some hundred writes, and a server that was away needs one."""
NEXT_VERSION = (*_COMMAND, "--next-version", "--")


def _be_the_next_version() -> None:
    """The next release, as if autopilot's command were new in it."""
    from registry.catalog.tables import cluster_version

    cluster_version.PREVIOUS_VERSION = cluster_version.COMMAND_VERSION
    cluster_version.COMMAND_VERSION += 1

    from registry.catalog import upgrade_gate
    from tools.terms import all_terms

    terms = all_terms() - {("Command", "configure_autopilot")}
    upgrade_gate.previous_terms = lambda: terms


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
