"""`weft join --init` and `--as-server`: runs a server on this machine, as a systemd unit."""

import json
from pathlib import Path

from ..kernel.errors import ConfigError, EnvironmentProblem
from ..kernel.files import read_secret
from ..kernel.own_address import is_own, towards
from . import systemd_units
from .output import say

SERVER = "weft-server.service"
SETTINGS_FILE = systemd_units.SETTINGS / "server.toml"
JOIN_FILE = systemd_units.SETTINGS / "server" / "servers.join"
STATE = (Path("/var/lib/weft-server"), Path("/var/lib/private/weft-server"))  # systemd links one to the other


def found_cluster(address: str, named: dict[str, str]) -> None:
    """`named` holds further settings. Raises ConfigError, EnvironmentProblem."""
    if not is_own(address):
        raise ConfigError(f"{address} is not this machine's address: with --init, name the machine itself")
    _start({"bind": address, "init": True, **named})
    say(f"This machine is the first server. The cluster's tokens and join files are in {STATE[0]}/keys.")


def join_cluster(server: str, token_file: Path, named: dict[str, str]) -> None:
    """The new server listens on the address that leads to `server`. Raises as `found_cluster`."""
    secret = read_secret(token_file, "token", may_be_pipe=True)
    if not secret.strip():
        raise ConfigError(f"token file {token_file}: is empty; run `weft join-token create --server`")
    address = towards(server)
    if isinstance(address, OSError):
        raise ConfigError(f"no route leads to {server} ({address.strerror}): name a server of the cluster")
    _start({"bind": address, **named}, secret)
    say(f"This machine runs a server at {address}. See when it votes: weft operator raft list-peers")


def _start(settings: dict[str, object], secret: str = "") -> None:
    systemd_units.require()
    if SETTINGS_FILE.exists():
        raise ConfigError(
            f"this machine has a server already: edit {SETTINGS_FILE}, and run: systemctl restart weft-server"
        )
    systemd_units.install(SERVER)
    had_state = any(it.exists() for it in STATE)
    systemd_units.write(SETTINGS_FILE, as_toml(settings), 0o644)
    if secret:
        systemd_units.write(JOIN_FILE, secret)
    try:
        systemd_units.start(SERVER)
    except EnvironmentProblem as error:
        systemd_units.stop(SERVER)  # settings that fail would restart the unit for ever
        systemd_units.remove_with_folders(*([JOIN_FILE] if secret else []), SETTINGS_FILE)
        if not had_state and not secret:  # the keys of a cluster that never was would outlast the next try
            for path in STATE:
                systemd_units.remove_state(path)
        raise EnvironmentProblem(f"{error}; this machine runs no server") from None


def as_toml(settings: dict[str, object]) -> str:
    """TOML writes strings, numbers, booleans and lists as JSON does."""
    return "".join(f"{key} = {json.dumps(it, ensure_ascii=False)}\n" for key, it in settings.items())
