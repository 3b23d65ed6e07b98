"""`weft join --init` and `--as-server`: runs a server on this machine, as a systemd unit."""

import json
import socket
import tomllib
from pathlib import Path
from typing import Any

from weft.host.own_address import is_local_address, source_address_for
from weft.kernel.addresses import is_loopback
from weft.kernel.errors import ConfigError, EnvironmentProblem
from weft.kernel.files import read_secret
from weft.protocol.node_names import to_node_name

from ..options.servers import parse_server_address
from ..units import systemd
from ..units.server_paths import DATA_DIR, SERVER_STATE, SERVERS_JOIN
from ..units.settings_files import with_keys
from ..units.state import state_of
from ..views.output import report, say

SERVER = "weft-server.service"
SETTINGS_FILE = systemd.SETTINGS / "server.toml"
JOIN_FILE = Path(SERVERS_JOIN)
STATE = (Path(DATA_DIR), Path(SERVER_STATE))
_KEYS_FILE = "keys/servers.join"  # in the data directory
_UNDO = 'to start again, see "Servers" in the manual\'s page on installing'


def init_cluster(address: str, named: dict[str, str], form: str) -> None:
    """Starts a new cluster's first server at `address`, as a systemd unit, and prints the result.

    `named` holds more settings for the server's file. Raises ConfigError, EnvironmentProblem.
    """
    addresses = _resolve_host(address)
    if not any(map(is_local_address, addresses)):
        raise ConfigError(f"{address} is not this machine's address: --init requires a local address")
    systemd.require()
    settings = {"bind": address, "init": True, **named}
    has_changed = _ensure_running(settings) if SETTINGS_FILE.exists() else _start(settings)
    report(
        f"This machine is the first server. The cluster's tokens and join files are in {DATA_DIR}/keys.",
        has_changed=has_changed,
        form=form,
        facts={"Role": "server", "Address": address},
    )
    if all(map(is_loopback, addresses)):
        meaning = "" if addresses == [address] else f", which is {addresses[0]} here"
        say(f"warning: no other machine can reach a server at {address}{meaning}", err=True)


def join_cluster(server: str, token_file: Path | None, named: dict[str, str], form: str) -> None:
    """Starts a server on this machine, as a systemd unit, that joins the cluster of `server`.

    It binds the local address that leads to `server`. `named` holds more settings for the server's file.
    Raises ConfigError, EnvironmentProblem.
    """
    secret = read_secret(token_file, "token", may_be_pipe=True) if token_file else ""
    pins = _root_pins(secret, f"token file {token_file}") if token_file else set()
    address = source_address_for(server)
    if isinstance(address, OSError):
        raise ConfigError(f"no route to {server} ({address.strerror}): check the server's address")
    systemd.require()
    if SETTINGS_FILE.exists():
        _require_same_cluster(server, pins)
        address = read_settings(SETTINGS_FILE).get("bind", address)
        has_changed = _ensure_running({**named}, secret)
    else:
        has_changed = _start({"bind": address, **named}, secret)
    report(
        f"This machine runs a server at {address}. Check that it is a voter: weft operator raft list-peers",
        has_changed=has_changed,
        form=form,
        facts={"Role": "server", "Address": address},
    )


def has_server() -> bool:
    return SETTINGS_FILE.exists() and systemd.show(SERVER, "ActiveState") in ("active", "activating")


def _resolve_host(host: str) -> list[str]:
    try:
        return [
            str(address_info[4][0])
            for address_info in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        ]
    except OSError, UnicodeError:
        return []


def _root_pins(secret: str, where: str) -> set[bytes]:
    """Returns the pins of the cluster to which the secret admits a server. Raises ConfigError."""
    from registry.identity.cluster_secrets import ClusterSecrets
    from registry.identity.join_text import SERVER_PREFIX, ServerJoinText, root_pins

    secret = secret.strip()
    if secret.startswith("{"):
        return set(root_pins(ClusterSecrets.parse(secret, where).roots.pem))
    if secret.startswith(SERVER_PREFIX):
        return set(ServerJoinText.parse(secret, where).token.pins)
    raise ConfigError(f"{where}: not a server join token; create one: weft join-token create --server")


def _require_same_cluster(server: str, pins: set[bytes]) -> None:
    """Raises ConfigError if this machine's existing server belongs to another cluster, or would start one.

    Its root CA pins are compared with the join token's `pins`. Without those, they are checked against the
    remote `server`.
    """
    import asyncio

    from registry.agent.join.errors import ServerSilent
    from registry.agent.join.joining import check_servers

    keys = STATE[0] / _KEYS_FILE
    if keys.exists():
        own = _root_pins(systemd.read(keys), str(keys))
        if pins and not pins & own:
            raise ConfigError(f"this machine has a server of another cluster; {_UNDO}")
        if not pins:
            for reason in asyncio.run(check_servers([parse_server_address(server)], list(own))):
                if not isinstance(reason, ServerSilent):  # all servers may be stopped
                    raise ConfigError(f"this machine has a server already, and {reason}")
                say(f"warning: {reason}", err=True)
    elif read_settings(SETTINGS_FILE).get("init"):
        raise ConfigError(f"{SETTINGS_FILE} would start a new cluster: remove its line `init`")


def _ensure_running(wanted: dict[str, object], secret: str = "") -> bool:
    """Makes sure that the existing server runs. Returns whether anything changed. Raises ConfigError if it
    has other settings, because a member of a cluster cannot simply change its address or name."""
    from registry.host import machine_name

    defaults = {
        "bind": "127.0.0.1",
        "init": False,
        "node_name": machine_name(),
        "datacenter": _stored_datacenter(),
    }
    current = defaults | read_settings(SETTINGS_FILE)
    current["node_name"] = to_node_name(str(current["node_name"]))
    for key in (key for key in wanted if current[key] != wanted[key]):
        raise ConfigError(
            f"this machine has a server already, with {key} = {json.dumps(current[key])}; {_UNDO}"
        )
    systemd.install_node(SERVER)
    # A running server has joined, and needs no token.
    has_new_token = bool(secret) and not state_of(SERVER).is_running and systemd.write(JOIN_FILE, secret)
    return systemd.start(SERVER, restart=has_new_token)


def _stored_datacenter() -> str:
    """Returns the datacenter of this machine's server, which a further server has learnt from the first."""
    from registry.identity.cluster_secrets import ClusterSecrets
    from registry.processes.cluster_init import DATACENTER_DEFAULT

    keys = STATE[0] / _KEYS_FILE
    if not keys.exists():
        return DATACENTER_DEFAULT
    return ClusterSecrets.parse(systemd.read(keys), str(keys)).datacenter


def _require_clean_machine() -> None:
    """Raises ConfigError if files of an earlier setup remain. Old data would override the new settings."""
    if old := next((path.resolve() for path in STATE if path.exists()), None):
        raise ConfigError(f"{old} contains the data of an earlier server; first run: mv {old} {old}.aside")
    if JOIN_FILE.exists():
        raise ConfigError(f"{JOIN_FILE} may contain the keys of a cluster; first move it aside")
    if SETTINGS_FILE.with_name("agent.toml").exists():
        raise ConfigError("this machine's agent uses the ports that a server needs; first run: weft leave")


def _start(settings: dict[str, object], secret: str = "") -> bool:
    _require_clean_machine()
    systemd.install_node(SERVER)
    systemd.write(SETTINGS_FILE, with_keys("", settings), 0o644)
    if secret:
        systemd.write(JOIN_FILE, secret)
    try:
        return systemd.start(SERVER, restart=True)
    except EnvironmentProblem as error:
        systemd.stop(SERVER)  # otherwise systemd would restart the failing unit for ever
        systemd.remove_with_folders(JOIN_FILE, SETTINGS_FILE)
        for path in STATE:  # the failed server may have stored the cluster's keys there
            systemd.remove_state(path)
        raise EnvironmentProblem(f"{error}; this machine runs no server") from None


def read_settings(file: Path) -> dict[str, Any]:
    """Parses a TOML settings file. Returns {} if it is missing. Raises ConfigError, EnvironmentProblem."""
    try:
        settings = tomllib.loads(systemd.read(file).removeprefix("\ufeff"))
        json.dumps(settings)
    except (ValueError, TypeError) as error:
        raise ConfigError(f"{file}: cannot be read ({error}); fix it, or move it aside") from None
    return settings
