"""Asks the registry whether the routes of a service send any calls to this instance, and if not, why."""

from typing import TYPE_CHECKING

from weft.kernel.errors import WeftError

from .core import Routing
from .instance import Registration

if TYPE_CHECKING:
    from weft.answers.config import UnroutedInstance

TIMEOUT_S = 2.0  # a deploy waits for the answer


def fetch_routing(registration: Registration, instance_key: str) -> Routing:
    """Blocks. A refusal, an outage or a server of 0.6.0 says nothing against the instance."""
    api = registration.api.fresh_copy(TIMEOUT_S)
    try:
        rows: list[UnroutedInstance] = api.get(
            f"/v1/mesh/unrouted/{registration.instance.service}", instance=instance_key
        )
    except WeftError:
        return Routing()
    return Routing(rows[0]["Reason"], tuple(rows[0]["Unserved"])) if rows else Routing()
