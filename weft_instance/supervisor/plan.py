"""A supervisor's settings, and the encoding in which `weft run` passes them and the instance to its proxy."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from sidecar.config.options import SidecarConfig
from weft.api_client.client import ApiClient
from weft.api_client.local_secret import LocalSecret

from .application_check import Checks
from .instance import Instance

SUCCESSOR_VARIABLE = "WEFT_IS_SUCCESSOR"  # set for the new process of a hot restart
PROXY_FILE = (
    "proxy"  # in a state directory; it names the socket of the shared proxy that has the state instead
)
_OF_DESCRIPTORS = ("/dev/fd/", "/dev/stdin", "/proc/self/")  # they name other files in another process


@dataclass(frozen=True, slots=True)
class Settings:
    sidecar: SidecarConfig
    checks: Checks
    discovery_address: str = ""  # of --mesh-discovery
    # Only under a runner:
    port_spellings: Mapping[int, str] = field(default_factory=dict)  # `env:VAR`, for each picked port
    user_id: int | None = None  # the application's, if it is not ours
    passed_sockets: frozenset[int] = frozenset()  # the inodes of those that the application inherits


class _Plan(msgspec.Struct):
    instance: Instance
    settings: Settings
    registry: str
    token: str
    ca_file: str
    cluster: str
    token_file: Path | None
    uses_login: bool
    entry: str | None  # of the local secret that goes before the token


def encode(api: ApiClient, instance: Instance, settings: Settings) -> str:
    file = None if str(api.token_file).startswith(_OF_DESCRIPTORS) else api.token_file
    entry = api.local_secret.entry if api.local_secret else None
    client = api.address, api.given_token, api.ca_file, api.cluster, file, api.uses_login, entry
    return msgspec.json.encode(_Plan(instance, settings, *client), enc_hook=str).decode()


def decode(text: str) -> tuple[ApiClient, Instance, Settings]:
    plan = msgspec.json.decode(text, type=_Plan, dec_hook=lambda kind, value: kind(value))
    api = ApiClient(plan.registry, plan.token, plan.ca_file, cluster=plan.cluster)
    api.token_file = plan.token_file
    api.uses_login = plan.uses_login
    api.local_secret = None if plan.entry is None else LocalSecret(plan.entry)
    return api, plan.instance, plan.settings
