"""Finds a service's local secret: a node-local token, which a command uses if it was given no ACL token.

Only a service on the machine's allowlist (`weft machine`) has such a secret. Root derives it from the
machine's key and the entry's generation. A named user reads the file that `weft machine token --user` wrote.
"""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote

from ..kernel.errors import ConfigError, Unavailable
from ..kernel.files import read_token
from ..protocol.machines import KEY_FILE, local_secret
from .client import ApiClient, ApiError, is_local

if TYPE_CHECKING:
    from ..answers.acl import Runs, Token
    from ..answers.agent import LocalMachine

USERS = Path("/etc/weft/users")
"""Has a folder for each named user's id. Only root writes there, so no path leads through a user's link."""

ROUTE = "/v1/agent/machine"
RETRY_S = 1.0
AGAIN_S = 0.5  # for asking again in an outage, which must not hold up each request
_ANY_ENTRY = "*"  # its secret proves that we have the key; no list can name it, so it is never revoked


class _Found(NamedTuple):
    secret: str
    node: str
    key: str


class LocalSecret:
    """The local secret for `entry`, or else for the entry of the local instance with the id `instance`.

    A client looks for it before its first request that the agent answers. So a command may start while the
    agent is down, as it may with a token. The secret counts only if the machine's list has the entry, because
    a request without a token may have other rights, such as those of the agent's default token.
    """

    def __init__(self, entry: str = "", instance: str = "") -> None:
        self.entry = entry
        self.secret = ""
        self.remedy = ""  # how to get the secret, if there is none on a machine that has a list
        self.doubt: ApiError | Unavailable | None = None  # why it is unknown whether the list has the entry
        self._instance = instance
        self._found: _Found | None = None
        self._is_settled = False

    def look(self, api: ApiClient) -> None:
        """Asks the agent of `api`, unless that is done. Raises WeftError if the agent is down.

        While no server can tell whether the list has the entry, the secret counts.
        """
        if self._is_settled:
            return
        api = api.without_token()
        found = self._found or self._find(api)
        if found is None:
            self._is_settled = True
            return
        self._found = found
        try:
            secret = _working_secret(api.fresh_copy(AGAIN_S) if self.doubt else api, found, self.entry)
        except (ApiError, Unavailable) as error:
            self.secret = found.secret
            self.doubt = error
            return
        self.secret = secret
        self.remedy = "" if secret else _remedy(found, self.entry)
        self.doubt = None
        self._is_settled = True

    def _find(self, api: ApiClient) -> _Found | None:
        machine = _fetch_machine(api)
        if machine is None:
            return None
        key = _read_key(machine)
        if self._instance:
            self.entry = _entry_of_instance(api, key, self._instance) or self.entry
        if secret := self.entry and _secret_for(api, self.entry, key):
            return _Found(secret, machine["Node"], key)
        if not key and os.geteuid() != 0:
            grant = f"weft machine token {self.entry or 'SERVICE'} --user {_user_name()}"
            self.remedy = f"run this as root, or have root run `{grant}`"
        return None


def for_entry(api: ApiClient, entry: str) -> ApiClient:
    """Returns the client that acts for a service or a gateway: `api` itself if a token was given."""
    return _unless_given(api, LocalSecret(entry))


def for_instance(api: ApiClient, instance_id: str, *, or_service: str = "") -> ApiClient:
    """Like `for_entry`, for the service or gateway of a local instance, or else for `or_service`."""
    return _unless_given(api, LocalSecret(or_service, instance_id))


def in_place_of_token(api: ApiClient, entry: str) -> ApiClient:
    """Like `for_entry`, but the local secret also goes before a token that was given."""
    return api.with_local_secret(LocalSecret(entry)) if is_local(api.registry) else api


def _unless_given(api: ApiClient, local: LocalSecret) -> ApiClient:
    """A saved login was not given for this command, and may have expired. So it only comes second."""
    is_given = api.cluster or (api.token and not api.uses_login)
    return api if is_given or not is_local(api.registry) else api.with_local_secret(local)


def find(api: ApiClient, entry: str) -> LocalSecret:
    """Looks for the secret at once, whatever token `api` has. Raises WeftError unless the answer is sure."""
    local = LocalSecret(entry)
    if is_local(api.registry):
        local.look(api)
    if local.doubt:
        raise local.doubt
    return local


def await_secret(api: ApiClient) -> str:
    """Returns the local secret that `api` sends, or "". Waits for the agent, which says where the key is."""
    has_waited = False
    while api.local_secret:
        try:
            api.local_secret.look(api)
            return api.local_secret.secret
        except (ApiError, Unavailable) as error:
            if not has_waited:
                api.say(f"waiting for the agent: {error}")
            has_waited = True
            time.sleep(RETRY_S)
    return ""


def user_file(uid: int, entry: str) -> Path:
    return USERS / str(uid) / f"{quote(entry, safe='')}.token"


def _fetch_machine(api: ApiClient) -> LocalMachine | None:
    """Returns None if the registry has no local secrets for us. Raises WeftError if it cannot answer."""
    try:
        machine: LocalMachine = api.get(ROUTE)
    except ApiError as error:
        if _is_transient(error):
            raise
        return None
    # While the agent is down, any user can answer at its port, and must not make root read just any file.
    key_file = machine.get("KeyFile") if isinstance(machine, dict) else None
    return machine if Path(str(key_file)).name == KEY_FILE else None


def _read_key(machine: LocalMachine) -> str:
    """Returns "" if this user may not read the key. Raises ConfigError for a key that others may read."""
    path = Path(machine["KeyFile"])
    return read_token(path) if os.access(path, os.R_OK) else ""


def _secret_for(api: ApiClient, entry: str, key: str) -> str:
    """Root begins with the generation that the agent has seen, which is all that it can know in an outage."""
    if key:
        machine = _fetch_machine(api.with_token(local_secret(key, _ANY_ENTRY)))
        return local_secret(key, entry, machine.get("Generations", {}).get(entry, 0) if machine else 0)
    path = user_file(os.geteuid(), entry)
    return read_token(path) if os.access(path, os.R_OK) else ""


def _working_secret(api: ApiClient, found: _Found, entry: str) -> str:
    """Returns the secret that may run `entry`, or "". Raises WeftError if no server can tell."""
    if is_listed(api.with_token(found.secret), entry):
        return found.secret
    runs = _fetch_runs(api.with_token(local_secret(found.key, _ANY_ENTRY))) if found.key else None
    if runs is None:
        return ""
    current = local_secret(found.key, entry, runs.get("Generations", {}).get(entry, 0))
    return current if current != found.secret and is_listed(api.with_token(current), entry) else ""


def _remedy(found: _Found, entry: str) -> str:
    listing = f"have an operator run `weft machine add {found.node} {entry}`"
    return listing if found.key else f"{listing}, and root `weft machine token {entry} --user {_user_name()}`"


def _entry_of_instance(api: ApiClient, key: str, instance_id: str) -> str:
    """The agent names its instances to whoever has any of its local secrets."""
    secrets = [local_secret(key, _ANY_ENTRY)] if key else _secrets_of_user()
    for secret in secrets:
        machine = _fetch_machine(api.with_token(secret))
        if machine and "Instances" in machine:
            return machine["Instances"].get(instance_id, "")
    return ""


def _secrets_of_user() -> list[str]:
    secrets = []
    for path in sorted(USERS.glob(f"{os.geteuid()}/*.token")):
        with suppress(ConfigError):  # only the file of the instance's own entry must be in order
            secrets.append(read_token(path))
    return secrets


def is_listed(api: ApiClient, entry: str) -> bool:
    """Whether `api` has a local secret that may run `entry`. Raises WeftError if no server can tell."""
    runs = _fetch_runs(api)
    return runs is not None and entry in runs["Services"]


def _fetch_runs(api: ApiClient) -> Runs | None:
    try:
        token: Token = api.get("/v1/acl/token/self")
    except ApiError as error:
        if _is_transient(error):
            raise
        return None  # access control is off, or the secret is revoked or of another agent
    return token.get("Runs")


def _is_transient(error: ApiError) -> bool:
    return error.status >= 500 or error.status == 429


def _user_name() -> str:
    import pwd

    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())
