"""The credentials of this node's xDS proxies.

They are kept on disk. Otherwise a restart would mint new credentials, and revoke leaves that Envoy uses.
"""

import hashlib
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from weft.identity.credential import Credential, load
from weft.kernel.blocking import on_disk
from weft.kernel.errors import ConfigError
from weft.kernel.saver import saver_of

from ..api.http.handling import Minter

FOLDER = "xds-credentials"


class CredentialStore:
    """Stores one credential per proxy instance: on disk, or only in memory if `data_dir` is None."""

    def __init__(self, minter: Minter, data_dir: Path | None) -> None:
        self._minter = minter
        self._folder = data_dir / FOLDER if data_dir else None
        self._files = {path.name for path in self._folder.glob("*.json")} if self._folder else set()
        self._by_key: dict[str, Credential] = {}
        self.accessor_ids: dict[str, str] = {}  # instance key -> accessor id of the latest stream's token

    def has(self, instance_key: str) -> bool:
        return instance_key in self._by_key or _file_name(instance_key) in self._files

    async def get(self, instance_key: str) -> Credential:
        if self._folder and instance_key not in self._by_key:
            with suppress(ConfigError):  # a missing or damaged file is replaced
                saved = await on_disk(self._folder.parent, load, self._folder / _file_name(instance_key))
                self._by_key.setdefault(instance_key, saved)
        return self._by_key.get(instance_key) or await self.replace(instance_key)

    async def replace(self, instance_key: str) -> Credential:
        credential = await self._minter.mint(instance_key, self.accessor_ids.get(instance_key, ""))
        self._keep(instance_key, credential)
        if self._folder:
            await saver_of(self._folder.parent).flush()
        return credential

    def save_servers(self, instance_key: str, addresses: tuple[str, ...]) -> None:
        """Writes the servers' current addresses into the instance's credential, if it still has one."""
        stored = self._by_key.get(instance_key)
        if stored and set(addresses) != set(stored.registry_addresses):
            self._keep(instance_key, replace(stored, registry_addresses=addresses))

    async def save_roots(self, instance_key: str, pem: str) -> bool:
        """Does the same with the servers' roots. Returns False if they are not on disk yet."""
        if stored := self._by_key.get(instance_key):
            self._keep(instance_key, replace(stored, registry_ca_pem=pem))
        return not (self._folder and await saver_of(self._folder.parent).flush())

    def _keep(self, instance_key: str, credential: Credential) -> None:
        self._by_key[instance_key] = credential
        if self._folder:
            self._files.add(name := _file_name(instance_key))
            saver_of(self._folder.parent).save(self._folder / name, credential.to_json())

    def prune(self, instance_keys: Iterable[str]) -> None:
        names = set(map(_file_name, instance_keys))
        self._by_key = {
            key: credential for key, credential in self._by_key.items() if _file_name(key) in names
        }
        self.accessor_ids = {
            key: accessor_id for key, accessor_id in self.accessor_ids.items() if _file_name(key) in names
        }
        if self._folder:
            for name in self._files - names:
                saver_of(self._folder.parent).save(self._folder / name, None)
        self._files &= names


def _file_name(instance_key: str) -> str:
    return f"{hashlib.sha256(instance_key.encode()).hexdigest()[:32]}.json"
