"""`weft join --init` and `--as-server`: runs a server on this machine, as a systemd unit."""

import json
from pathlib import Path

from weft.kernel.errors import ConfigError, EnvironmentProblem
from weft.kernel.files import read_secret
from weft.kernel.own_address import is_own, towards

from ..client.connecting import is_loopback
from ..doctor.remedies import DATA_DIR, SERVER_STATE, SERVERS_JOIN
from ..units import systemd
from ..views.output import say

SERVER = "weft-server.service"
SETTINGS_FILE = systemd.SETTINGS / "server.toml"
JOIN_FILE = Path(SERVERS_JOIN)
STATE = (Path(DATA_DIR), Path(SERVER_STATE))


def found_cluster(address: str, named: dict[str, str]) -> None:
    """Starts the first server. `named` holds more settings. Raises ConfigError, EnvironmentProblem."""
    if not is_own(address):
        raise ConfigError(f"{address} is not this machine's address: with --init, name the machine itself")
    _start({"bind": address, "init": True, **named})
    say(f"This machine is the first server. The cluster's tokens and join files are in {DATA_DIR}/keys.")
    if is_loopback(address):
        say(f"warning: no other machine can reach a server at {address}", err=True)


def join_cluster(server: str, token_file: Path, named: dict[str, str]) -> None:
    """Starts a server at the local address that leads to `server`. Raises ConfigError, EnvironmentProblem."""
    secret = read_secret(token_file, "token", may_be_pipe=True)
    _check_token(secret.strip(), f"token file {token_file}")
    address = towards(server)
    if isinstance(address, OSError):
        raise ConfigError(f"no route leads to {server} ({address.strerror}): name a server of the cluster")
    _start({"bind": address, **named}, secret)
    say(f"This machine runs a server at {address}. See when it votes: weft operator raft list-peers")


def has_server() -> bool:
    return SETTINGS_FILE.exists() and systemd.show(SERVER, "ActiveState") in ("active", "activating")


def _check_token(secret: str, where: str) -> None:
    from registry.identity.cluster_secrets import ClusterSecrets
    from registry.identity.join_text import SERVER_PREFIX, ServerJoinText

    if secret.startswith("{"):
        ClusterSecrets.parse(secret, where)
    elif secret.startswith(SERVER_PREFIX):
        ServerJoinText.parse(secret, where)
    else:
        raise ConfigError(f"{where}: admits no server; make a token with: weft join-token create --server")


def _require_unused() -> None:
    """Raises ConfigError if files of an earlier setup remain. Old data would override the new settings."""
    if SETTINGS_FILE.exists():
        raise ConfigError(
            f"this machine has a server already: edit {SETTINGS_FILE}, and run: systemctl restart weft-server"
        )
    if old := next((it.resolve() for it in STATE if it.exists()), None):
        raise ConfigError(f"{old} holds the data of an earlier server; first run: mv {old} {old}.aside")
    if JOIN_FILE.exists():
        raise ConfigError(f"{JOIN_FILE} may hold the keys of a cluster; first move it aside")
    if SETTINGS_FILE.with_name("agent.toml").exists():
        raise ConfigError("this machine has an agent, whose ports a server needs; first run: weft leave")


def _start(settings: dict[str, object], secret: str = "") -> None:
    systemd.require()
    _require_unused()
    systemd.install(SERVER)
    systemd.write(SETTINGS_FILE, as_toml(settings), 0o644)
    if secret:
        systemd.write(JOIN_FILE, secret)
    try:
        systemd.start(SERVER)
    except EnvironmentProblem as error:
        systemd.stop(SERVER)  # otherwise systemd would restart the failing unit for ever
        systemd.remove_with_folders(JOIN_FILE, SETTINGS_FILE)
        for path in STATE:  # the failed server may have stored the cluster's keys there
            systemd.remove_state(path)
        raise EnvironmentProblem(f"{error}; this machine runs no server") from None


def as_toml(settings: dict[str, object]) -> str:
    """Formats `settings` as TOML, whose strings, numbers, booleans and lists have JSON's syntax."""
    return "".join(f"{key} = {json.dumps(it, ensure_ascii=False)}\n" for key, it in settings.items())
