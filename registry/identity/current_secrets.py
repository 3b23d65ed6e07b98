"""The current operator keys, management token and roots of one server.

They come from the server's `servers.join` or from the replicated state, whichever is newer. A key or token
given at startup counts only if it is new to the cluster, so a stale file revives no old secret. Each read
first checks the state for new secrets, so the server has a key before it must decrypt anything with it.
"""

import os
from collections.abc import Callable, Iterable
from dataclasses import replace

import orjson
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ca.sealing import NONCE_BYTES, OPERATOR_KEY_BYTES, Keyring, OperatorKey

from ..acl.secrets import derive_key
from ..catalog.state import State
from ..catalog.tables.cluster_secrets import SECRETS, SERVER_ROOTS, RootsRow, SecretsRow
from .cluster_secrets import REVOKED_MAX, ClusterSecrets, RotatingSecrets
from .management import ManagementToken
from .server_roots import ServerRoots, load_key

_ROTATING = b"rotating secrets"


class RootCipher:
    """Seals with AES-256-GCM, under a key derived from the servers' root key. Former keys only open."""

    def __init__(self, roots: ServerRoots) -> None:
        self._ciphers = list(map(_cipher_of, roots.opening_key_pems))

    def seal(self, plain: bytes, purpose: bytes) -> bytes:
        nonce = os.urandom(NONCE_BYTES)
        return nonce + self._ciphers[0].encrypt(nonce, plain, purpose)

    def open(self, sealed: bytes, purpose: bytes) -> str:
        """Decrypts `sealed`. Returns "" if it is empty, or was encrypted under another root key."""
        return next(filter(None, (_decrypt(cipher, sealed, purpose) for cipher in self._ciphers)), "")

    def is_current(self, sealed: bytes, purpose: bytes) -> bool:
        return bool(_decrypt(self._ciphers[0], sealed, purpose))


def _cipher_of(root_key_pem: str) -> AESGCM:
    scalar = load_key(root_key_pem).private_numbers().private_value.to_bytes(OPERATOR_KEY_BYTES, "big")
    return AESGCM(derive_key(OperatorKey(scalar), "", b"weft server secrets 1"))


def _decrypt(cipher: AESGCM, sealed: bytes, purpose: bytes) -> str:
    try:
        return cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], purpose).decode()
    except InvalidTag, ValueError:
        return ""


class CurrentSecrets:
    """Tracks the current operator keys and management token. `shared` is the server's `servers.join`, or None
    if the operator supplies the certificates."""

    def __init__(
        self,
        view: Callable[[], State],
        keyring: Keyring,
        token: ManagementToken | None,
        shared: ClusterSecrets | None = None,
        *,
        is_unproven: bool = False,
    ) -> None:
        """Starts from the keys and the management token that the server was configured with.

        `is_unproven` disables the management token until `enable_token`, as the join file may be stale.
        """
        self.keyring: Keyring = _LiveKeyring(self._keys)
        self.configured_keys = keyring
        self.configured_token = token
        self._roots = shared.roots if shared else None
        self._box = RootCipher(shared.roots) if shared else None
        self._roots_row = RootsRow()
        self._view = view
        self._is_unproven = is_unproven
        self._rotating = shared.rotating if shared else None
        self._is_key_edited = shared is not None and keyring.keys[0] != shared.rotating.key
        self._is_token_edited = bool(shared and token and not token.matches(shared.management_token))
        self._row = SecretsRow()
        self._logged: RotatingSecrets | None = None
        self._revoked: tuple[str, ...] = ()
        self._keyring = keyring
        self._token = token
        self._version = 0
        self._recompute()

    def version(self) -> int:
        """A number that grows whenever the keys, the token or the revoked tokens may have changed."""
        self._refresh()
        return self._version

    def management(self) -> ManagementToken | None:
        self._refresh()
        return self._token

    def revoked(self) -> tuple[str, ...]:
        """The accessor ids of former management tokens, which stay revoked even after a snapshot restore."""
        self._refresh()
        return self._revoked

    def rotating_secrets(self) -> RotatingSecrets | None:
        """The cluster's secrets without the operator's pending edits. None without a `servers.join`."""
        self._refresh()
        return self._rotating

    def is_replicated(self, wanted: RotatingSecrets) -> bool:
        self._refresh()
        is_logged = wanted == self._logged and wanted.revoked == self._row.revoked
        return is_logged and self.box.is_current(self._row.sealed, _ROTATING)

    def server_roots(self) -> ServerRoots | None:
        """None without a `servers.join`."""
        self._refresh()
        return self._roots

    def use_roots(self, roots: ServerRoots) -> None:
        """Takes the same roots with one more key."""
        self._roots = roots

    def is_left_behind(self) -> bool:
        """Whether the others sign with a root whose key this server never got."""
        self._refresh()
        return self._roots_row is not self._view()[SERVER_ROOTS]

    @property
    def box(self) -> RootCipher:
        self._refresh()
        assert self._box is not None  # a server with rotating secrets always has a box
        return self._box

    def seal(self, wanted: RotatingSecrets) -> bytes:
        return self.box.seal(orjson.dumps(wanted.to_dict()), _ROTATING)

    def new_key(self) -> OperatorKey | None:
        """Returns the first configured operator key if it is new to the cluster, or else None."""
        secrets = self.rotating_secrets()
        first = self.configured_keys.keys[0]
        return first if secrets and self._is_key_edited and not secrets.has_key(first) else None

    def enable_token(self) -> None:
        self._is_unproven = False
        self._recompute()

    def revoke(self, accessors: Iterable[str]) -> None:
        self._refresh()
        self._record_revoked(tuple(accessors))
        self._recompute()

    def _keys(self) -> Keyring:
        self._refresh()
        return self._keyring

    def _refresh(self) -> None:
        state = self._view()
        if state[SERVER_ROOTS] is not self._roots_row and not self._follow_roots(state[SERVER_ROOTS]):
            return
        row = state[SECRETS]
        if row is self._row:
            return
        self._row = row
        self._logged = None
        revoked = row.revoked
        if self._box and self._rotating:
            if text := self._box.open(row.sealed, _ROTATING):
                self._logged = RotatingSecrets.parse(text, "in the log")
                self._rotating = self._rotating.merge(self._logged)
            else:  # the row comes from a restored snapshot, and was sealed under another root
                revoked = (*revoked, row.accessor_id)
        self._record_revoked(revoked)
        self._recompute()

    def _follow_roots(self, row: RootsRow) -> bool:
        if self._roots:
            if (roots := self._roots.after(row)) is None:
                return False
            self._roots = roots
            self._box = RootCipher(roots)
        self._roots_row = row
        return True

    def _record_revoked(self, accessors: tuple[str, ...]) -> None:
        if self._rotating:
            self._rotating = self._rotating.with_history(revoked=accessors)
        else:
            self._revoked = tuple(dict.fromkeys((*accessors, *self._revoked)))[:REVOKED_MAX]

    def _recompute(self) -> None:
        self._version += 1
        secrets = self._rotating
        configured = self.configured_keys
        token = self.configured_token
        if secrets:
            self._revoked = secrets.revoked
        if token and token.accessor_id in self._revoked:
            token = None
        if secrets and not secrets.generation:
            self._keyring = Keyring(configured.trusted, (*configured.keys, *secrets.retired))
        elif secrets:
            extra = slice(0 if self._is_key_edited else 1, None)
            coming = (key for key in configured.trusted[extra] if not secrets.has_key(key))
            self._keyring = Keyring((secrets.key, *coming), (*secrets.retired, *configured.keys[extra]))
        if secrets and (token is None or (secrets.generation and not self._is_token_edited)):
            token = ManagementToken(secrets.token)
        self._token = None if self._is_unproven else token


class _LiveKeyring(Keyring):
    def __init__(self, current: Callable[[], Keyring]) -> None:
        self._current = current

    @property
    def keys(self) -> tuple[OperatorKey, ...]:
        return self._current().keys

    @property
    def trusted(self) -> tuple[OperatorKey, ...]:
        return self._current().trusted


def first_generation(secrets: RotatingSecrets, configured: Keyring, token: str) -> RotatingSecrets:
    """Returns `secrets` with the configured operator key and management token, for their first log write.

    The previous operator key is kept as a retired key only if it is still configured.
    """
    following = secrets.next_generation(configured.keys[0], token)
    retired = (key for key in following.retired if key != secrets.key or key in configured.keys)
    return replace(following, retired=tuple(retired))
