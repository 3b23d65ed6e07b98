"""Moves an enabled instance into a shared proxy or out of it, by a hot restart."""

from weft.kernel.errors import EnvironmentProblem
from weft_instance.runner.steps import Step
from weft_instance.supervisor.updates import Reply, Request, ask

from ..units import proxies, systemd
from ..units.state import state_of
from ..views.output import say


def move(key: str, name: str) -> bool:
    """Returns whether anything changed. After a failure, the instance is where it was. Raises
    EnvironmentProblem."""
    unit = systemd.sidecar_unit(key)
    before = proxies.of(key)
    has_changed = proxies.assign(key, name)
    if not state_of(unit).is_running or where(key)[0] == name:
        return has_changed
    try:
        systemd.reload_unit(unit)
        place, obstacle = where(key)
        if place != name:
            raise EnvironmentProblem(
                f"{key} runs alone, because {obstacle or 'its Weft has no shared proxy'}"
            )
    except EnvironmentProblem:
        proxies.assign(key, before)
        raise
    return True


def explain(key: str) -> None:
    """Says why the instance runs alone, though its unit names a proxy."""
    if obstacle := where(key)[1]:
        say(f"{key} runs outside the shared proxy, because {obstacle}", err=True)


def where(key: str) -> tuple[str, str]:
    """Returns the proxy that runs the instance now, and why that is none, though its unit names one."""
    reply = ask(systemd.SIDECAR_STATE / key, Request(Step.GREET)) or Reply()
    return reply.proxy or proxies.NONE, reply.obstacle
