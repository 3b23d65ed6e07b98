"""The options for extra listeners of the HTTP API: a Unix socket, and plain HTTP for containers."""

import grp
import pwd
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from weft.kernel.addresses import is_ip, parse_address
from weft.kernel.errors import ConfigError
from weft.kernel.text import trim

if TYPE_CHECKING:
    from registry.processes.listener_settings import ListenerSettings, SocketSettings

SOCKET_MODE = "0660"
_NAME = re.compile(r"\w([\w.-]{0,251}\w)?", re.ASCII)  # a host name; Docker Compose allows "_" in it
_ID_MAX = 2**32 - 2


def _parse_address(text: str, port: int) -> tuple[str, int]:
    """Parses `IP`, `IP:PORT` or `[v6]:PORT`. Raises ConfigError."""
    with suppress(ValueError):
        host, port = parse_address(trim(text), port, lowest_port=0)
        if is_ip(host):
            return host, port
    raise ConfigError(
        f"--plain-http-address {text[:80]!r}: must be IP or IP:PORT; for a name, use --plain-http-host"
    )


def _parse_host_name(text: str) -> str:
    """Validates and normalises a --plain-http-host name. Raises ConfigError."""
    name = trim(text).lower().removesuffix(".")
    if not _NAME.fullmatch(name):
        raise ConfigError(f"--plain-http-host {text[:80]!r}: must be a host name without a port, like consul")
    return name


def _resolve_owner_id(text: str, look_up: Callable[[str], int]) -> int:
    """Returns the id of a user or a group, or -1 for "". Raises ConfigError."""
    if text.isascii() and text.isdigit() and len(text) <= 10 and int(text) <= _ID_MAX:
        return int(text)
    try:
        return look_up(text) if text else -1
    except KeyError, ValueError:
        raise ConfigError(f"--http-socket-owner: this machine has no user or group {text[:80]!r}") from None


def socket_options(command: FC) -> FC:
    path = click.option(
        "--http-socket",
        type=click.Path(path_type=Path),
        metavar="FILE",
        help="Serve the HTTP API on this Unix socket too. Its callers count as local.",
    )
    mode = click.option(
        "--http-socket-mode",
        default=SOCKET_MODE,
        show_default=True,
        metavar="MODE",
        help="The socket's permissions, in octal. A caller needs write permission.",
    )
    owner = click.option(
        "--http-socket-owner",
        default="",
        metavar="[USER][:GROUP]",
        help="The socket's owner.  [default: that of this process]",
    )
    return path(mode(owner(command)))


def listener_options(command: FC) -> FC:
    address = click.option(
        "--plain-http-address",
        multiple=True,
        metavar="IP[:PORT]",
        help="Serve the HTTP API without TLS on this address too, for containers. Tokens then cross the "
        "network in plain text. ACLs must deny by default. Callers count as remote, and get no default "
        "token. The default port is --http-port. May be repeated.",
    )
    host = click.option(
        "--plain-http-host",
        multiple=True,
        metavar="NAME",
        help="A host name by which callers reach --plain-http-address, such as consul. May be repeated.",
    )
    return address(host(socket_options(command)))


def listener_settings(params: Mapping[str, Any]) -> ListenerSettings:
    """Builds the settings of the plain HTTP and Unix socket listeners. Raises ConfigError."""
    from registry.processes.listener_settings import ListenerSettings

    addresses = params.get("plain_http_address", ())
    plain = dict.fromkeys(_parse_address(address, params["http_port"]) for address in addresses)
    hosts = tuple(map(_parse_host_name, params.get("plain_http_host", ())))
    if hosts and not plain:
        raise ConfigError("--plain-http-host requires --plain-http-address")
    for policy in ("acl_default_policy", "acl_down_policy"):
        if plain and params.get(policy) == "allow":
            raise ConfigError(
                "--plain-http-address needs ACLs that deny by default: "
                f"omit --{policy.replace('_', '-')} allow, or use HTTPS"
            )
    return ListenerSettings(tuple(plain), hosts, _socket_settings(params))


def _socket_settings(params: Mapping[str, Any]) -> SocketSettings | None:
    from registry.processes.listener_settings import SocketSettings

    path = params["http_socket"]
    mode = trim(params["http_socket_mode"])
    owner = params["http_socket_owner"]
    if not re.fullmatch("0?[0-7]{3}", mode):
        raise ConfigError(f"--http-socket-mode {mode[:80]!r}: must be octal digits, such as {SOCKET_MODE}")
    if path is None:
        if owner or mode != SOCKET_MODE:
            raise ConfigError("--http-socket-mode and --http-socket-owner require --http-socket")
        return None
    if str(path).startswith("unix:"):
        raise ConfigError("--http-socket: must be a path without unix://")
    user, _, group = trim(owner).partition(":")
    ids = (
        _resolve_owner_id(user, lambda name: pwd.getpwnam(name).pw_uid),
        _resolve_owner_id(group, lambda name: grp.getgrnam(name).gr_gid),
    )
    return SocketSettings(path.absolute(), int(mode, 8), *ids)
