"""Picks free ports for the options of `weft run` that have `env:VARIABLE` in place of a port number."""

import contextlib
import errno
import os
import re
import socket
import zlib
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Any

import click
import msgspec

from weft.identity.credential import SUPERVISED_FILE
from weft.kernel.errors import EnvironmentProblem

from ..options.checks import parse_http_target, port_variable
from .instance import UPSTREAM_HOST
from .local_lock import lock
from .options import parse_upstream
from .scratch import write_scratch

# Above the ports that Linux gives to outgoing connections by default. So none of those takes a picked port
# before the application listens.
PORTS = range(61_000, 65_536)
FILE_NAME = "ports.json"
FILE_BYTES_MAX = 1024 * 1024

_held: dict[str, int] = {}  # the descriptors of this process's locks, by name


class _Saved(msgspec.Struct):
    version: int
    ports: dict[str, int]  # by variable


@dataclass(frozen=True, slots=True)
class Assignment:
    params: dict[str, Any]  # the command's options, with numbers in place of variables
    variables: dict[str, str]  # for the application


def assign_ports(service: str, params: Mapping[str, Any], environment: Mapping[str, str]) -> Assignment:
    """Picks a port for each `env:VARIABLE` in the options, and reserves them until this process ends.

    Returns the options with port numbers filled in, and the variables for the application. Raises UsageError
    or EnvironmentProblem.

    A variable of --port that is set already keeps its value: a process manager has chosen it, and a shell may
    have put it into the application's arguments. An upstream's variable is replaced, because an address from
    an image or a `.env` file would lead past the mesh, or be the same for all instances.
    """
    own = list(params["named_ports"].values() or filter(None, [params["port"]]))
    upstreams = [(text, port_variable(text.partition("=")[2], "--upstream")) for text in params["upstream"]]
    of_own = [port for port in own if isinstance(port, str)]
    of_upstreams = [variable for _, variable in upstreams if variable]
    names = of_own + of_upstreams
    if twice := [name for name in names if names.count(name) > 1]:
        raise click.UsageError(f"env:{twice[0]} is given twice; each port needs its own variable")
    ports = {
        name: _preset_port(name, environment[name]) for name in of_own if environment.get(name, "").strip()
    }
    given = {*ports.values(), *own, params["sidecar_port"], params["redirect_port"]}
    given |= {parse_upstream(text).port for text, name in upstreams if not name}
    given |= {parse_http_target(params["check_http"])[1]} if params["check_http"] else set()
    if missing := [name for name in names if name not in ports]:
        ports |= _pick_all(service, missing, given, params["state_dir"])
    resolved = {
        "port": ports.get(params["port"], params["port"]),
        "named_ports": {name: ports.get(port, port) for name, port in params["named_ports"].items()},
        "upstream": tuple(
            f"{text.partition('=')[0]}={ports[variable]}" if variable else text
            for text, variable in upstreams
        ),
        "public_port": tuple(_with_number(text, ports) for text in params["public_port"]),
    }
    variables = {name: str(ports[name]) for name in of_own}
    if params.get("mesh_discovery"):
        address = params["discovery_addr"] or f"{UPSTREAM_HOST}:{pick_port(f'{service} discovery', given)}"
        resolved["discovery_addr"] = address
        variables["CONSUL_HTTP_ADDR"] = address
        variables |= {"CONSUL_HTTP_SSL": "false"} if environment.get("CONSUL_HTTP_SSL") else {}
    variables |= {name: f"{UPSTREAM_HOST}:{ports[name]}" for name in of_upstreams}
    return Assignment({**params, **resolved}, variables)


def _with_number(text: str, ports: Mapping[str, int]) -> str:
    return str(ports.get(port_variable(text.rpartition("=")[2], "--public-port"), text))


def _preset_port(name: str, text: str) -> int:
    if not re.fullmatch("[0-9]{1,5}", text.strip()) or not 0 < int(text) < 65536:
        raise click.UsageError(
            f"--port env:{name}: {name} is set, but not to a port number; unset it to get a free port"
        )
    return int(text)


def _pick_all(
    service: str, names: list[str], given: Collection[object], state_dir: Path | None
) -> dict[str, int]:
    """Reserves a port outside `given` for each variable in `names`, and saves the choice in `state_dir`.

    It prefers the ports of the last run, since the configuration that is saved in `state_dir` has them.
    """
    if state_dir and not _hold(f"ports of {os.path.realpath(state_dir)}"):
        state_dir = None  # it is another instance's
    saved = _load(state_dir) if state_dir else {}
    ports = {name: saved[name] for name in names if name in saved and _reserve(saved[name], given)}
    ports |= {name: pick_port(f"{service} {name}", given) for name in names if name not in ports}
    if state_dir and ports != saved:
        # The supervisor reports a state directory that cannot be used.
        with contextlib.suppress(OSError, EnvironmentProblem):
            state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            if any(saved.get(name, port) != port for name, port in ports.items()):
                # The saved configuration has another program's port. Make the start wait for the registry.
                (state_dir / SUPERVISED_FILE).unlink(missing_ok=True)
            write_scratch(state_dir / FILE_NAME, msgspec.json.encode(_Saved(1, ports)))
    return ports


def _load(state_dir: Path) -> dict[str, int]:
    with contextlib.suppress(OSError, msgspec.DecodeError), (state_dir / FILE_NAME).open("rb") as file:
        saved = msgspec.json.decode(file.read(FILE_BYTES_MAX), type=_Saved)
        return {name: port for name, port in saved.ports.items() if saved.version == 1 and port in PORTS}
    return {}


def pick_port(purpose: str, given: Collection[object]) -> int:
    """Reserves and returns a free port that is not in `given`. Raises EnvironmentProblem.

    The search begins at a hash of `purpose`. So a service usually gets its ports and its id back, and a port
    that has just become free rarely goes to another service.
    """
    first = PORTS.index(first_choice(purpose))
    for port in chain(PORTS[first:], PORTS[:first]):
        if _reserve(port, given):
            return port
    raise EnvironmentProblem(f"no port from {PORTS[0]} to {PORTS[-1]} is free; give numbers instead of env:")


def release_port(port: int) -> None:
    """Ends the reservation of a port, if this process has one."""
    if (descriptor := _held.pop(_lock_name(port), None)) is not None:
        os.close(descriptor)


def first_choice(purpose: str) -> int:
    return PORTS[zlib.crc32(purpose.encode(errors="replace")) % len(PORTS)]


def _reserve(port: int, given: Collection[object]) -> bool:
    """Locks the port if it is free and not in `given`, and returns whether it did.

    The lock keeps other instances away while nothing listens on the port.
    """
    # Lock first, because a probe of another instance's port could make its application fail to bind.
    return port not in given and _hold(_lock_name(port), lambda: _is_free(port))


def _lock_name(port: int) -> str:
    return f"picked port {port}"


def _hold(name: str, condition: Callable[[], bool] = lambda: True) -> bool:
    """Takes the lock `name`, and keeps it until exit if `condition` is then true.

    Returns whether the lock is kept.
    """
    if (held := lock(name)) is None:
        return False
    with held:
        if is_kept := condition():
            _held[name] = held.detach()
    return is_kept


def _is_free(port: int) -> bool:
    """Whether the port is free on all addresses, because the application may bind any of them."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            with socket.socket(family) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignores closed connections
                probe.bind(("", port))
        except OSError as error:
            if family == socket.AF_INET or error.errno == errno.EADDRINUSE:  # the machine may lack IPv6
                return False
    return True
