"""The secrets that the servers share. `cross_table/cluster_secrets.py` has the commands.

These rows are encrypted with the key of the servers' root CA instead of an operator key. So a leaked operator
key cannot decrypt the next operator key.
"""

from typing import NamedTuple

from ..columns import Layout
from ..state import WatchKey
from ..table import Single

WATCH_SECRETS: WatchKey = ("cluster-secrets",)


class SecretsRow(NamedTuple):
    """The shared secrets. `sealed` and `accessor_id` are empty if servers bring their own certificates."""

    sealed: bytes = b""  # the operator keys and the management token
    admits_from: int = 0  # a servers.join token of an older generation than this is refused
    accessor_id: str = ""  # identifies the management token
    revoked: tuple[str, ...] = ()  # accessors of former management tokens
    # The fingerprint of the first operator key. Join tokens with an empty `coded_by` were hashed with it.
    first_key: str = ""
    modify_index: int = 0


class AgentsToken(NamedTuple):
    """The encrypted token of `agents.join`. It stays after a revocation, so that no server replaces it."""

    sealed: bytes = b""


class RootsRow(NamedTuple):
    """The servers' roots, once they have been rotated. A restore keeps this row, and it holds no key."""

    pem: str = ""  # oldest first
    is_switched: bool = False  # the newest signs, and not the oldest
    generation: int = 0
    changed_ms: int = 0  # when `pem` last changed


SERVER_ROOTS = Single(Layout("server_roots", RootsRow), place=135, default=RootsRow())
SECRETS = Single(Layout("cluster_secrets", SecretsRow), place=70, default=SecretsRow())
AGENTS_TOKEN = Single(Layout("agents_token", AgentsToken), place=71, default=AgentsToken())
