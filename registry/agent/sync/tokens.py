"""Stores the agent's tokens, and the token that registered each service, in a file of mode 0600.

As in Consul, each service syncs with its own token. If the servers refuse that, an agent that has joined asks
by its machine's right.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path

import orjson

from weft.kernel.errors import ConfigError, DataDirProblem
from weft.kernel.files import read_private
from weft.kernel.presence import exists
from weft.kernel.saver import saver_of
from weft.protocol.machines import SIDECAR_SUFFIX

from ...acl.secrets import is_placeholder
from ...catalog.tables.checks import Check
from ...identity.agent_tokens import AgentTokens, key_for_check
from ...local_services.definition_files import FileService
from ...local_services.sidecar_service import sidecar_id

FILE = "tokens.json"
FILE_BYTES_MAX = 16 * 1024 * 1024  # 5 times the size of 10,000 services with 256-character tokens
# What is saved about a service beside its token, by the beginning of the key.
_CREDENTIAL = "credential\0"  # the digest of its credential
_ELSEWHERE = "elsewhere\0"  # it was registered from another machine, or has been revoked
_RECORDED = "recorded\0"  # the servers have recorded its token
_NOTES = (_CREDENTIAL, _ELSEWHERE, _RECORDED)
_YES = "yes"


class TokenStore(AgentTokens):
    """The agent's ACL tokens, saved on disk. Tokens from the command line override saved ones. `alive`
    returns the registered services' ids. `joined` returns the token that the agent got on joining, or ""."""

    __slots__ = ("_alive", "_file", "_is_pruned", "_joined", "_services", "on_new_token")

    def __init__(
        self,
        folder: Path,
        configured: Mapping[str, str],
        alive: Callable[[], Collection[str]],
        joined: Callable[[], str] = str,
    ) -> None:
        """Loads the saved tokens from `folder`.

        Raises DataDirProblem, and ConfigError if a configured token is a placeholder.
        """
        for kind, secret in configured.items():
            if is_placeholder(secret):
                raise ConfigError(f"{kind} token: {secret} is a placeholder; specify the real secret")
        self._file = folder / FILE
        kinds, self._services = _read(self._file)
        super().__init__({**kinds, **configured})
        self._alive = alive
        self._is_pruned = False
        self._joined = joined
        self.on_new_token: Callable[[], None] = lambda: None  # called when a service's token changes

    async def set(self, name: str, secret: str) -> bool:
        is_valid = await super().set(name, secret)
        if is_valid:
            self._save()
        return is_valid

    async def save_service_token(self, service_id: str, secret: str, *, is_local: bool = True) -> None:
        self._set_service_tokens(self._registrant_changes(service_id, secret, is_local=is_local))

    def mark_revoked(self, service_id: str) -> None:
        """The servers deny the machine a service that they had recorded. It now counts as from elsewhere, so
        that a later entry on the machine's list does not bring it back."""
        if self.is_recorded(service_id):
            self._set_service_tokens({_ELSEWHERE + service_id.removesuffix(SIDECAR_SUFFIX): _YES})

    def _registrant_changes(self, service_id: str, secret: str, *, is_local: bool) -> dict[str, str]:
        wanted = {service_id: secret, _ELSEWHERE + service_id: "" if is_local else _YES}
        if all(self._services.get(key, "") == value for key, value in wanted.items()):
            return {}
        self.on_new_token()
        return wanted | {_RECORDED + service_id: "", _RECORDED + sidecar_id(service_id): ""}

    def is_from_elsewhere(self, service_id: str) -> bool:
        own_id = service_id if self._services.get(service_id) else service_id.removesuffix(SIDECAR_SUFFIX)
        return bool(self._services.get(_ELSEWHERE + own_id))

    def has_registered(self, secret: str, service_id: str) -> bool:
        """Whether the service was registered from this machine, with this token."""
        return self.token_for_service(service_id) == secret and not self.is_from_elsewhere(service_id)

    def is_recorded(self, service_id: str) -> bool:
        return _RECORDED + service_id in self._services

    def mark_recorded(self, service_ids: Iterable[str], *, is_recorded: bool = True) -> None:
        """Notes whether the servers know which tokens have registered these services."""
        self._set_service_tokens({_RECORDED + key: _YES if is_recorded else "" for key in service_ids})

    def expect_removals(self) -> None:
        """Notes that a service or a check may be gone. Until then, `prune` spares itself the search."""
        self._is_pruned = False

    async def prune(self) -> None:
        if not self._is_pruned and self._drop_unneeded():
            self._write()

    async def save_file_tokens(self, defined: Sequence[FileService]) -> None:
        """Saves the token of each service from a config file. A service without a token gets the
        `config_file_service_registration` token."""
        others = self.get("config_file_service_registration")
        changes = dict[str, str]()
        for definition in defined:
            changes |= self._registrant_changes(
                definition.spec.service.id, definition.token or others, is_local=True
            )
        self._set_service_tokens(changes)

    async def save_credential_digest(self, service_id: str, digest: str) -> None:
        """Saves the hex digest of the service's credential, until the service goes."""
        self._set_service_tokens({_CREDENTIAL + service_id: digest})

    def credential_digest(self, service_id: str) -> str:
        return self._services.get(_CREDENTIAL + service_id, "")

    def _drop_unneeded(self) -> bool:
        """Drops what is empty, or about a service or check that is gone. Returns whether there was any."""
        before = self._services
        alive = self._alive() if before else ()
        self._services = {
            key: secret
            for key, secret in before.items()
            if secret and (key.partition("\0")[2] if key.startswith(_NOTES) else key) in alive
        }
        self._is_pruned = True
        return len(self._services) < len(before)

    def _set_service_tokens(self, secrets: Mapping[str, str]) -> None:
        new = {key: secret for key, secret in secrets.items() if self._services.get(key, "") != secret}
        if new:
            self._services.update(new)
            self._save()

    def token_for_service(self, service_id: str) -> str:
        for candidate_id in (service_id, service_id.removesuffix(SIDECAR_SUFFIX)):
            if secret := self._services.get(candidate_id):
                return secret
        return self.get("default")

    def tokens_for_check(self, check: Check) -> tuple[str, ...]:
        secrets = (self._services.get(key_for_check(check.id), ""), self.token_for_service(check.service_id))
        return tuple(dict.fromkeys(secrets))

    def tokens_for_sync(self, service_id: str, *, is_only_health: bool = False) -> list[str]:
        """The tokens to try for a service's writes: its own, and then the one that the agent got on joining.

        The machine's right does not register what came from elsewhere.
        """
        own = self.token_for_service(service_id)
        is_by_machine = is_only_health or not self.is_from_elsewhere(service_id)
        return [own, self._joined()] if is_by_machine and self._joined() else [own]

    @property
    def joined_token(self) -> str:
        return self._joined()

    @property
    def agent_token(self) -> str:
        """The token for writing the node and for deregistering."""
        return self.get("agent") or self._joined() or self.get("default")

    @property
    def node_tokens(self) -> list[str]:
        """The tokens to try for node writes. The one issued at the join replaces a revoked or expired one."""
        return list(dict.fromkeys((self.agent_token, self._joined() or self.agent_token)))

    def _save(self) -> None:
        self._drop_unneeded()
        self._write()

    def _write(self) -> None:
        document = orjson.dumps({"agent": self._secrets, "services": self._services})
        saver_of(self._file.parent).save(self._file, document)


def _read(file: Path) -> tuple[dict[str, str], dict[str, str]]:
    if not exists(file):
        return {}, {}
    try:
        document = orjson.loads(read_private(file, "token", FILE_BYTES_MAX))
        return dict(document["agent"]), dict(document["services"])
    except orjson.JSONDecodeError, KeyError, TypeError, ValueError:
        raise DataDirProblem(
            f"{file}: failed to parse; delete it, then set the tokens and register the services again"
        ) from None
