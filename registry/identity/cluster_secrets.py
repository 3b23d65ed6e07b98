"""The secrets that a cluster's servers share, and their file, `servers.join`."""

import os
import uuid
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Self

import orjson
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec

from ca import operator_key
from ca.bundle import certificate_pem
from ca.errors import KeyUnusable
from ca.provider import private_pem
from ca.sealing import OPERATOR_KEY_BYTES, Keyring, OperatorKey
from ca.server_identity import new_server_root
from weft.kernel.errors import ConfigError
from weft.kernel.files import read_secret

from .management import derive_accessor
from .serial import new_serial
from .server_roots import ServerRoots

VERSION = 2
UNROTATED_VERSION = 1  # without the fields of a rotation of the root
RETIRED_KEYS_MAX = 64  # former operator keys to keep; each costs one HMAC per lookup of an unknown token
REVOKED_MAX = 256  # former management tokens to remember: twenty years of monthly rotations
STALE_JOIN_FILE = (
    "this servers.join no longer admits servers, because the cluster's secrets were rotated since; replace "
    "the file with the output of: weft join-token create --server"
)


@dataclass(frozen=True, slots=True)
class RotatingSecrets:
    """The operator key and the management token, with the history of their rotations.

    `generation` counts the changes. It is 0 until the log has held these secrets. A join file admits servers
    if its generation is at least `admits_from`. `retired` keys and `revoked` accessors come newest first.
    """

    key: OperatorKey
    token: str = field(repr=False)
    generation: int = 0
    admits_from: int = 0
    retired: tuple[OperatorKey, ...] = ()
    revoked: tuple[str, ...] = ()

    @property
    def accessor_id(self) -> str:
        return derive_accessor(self.token) if self.token else ""

    def has_key(self, key: OperatorKey) -> bool:
        return key == self.key or key in self.retired

    def next_generation(self, key: OperatorKey, token: str) -> Self:
        retired = (self.key, *self.retired)
        revoked = (self.accessor_id, *self.revoked)
        following = replace(
            self, key=key, token=token, generation=self.generation + 1, retired=(), revoked=()
        )
        return following.with_history(retired, revoked)

    def with_history(self, retired: tuple[OperatorKey, ...] = (), revoked: tuple[str, ...] = ()) -> Self:
        """Returns a copy with more retired keys and revoked accessors, but never the current ones."""
        own = self.accessor_id
        keys = [key for key in dict.fromkeys((*self.retired, *retired)) if key != self.key]
        ended = [
            accessor_id
            for accessor_id in dict.fromkeys((*self.revoked, *revoked))
            if accessor_id not in ("", own)
        ]
        return replace(self, retired=tuple(keys[:RETIRED_KEYS_MAX]), revoked=tuple(ended[:REVOKED_MAX]))

    def merge(self, logged: Self) -> Self:
        """Returns the newer of `self` and `logged`, with the history of both."""
        if not self.generation:  # a file of generation 0 has no reliable history
            return logged
        is_older = logged.generation < self.generation or logged.accessor_id in self.revoked
        newer, older = (self, logged) if is_older else (logged, self)
        return replace(
            newer.with_history((older.key, *older.retired), (older.accessor_id, *older.revoked)),
            generation=max(self.generation, logged.generation),
            admits_from=max(self.admits_from, logged.admits_from),
        )

    def to_dict(self) -> dict[str, Any]:
        return {
            operator_key.KEY_FIELD: operator_key.encode_key(self.key),
            "ManagementToken": self.token,
            "Generation": self.generation,
            "AdmitsFrom": self.admits_from,
            operator_key.RETIRED_FIELD: operator_key.wrap_retired_keys(self.retired, self.key),
            "RevokedAccessors": self.revoked,
        }

    @classmethod
    def parse(cls, text: str, where: str) -> Self:
        """Parses the secrets from JSON. `where` names their source in error messages.

        Raises KeyUnusable, ValueError, KeyError, TypeError.
        """
        document = orjson.loads(text)
        key, *retired = operator_key.parse(text, where).keys
        counts = (int(document.get("Generation", 0)), int(document.get("AdmitsFrom", 0)))
        revoked = _parse_strings(document.get("RevokedAccessors", []))
        return cls(key, _parse_strings([document["ManagementToken"]])[0], *counts, tuple(retired), revoked)


@dataclass(frozen=True, slots=True)
class ClusterSecrets:
    """The file `servers.join`. `servers` are Raft addresses."""

    datacenter: str
    servers: tuple[str, ...]
    roots: ServerRoots
    rotating: RotatingSecrets

    @classmethod
    def new(cls, datacenter: str, server: str, now: datetime) -> Self:
        key = ec.generate_private_key(ec.SECP256R1())
        root = new_server_root(datacenter, key, new_serial(os.urandom), now)
        token = str(uuid.UUID(bytes=os.urandom(16), version=4))
        return cls(
            datacenter=datacenter,
            servers=(server,),
            roots=ServerRoots(certificate_pem(root), private_pem(key).decode()),
            rotating=RotatingSecrets(OperatorKey(os.urandom(OPERATOR_KEY_BYTES)), token),
        )

    @classmethod
    def read(cls, path: Path) -> Self:
        """Reads and parses the `servers.join` file at `path`. Raises ConfigError."""
        return cls.parse(read_secret(path, "servers' join"), str(path))

    @classmethod
    def parse(cls, data: bytes | str, where: str) -> Self:
        """Parses `servers.join`. Raises ConfigError, which names `where` but never quotes the content."""
        try:
            text = data.decode() if isinstance(data, bytes) else data
            document: dict[str, Any] = orjson.loads(text)
            [name] = _parse_strings([document["Datacenter"]])
            if document.get("Version", VERSION) > VERSION:
                raise ConfigError(f"{where}: was written by a newer Weft; upgrade this server")
            servers = _parse_strings(document["Servers"])
            return cls(name, servers, _parse_roots(document), RotatingSecrets.parse(text, where))
        except ValueError, KeyError, TypeError, KeyUnusable, UnsupportedAlgorithm:
            raise ConfigError(f"{where}: is not a valid servers.join file; copy it from a server") from None

    @property
    def keyring(self) -> Keyring:
        return Keyring([self.rotating.key], self.rotating.retired)

    @property
    def operator_key(self) -> str:
        """The current operator key in base64, as in a key file."""
        return operator_key.encode_key(self.rotating.key)

    @property
    def management_token(self) -> str:
        return self.rotating.token

    def to_json(self) -> bytes:
        roots = self.roots
        document = {
            "Version": UNROTATED_VERSION,
            "Datacenter": self.datacenter,
            "Servers": self.servers,
            "ServerCAPEM": roots.pem,
            "ServerCAKeyPEM": roots.key_pem,
            **self.rotating.to_dict(),
        }
        if roots.next_key_pem:
            document["NextServerCAKeyPEM"] = roots.next_key_pem
        if roots.generation:
            document["Version"] = VERSION
            document["ServerCAGeneration"] = roots.generation
            document["FormerServerCAKeyPEMs"] = roots.former_key_pems
        return orjson.dumps(document, option=orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE)


def _parse_roots(document: dict[str, Any]) -> ServerRoots:
    """Raises KeyError, ValueError, TypeError, UnsupportedAlgorithm."""
    pem, key, next_key = _parse_strings(
        [document["ServerCAPEM"], document["ServerCAKeyPEM"], document.get("NextServerCAKeyPEM", "")]
    )
    former = _parse_strings(document.get("FormerServerCAKeyPEMs", []))
    roots = ServerRoots(pem, key, next_key, former, int(document.get("ServerCAGeneration", 0)))
    if key:
        roots.check()
    return roots


def _parse_strings(values: object) -> tuple[str, ...]:
    if not (isinstance(values, list) and all(isinstance(value, str) for value in values)):
        raise TypeError("not a list of strings")
    return tuple(values)
