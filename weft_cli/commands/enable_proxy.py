"""`weft enable --proxy`: moves an instance's sidecar between a shared proxy and a process of its own.

A shared proxy is one process that runs several of this machine's sidecars. The move is a hot restart.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from weft.kernel.errors import EnvironmentProblem, WeftError
from weft_instance.redirect.machine import owner_of
from weft_instance.runner.steps import Step
from weft_instance.supervisor.updates import Reply, Request, ask

from ..units import proxies, systemd
from ..units.records import Record
from ..units.state import state_of
from ..views.output import say

SIDECAR_RUNTIME = Path("/run/weft-service")  # each sidecar's user owns a folder there


def sidecar_user(key: str) -> int | None:
    """The user of the process that has the instance's sockets."""
    name = where(key)[0]
    return owner_of(SIDECAR_RUNTIME / key if name == proxies.NONE else proxies.RUNTIME / name)


def move(record: Record, name: str) -> bool:
    """Returns whether anything changed. After a failure, the instance is where it was. Raises
    EnvironmentProblem."""
    key = record.key
    unit = systemd.sidecar_unit(key)
    before = proxies.of(key)
    has_changed = proxies.assign(key, name)
    if not state_of(unit).is_running:
        if has_changed:
            proxies.remove_state(key, before)
        return has_changed
    if (last_place := where(key)[0]) == name:
        return has_changed
    try:
        systemd.reload_unit(unit)
        place, obstacle = where(key)
        if place != name:
            raise EnvironmentProblem(
                f"{key} cannot run in the proxy {name}, because {obstacle or 'its Weft has no shared proxy'}"
            )
    except EnvironmentProblem:
        proxies.assign(key, before)
        with suppress(EnvironmentProblem):
            if where(key)[0] != last_place:
                systemd.reload_unit(unit)
        raise
    return True


@contextmanager
def alone_if(is_needed: bool, record: Record | None) -> Iterator[None]:
    """Surrounds a change that a shared proxy cannot take. If that fails, the instance moves back."""
    if record is None or not is_needed or (before := where(record.key)[0]) == proxies.NONE:
        yield
        return
    move(record, proxies.NONE)
    try:
        yield
    except WeftError:
        with suppress(WeftError):
            move(record, before)
        raise


def explain(key: str) -> None:
    """Says why the instance runs alone, though its unit names a proxy."""
    if obstacle := where(key)[1]:
        say(f"{key} runs outside the shared proxy, because {obstacle}", err=True)


def where(key: str) -> tuple[str, str]:
    """Returns the proxy that runs the instance now, and why that is none, though its unit names one."""
    reply = ask(systemd.SIDECAR_STATE / key, Request(Step.GREET)) or Reply()
    return reply.proxy or proxies.NONE, reply.obstacle
