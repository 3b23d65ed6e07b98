"""Messages on a route whose target has no instance or denies its callers (a "dead end"). Sans-IO.

Plans, `weft doctor` and deploys print them.
"""

from collections.abc import Sequence

from .instance_names import ONE_INSTANCE

NO_INSTANCE = "no-instance"
NO_INTENTION = "no-intention"


def describe_dead_end(
    service: str, target: str, subset: str, problem: str, callers: str, port: str = ""
) -> str:
    if subset.startswith(ONE_INSTANCE):
        return f"an upstream names {target}/{subset[1:]}, but no instance has that id, or several do"
    place = f"subset {subset} of {target}" if subset else target
    route = f"a route of {service} leads to {place}, but " if place != service else ""
    if problem == NO_INTENTION:
        return f"{route}no intention lets {callers or 'its callers'} call {target}"
    which = f"with a port {port}" if port else "in the mesh"
    return f"{route}{'it' if route else place} has no instance {which}"


def describe_unserved(service: str, places: Sequence[str]) -> str:
    return (
        f"calls to {service} go to {' and '.join(places)}, where no instance is healthy; start one there, or "
        f"change the routes, such as a DefaultSubset; see: weft config list"
    )
