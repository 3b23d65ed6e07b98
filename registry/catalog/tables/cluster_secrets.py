"""The secrets that the servers share. `cross_table/cluster_secrets.py` has the commands.

The key of the servers' root seals these rows, not an operator key. So a leaked operator key cannot decrypt
its successor.
"""

from typing import NamedTuple

from ..columns import Layout
from ..command import Level
from ..state import WatchKey
from ..table import Single

SECRETS_LEVEL = Level(25)
WATCH_SECRETS: WatchKey = ("cluster-secrets",)


class SecretsRow(NamedTuple):
    """The shared secrets. `sealed` and `accessor_id` are empty if servers bring their own certificates."""

    sealed: bytes = b""  # the operator keys and the management token
    admits_from: int = 0  # the oldest generation of servers.join that admits a server
    accessor_id: str = ""  # identifies the management token
    revoked: tuple[str, ...] = ()  # accessors of former management tokens
    first_key: str = ""  # the fingerprint of the operator key that coded join tokens without `coded_by`
    modify_index: int = 0


class AgentsToken(NamedTuple):
    """The text of `agents.join`. The row outlives a revocation, so that no server makes another token."""

    sealed: bytes = b""


SECRETS = Single(Layout("cluster_secrets", SecretsRow), place=70, default=SecretsRow())
AGENTS_TOKEN = Single(Layout("agents_token", AgentsToken), place=71, default=AgentsToken())
