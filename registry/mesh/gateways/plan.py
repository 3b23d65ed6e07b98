"""The result of a gateway planner."""

from collections.abc import Mapping
from dataclasses import dataclass

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.report import trouble
from weft.proxy_rules.targets import check_endpoint

from ...catalog.state import WatchKey
from ...catalog.tables.services import Upstream


@dataclass(frozen=True, slots=True)
class GatewayPlan:
    resources: Mapping[str, pb.Resource]  # by name; the compiler sets `name` and `version`
    keys: frozenset[WatchKey]  # the watch keys of everything that the planner has read
    upstreams: tuple[Upstream, ...] = ()  # compiled as a sidecar's are, without listeners
    left_out: tuple[str, ...] = ()  # one line for each service that did not fit


def is_dialable(endpoint: pb.Endpoint) -> bool:
    """The catalog takes instances that no gateway can dial, such as those without a port."""
    return not trouble(check_endpoint, endpoint)
