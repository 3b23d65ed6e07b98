"""Stores which of an application's ports `weft enable` has closed to other machines.

A file lists them for `weft-ports.service`. An instance that 0.6.0 has enabled has none, and its ports stay as
they are. The file is empty if that unit only guards the instance's upstreams. `key` names the instance, as in
`records.py`.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from weft.kernel.errors import EnvironmentProblem
from weft.protocol.overrides import override_id
from weft_instance.ports import holder
from weft_instance.ports.firewall import Firewall
from weft_instance.ports.user_rule import UserRule

from . import records, systemd


def folder() -> Path:
    return systemd.SETTINGS / "ports"


def closed(key: str) -> frozenset[int]:
    return holder.read_ports(folder() / key)


def all_closed() -> frozenset[int]:
    return frozenset().union(*map(closed, held_keys()))


def held_keys() -> set[str]:
    """The instances for which the holder works."""
    return {file.name for file in folder().glob("[!.]*")}


def private(key: str) -> frozenset[int]:
    """The stored `--port`s that are not public."""
    return private_in(records.variables(key))


def private_in(variables: Mapping[str, str]) -> frozenset[int]:
    public = {*variables.get("WEFT_PUBLIC_PORT", "").split(), variables.get("WEFT_SIDECAR_PORT")}
    ports = set()
    for text in variables.get("WEFT_PORT", "").split():
        name, _, number = text.rpartition("=")
        if number.isdecimal() and public.isdisjoint((text, name, number)):
            ports.add(int(number))
    return frozenset(ports)


def closing_id(key: str, ports: Collection[int]) -> str:
    """The id of `--accept` that closes these ports, whoever uses them."""
    return override_id(("close", key, port) for port in ports)


def close_only(
    key: str, ports: frozenset[int], permissive: Collection[int] | None = None, *, has_users: bool = False
) -> str:
    """Closes these ports of the instance, now and at each boot, and opens its others.

    `permissive` ones stay open until its sidecar says otherwise. Returns why nothing is closed now, or "".
    `has_users`: the holder must run for its upstreams too.
    """
    if not (ports or has_users):
        remove(key)
        return ""
    problem = _start_holder()  # first, because it would close a permissive port at its start
    systemd.write(folder() / key, " ".join(map(str, sorted(ports))) + "\n", 0o644)
    closure = holder.ask(key, permissive)
    unread = "" if closure.ports == ports else f"{holder.UNIT} cannot read {folder()}"
    return problem or closure.problem or unread


def remove(key: str) -> None:
    if not (folder() / key).exists():
        return
    (folder() / key).unlink()
    if held_keys():
        if holder.ask(key).problem:
            _open_all_but(all_closed())
        return
    systemd.stop(holder.UNIT)
    systemd.remove(systemd.UNITS / holder.UNIT)
    with suppress(OSError):
        folder().rmdir()
    _open_all_but(frozenset())


def _start_holder() -> str:
    systemd.install(holder.UNIT)
    try:
        systemd.start(holder.UNIT)
    except EnvironmentProblem as error:
        systemd.stop(holder.UNIT)  # or else it would fail for ever
        return str(error)
    return ""


def _open_all_but(remaining: frozenset[int]) -> None:
    """Does the holder's work while it is stopped."""
    with suppress(EnvironmentProblem):
        firewall = Firewall(holder.FIREWALL)
        firewall.close_only(firewall.closed() & remaining)
        firewall.release()
        UserRule(holder.FIREWALL).release(keeps_guards=bool(held_keys()))
