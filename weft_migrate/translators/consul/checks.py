"""Guesses replacements for a Consul agent's health checks, since its API does not show what a check runs."""

from collections.abc import Sequence

from weft.answers import Json
from weft.kernel.addresses import join_host_port

from ..plan import Level, Plan, compact
from ..source import Field

TTL_GUESS = "2m"  # the TTL given to migrated TTL checks; enough for one heartbeat a minute
_SEE = "see --definitions"


def replacement_checks(plan: Plan, service: Field, checks: Sequence[Json]) -> Json:
    """Guesses health checks to replace a Consul service's `checks`, and adds a note on each to the plan.

    Returns the `Check` or `Checks` field of a service definition, or {}. Check ids are kept, because
    heartbeats and sessions use them.
    """
    bodies = []
    for check in checks:
        probe, text = _guess_check(service.value, check)
        plan.note(Level.DROPPED, Field(None, service.resource, path=f"check {check['CheckID']}"), text)
        if probe:
            bodies.append(compact({key: check.get(key) for key in ("CheckID", "Name", "Notes")}) | probe)
    return {"Checks": bodies} if bodies[1:] else {"Check": bodies[0]} if bodies else {}


def _guess_check(service: Json, check: Json) -> tuple[Json, str]:
    if check.get("Type") == "maintenance":
        return {}, "The instance is in maintenance. Repeat that in Weft with `weft maint`."
    if check.get("Type") == "ttl":
        return {"TTL": TTL_GUESS}, f"Consul's API does not show a TTL. The plan takes {TTL_GUESS}; {_SEE}."
    if check.get("Type") in ("alias", "udp") or "Port" not in service:
        return {}, f"Consul's API does not show what a check runs. The plan omits this one; {_SEE}."
    host = "127.0.0.1" if "Sidecar" in service else service.get("Address", "127.0.0.1")
    target = join_host_port(host, service["Port"])
    text = f"Consul's API does not show what a check runs. The plan checks the port; {_SEE}."
    return {"TCP": target, "Interval": check.get("Interval") or "10s"}, text
