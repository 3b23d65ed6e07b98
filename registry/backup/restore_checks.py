"""Checks that a snapshot may replace the cluster's state, before any part of it enters the log."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import chain, islice

from ca.errors import KeyUnusable
from ca.sealing import Keyring
from weft.protocol.server_tokens import MADE_BY_INIT, MADE_BY_SHARE_DIR

from ..acl.templates import GLOBAL_MANAGEMENT_ID
from ..catalog import snapshot
from ..catalog.columns import decode_batch
from ..catalog.schema import TABLES
from ..catalog.servers import SERVER_SERVICE
from ..catalog.state import State
from ..catalog.table import Table
from ..catalog.tables.acl_policies import POLICIES
from ..catalog.tables.acl_roles import Grants
from ..catalog.tables.acl_tokens import ANONYMOUS_ACCESSOR, TOKENS, Token
from ..catalog.tables.authority import read_authority
from ..catalog.tables.checks import CHECKS
from ..catalog.tables.coordinates import COORDINATES
from ..catalog.tables.events import EVENTS
from ..catalog.tables.join_tokens import JOIN_TOKENS
from ..catalog.tables.kv import LOCK_DELAYS
from ..catalog.tables.leaves import LEAVES
from ..catalog.tables.losses import CONFIRMED, RECEIPTS
from ..catalog.tables.makers import MAKERS
from ..catalog.tables.nodes import NODES
from ..catalog.tables.restore_parts import RESTORE_PARTS
from ..catalog.tables.revocations import REVOCATIONS
from ..catalog.tables.roots import ROOTS
from ..catalog.tables.services import SERVICES, SERVICES_BY_NAME
from ..catalog.tables.virtual_addresses import ADDRESSES, FREED_ADDRESSES
from ..cluster.errors import ArchiveInvalid, OperatorKeyMissing, OtherCluster
from ..errors import LogCorrupt
from ..identity.cluster_secrets import ClusterSecrets, RotatingSecrets
from ..identity.current_secrets import CurrentSecrets

MADE_BY_SERVER = (MADE_BY_INIT, MADE_BY_SHARE_DIR)
"""The descriptions of the tokens and the policy that a first server makes by itself."""

_TABLES = frozenset(("authority", "root", "acl_token", "cluster_secrets"))
_ALSO_IN_UNUSED = (
    *(NODES, SERVICES, CHECKS, COORDINATES, TOKENS, ROOTS, LEAVES, REVOCATIONS),
    *(EVENTS, LOCK_DELAYS, ADDRESSES, FREED_ADDRESSES, RESTORE_PARTS),
    *(POLICIES, JOIN_TOKENS, MAKERS, RECEIPTS, CONFIRMED),
)
"""Tables that may have rows even in an unused cluster: the servers fill them by themselves, or they hold only
traces of deleted rows."""
_MANAGEMENT = Grants((GLOBAL_MANAGEMENT_ID,))


def decode_secret_tables(records: Sequence[bytes]) -> State:
    """Decodes only a snapshot's cluster identity, CA and secrets. Raises ArchiveInvalid."""
    try:
        rows = (record for record in islice(records, 1, None) if decode_batch(record).table in _TABLES)
        return snapshot.decode(chain(records[:1], rows))
    except LogCorrupt as error:
        raise ArchiveInvalid(str(error)) from None


def saved_secrets(state: State, shared: ClusterSecrets) -> RotatingSecrets | None:
    """Returns the servers' secrets in a snapshot, or None if they are absent or sealed by another root."""
    without_history = replace(shared, rotating=replace(shared.rotating, generation=0))
    secrets = CurrentSecrets(lambda: state, shared.keyring, None, without_history).rotating_secrets()
    return secrets if secrets and secrets.generation else None


def keyring_after_restore(state: State, keyring: Keyring, shared: ClusterSecrets) -> Keyring:
    """Returns the servers' keys after the restore. The snapshot may bring newer keys."""
    saved = saved_secrets(state, shared) if shared.roots.key_pem else None
    return Keyring(keyring.keys, (saved.key, *saved.retired)) if saved else keyring


def check_key(state: State, keyring: Keyring) -> None:
    """Checks that `keyring` can decrypt every CA key in a snapshot's state.

    Raises OperatorKeyMissing if it lacks an operator key, and ArchiveInvalid if the decryption fails.
    """
    if state.cluster is None:
        return
    available = [key.fingerprint for key in keyring.keys]
    for key in read_authority(state).rows.sealed_keys:
        if key.sealed_by not in available:
            raise OperatorKeyMissing(key.sealed_by, available)
        try:
            keyring.open(key, state.cluster.id)
        except KeyUnusable as error:
            raise ArchiveInvalid(str(error)) from None


def undecryptable_tokens(state: State, keyring: Keyring) -> dict[str, int]:
    """Counts the tokens that `keyring` cannot open, by the fingerprint of the missing key."""
    available = {"", *(key.fingerprint for key in keyring.keys)}
    return dict(
        Counter(
            fingerprint
            for row in state[TOKENS].values()
            if (fingerprint := row.secret.sealed_by) not in available
        )
    )


def check_cluster(state: State, here: State) -> None:
    """Raises OtherCluster if this cluster is in use, and the snapshot is another cluster's."""
    theirs = state.cluster
    ours = here.cluster
    if theirs and ours and theirs.id != ours.id and is_in_use(here):
        raise OtherCluster(ours.trust_domain, theirs.trust_domain)


def is_in_use(state: State) -> bool:
    """Whether the state holds more than the servers' own rows and management tokens."""
    written = (state[table] for table in TABLES if isinstance(table, Table) and table not in _ALSO_IN_UNUSED)
    servers = {row.node for row in state[SERVICES_BY_NAME].prefix((SERVER_SERVICE,))}
    return (
        any(len(table) for table in written)
        or any(row.name != SERVER_SERVICE for row in state[SERVICES].values())
        or any(row.name not in servers for row in state[NODES].values())
        or any(_is_user_token(row) for row in state[TOKENS].values())
        or any(row.description not in MADE_BY_SERVER for row in state[POLICIES].values())
        or any(
            token.description != MADE_BY_INIT and not token.is_for_server
            for token in state[JOIN_TOKENS].values()
        )
    )


def _is_user_token(row: Token) -> bool:
    is_built_in = row.accessor_id == ANONYMOUS_ACCESSOR or row.description in MADE_BY_SERVER
    return not is_built_in and row.grants != _MANAGEMENT
