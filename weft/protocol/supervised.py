"""The checks, keys and maintenance reason that mark an instance of `weft run` or `weft enable`.

By the reason, its supervisor and its agent tell an operator's maintenance from a drain. A drain ends with the
process that it drains. Any other maintenance lasts until an operator ends it, so a supervised instance stays
registered for that long, even while it is stopped.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..answers.catalog import ServiceEntry

APPLICATION_CHECK = "Application"
GATEWAY_CHECK = "Gateway"
SUPERVISOR_CHECKS = (APPLICATION_CHECK, GATEWAY_CHECK)  # the names of the TTL check that a supervisor renews
DRAIN_REASON = "draining"

SUPERVISED_KEY = "weft_supervised"
"""In a sidecar's Proxy.Config: its tags and metadata are the application's, and count only in the mesh."""

PUBLIC_PORTS_KEY = "weft_public_ports"
"""In a sidecar's Proxy.Config: the numbers of the ports at which the application itself takes calls."""


def is_job(service_id: str, port: int, checks: Iterable[tuple[str, str, str]]) -> bool:
    """Whether a supervisor runs the instance without a port. It takes no calls, so discovery leaves it out.

    `checks` has the id, name and type of each check, which peers and older supervisors also send.
    """
    return not port and (f"service:{service_id}", APPLICATION_CHECK, "ttl") in checks


def further_check_id(row_id: str) -> str:
    """The alias check that ties an application's further registration to its supervised instance."""
    return f"service:{row_id}:instance"


def is_further_row(entry: ServiceEntry) -> bool:
    return any(check["CheckID"] == further_check_id(entry["Service"]["ID"]) for check in entry["Checks"])
