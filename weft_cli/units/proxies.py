"""Assigns an instance to a shared proxy, one process with several sidecars, by a drop-in of its systemd unit.

`key` names the instance, as in `records.py`.
"""

import fcntl
import itertools
import os
import re
from collections.abc import Collection
from pathlib import Path

from weft.kernel.errors import EnvironmentProblem, UsageError
from weft_instance.ports.holder import PROXY_DROP_IN

from . import systemd

SERVICE = "weft-proxy@.service"
SOCKET = "weft-proxy@.socket"
TEMPLATES = (SERVICE, SOCKET)
RUNTIME = Path("/run/weft-proxy")
STATE = Path("/var/lib/weft-proxy")
MAIN = "main"
NONE = "none"  # the instance has a process of its own
NAME_PATTERN = "[A-Za-z0-9][A-Za-z0-9_-]{0,63}"
_VARIABLE = "WEFT_PROXY_SOCKET"


def validate_name(name: str) -> None:
    if not re.fullmatch(NAME_PATTERN, name):
        raise UsageError(
            f"--proxy {name[:80]!r}: give `{NONE}`, or a name of up to 64 letters, digits, - and _"
        )


def of(key: str) -> str:
    return _named_in(_drop_in(key))


def _named_in(drop_in: Path) -> str:
    named = re.search(rf"{_VARIABLE}=.*/({NAME_PATTERN})\.sock", systemd.read(drop_in))
    return named[1] if named else NONE


def assign_default(key: str) -> None:
    """Picks the first of `main`, `main-2` and so on that has no other instance of the service."""
    service = key.partition("@")[0]
    folder = os.open(systemd.UNITS, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)  # against a command that enables another instance right now
        drop_ins = systemd.UNITS.glob(str(_drop_in(f"{service}@*").relative_to(systemd.UNITS)))
        taken = {_named_in(path) for path in (_drop_in(service), *drop_ins) if path != _drop_in(key)}
        names = itertools.chain([MAIN], (f"{MAIN}-{number}" for number in itertools.count(2)))
        assign(key, next(name for name in names if name not in taken))
    finally:
        os.close(folder)


def require_apart(name: str, siblings: Collection[str]) -> None:
    if name != NONE and (there := [key for key in siblings if of(key) == name]):
        raise EnvironmentProblem(
            f"the proxy {name} has {there[0]}, and two instances of a service share none, so that one "
            "outlives a crash; give another --proxy; nothing has changed"
        )


def assign(key: str, name: str) -> bool:
    """Sets the proxy for the unit's next start or reload. Returns whether that has changed."""
    before = of(key)
    if name != NONE:
        for template in TEMPLATES:
            systemd.install(template)
        systemd.listen(_instance(SOCKET, name))
        systemd.write(_drop_in(key), _render(key, name), 0o644)
    if name != before or systemd.show(systemd.sidecar_unit(key), "NeedDaemonReload") == "yes":
        if name == NONE:
            systemd.remove_with_folders(_drop_in(key))
        else:
            systemd.reload()
    return name != before


def remove(key: str) -> None:
    """Takes a stopped instance out of its proxy, with its saved key and rules."""
    if (name := of(key)) != NONE:
        remove_state(key, name)
        assign(key, NONE)


def remove_state(key: str, name: str) -> None:
    systemd.remove_state(STATE / name / key)


def stop_all() -> None:
    systemd.stop("weft-proxy@*.socket", "weft-proxy@*.service")


def _render(key: str, name: str) -> str:
    socket, service = _instance(SOCKET, name), _instance(SERVICE, name)
    lines = [
        f"# Written by `weft enable {key.partition('@')[0]}`. Change it with --proxy.",
        *("[Unit]", f"Wants={socket}", f"After={socket} {service}"),
        *("[Service]", f"Environment={_VARIABLE}={RUNTIME}/{name}.sock"),
    ]
    return "\n".join([*lines, ""])


def _instance(template: str, name: str) -> str:
    return template.replace("@", f"@{name}")


def _drop_in(key: str) -> Path:
    return systemd.UNITS / f"{systemd.sidecar_unit(key)}.d" / PROXY_DROP_IN
