"""The cluster's version: that of the newest command in its log. It rises once for each release.

A command carries a version, which fixes its result. While a server of the previous release is a member, all
commands carry that release's (see `upgrade_gate.py`). Once one has today's, there is no way back.
"""

from typing import NamedTuple

from ..columns import Layout
from ..state import State
from ..table import Single

COMMAND_VERSION = 51
"""The version of this release's commands."""

PREVIOUS_VERSION = 50
"""The version of the previous release's commands. No server below it may be a member."""


class ClusterVersion(NamedTuple):
    number: int


# 0.5.0 and before lack this table, so they refuse a snapshot in which it has its row.
CLUSTER_VERSION = Single(Layout("cluster_version", ClusterVersion), place=111, default=ClusterVersion(49))


def version_of(state: State) -> int:
    return max(state[CLUSTER_VERSION].number, PREVIOUS_VERSION)
