"""Keeps a newly denied or restricted caller away from instances whose sidecar may have old rules. Sans-IO.

Callers go on using an instance whose agent is lost. If its sidecar is cut off too, it enforces old rules.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from operator import is_
from typing import Any, NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..catalog.state import Slot, State
from ..catalog.tables.checks import LOST_NODES
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.intentions import INTENTION_DEFAULTS, INTENTIONS
from ..catalog.tables.services import SERVICES, TERMINATING_GATEWAY
from ..mesh.gateways.egress_links import linked_services
from ..mesh.memo import Memo, versioned_resource
from ..mesh.narrowing import Narrowing, last_narrowing, rules_index

GRACE_S = 2.0  # a sidecar may take this long to confirm, before callers that keep some access avoid it
NO_RECORD_GRACE_S = 12.0  # if no server knows of it, as after their restart, it may be about to reconnect
Resources = dict[str, pb.Resource]


class Doubt(NamedTuple):
    """An instance on a lost node, whose proxy is not known to have the newest access rules."""

    service: str  # whose instance it is; of an egress gateway, the gateway's name
    needed_index: int
    confirmed_index: int
    is_overdue: bool


class LostInstances:
    """Knows what the proxies of lost nodes have confirmed. The server's own view, which is not replicated."""

    def __init__(self, *, default_allow: bool) -> None:
        self._default_allow = default_allow
        self._confirmed: dict[str, int] = {}
        self._asked_at: dict[str, float] = {}  # when an instance first failed to confirm
        self._overdue: set[str] = set()
        self._inputs: tuple[object, ...] | None = None
        self._doubts: dict[str, Doubt] = {}
        self._memo = Memo()  # emptied with `_doubts`
        self._listing = Memo()

    def doubts(self, state: State) -> Mapping[str, Doubt]:
        """Returns the doubts by the key of the endpoint."""
        tables: tuple[Slot[Any], ...] = (LOST_NODES, SERVICES, INTENTIONS, INTENTION_DEFAULTS, CONFIG_ENTRIES)
        inputs = tuple(state[table] for table in tables) if len(state[LOST_NODES]) else None
        if not (inputs and self._inputs and all(map(is_, inputs, self._inputs, strict=False))):
            self._inputs = inputs
            self._doubts = dict(self._find_doubts(state)) if inputs else {}
            self._memo = Memo()
        return self._doubts

    def record(self, state: State, confirmed: Mapping[str, int], now: float) -> None:
        """Takes the index that each proxy has confirmed, after the servers were asked about all doubts."""
        if not (self.doubts(state) or self._asked_at):
            return
        before = self._confirmed
        self._confirmed = {
            key: max(before.get(key, 0), confirmed.get(key, 0)) for key, _, _ in self._endpoints(state)
        }
        self._asked_at = {
            key: self._asked_at.get(key, now) if self._confirmed[key] == before.get(key) else now
            for key, _ in self._find_doubts(state)
        }
        self._overdue = {
            key
            for key, asked_at in self._asked_at.items()
            if now - asked_at >= (GRACE_S if self._confirmed[key] else NO_RECORD_GRACE_S)
        }
        self._inputs = None

    def withhold(self, state: State, resources: Resources) -> Resources:
        """Returns a proxy's resources, without the endpoints that may admit more of it than they should."""
        if not self.doubts(state):
            return resources
        caller = resources["proxy"].proxy.service
        replaced = {}
        for name, resource in resources.items():
            if not name.startswith("endpoints/"):
                continue
            doubted = self._memo.get(name, "", (resource,), partial(self._doubted_in, resource))
            if not doubted or not (target := resources.get(name.replace("endpoints/", "target/", 1))):
                continue
            service = target.target.service
            find = partial(last_narrowing, state, caller, service, default_allow=self._default_allow)
            if (narrowing := self._memo.get("narrowing", (caller, service), (), find)).at_index:
                make = partial(self._without_unconfirmed, resource, doubted, narrowing)
                replaced[name] = self._memo.get(name, narrowing, (resource,), make)
        return resources | replaced if replaced else resources

    def _endpoints(self, state: State) -> list[tuple[str, str, bool]]:
        inputs = (state[LOST_NODES], state[SERVICES])
        return self._listing.get("endpoints", "", inputs, lambda: list(_lost_endpoints(state)))

    def _find_doubts(self, state: State) -> Iterator[tuple[str, Doubt]]:
        needed: dict[tuple[str, bool], int] = {}
        for key, service, is_gateway in self._endpoints(state):
            if (service, is_gateway) not in needed:
                served = linked_services(state, service).rows if is_gateway else (service,)
                needed[service, is_gateway] = max((rules_index(state, name) for name in served), default=0)
            if (confirmed := self._confirmed.get(key, 0)) < needed[service, is_gateway]:
                yield key, Doubt(service, needed[service, is_gateway], confirmed, key in self._overdue)

    def _doubted_in(self, resource: pb.Resource) -> list[str]:
        keys = (endpoint.instance_key for endpoint in resource.endpoints.endpoints)
        return [key for key in keys if key in self._doubts]

    def _without_unconfirmed(self, whole: pb.Resource, doubted: list[str], change: Narrowing) -> pb.Resource:
        """Leaves the endpoints out. If they were only unhealthy, panic mode would still use them."""
        unconfirmed = {
            key
            for key in doubted
            if (doubt := self._doubts[key]).confirmed_index < change.at_index
            and (change.is_denied or doubt.is_overdue)
        }
        if not unconfirmed:
            return whole
        kept = [row for row in whole.endpoints.endpoints if row.instance_key not in unconfirmed]
        fewer = pb.Resource(endpoints=whole.endpoints)
        fewer.endpoints.ClearField("endpoints")
        fewer.endpoints.endpoints.extend(kept)
        return versioned_resource(whole.name, fewer)


def _lost_endpoints(state: State) -> Iterator[tuple[str, str, bool]]:
    """Yields the key and service of each endpoint on a lost node, and whether it is an egress gateway."""
    for check in state[LOST_NODES].values():
        for row in state[SERVICES].prefix((check.node,)):
            if row.kind == TERMINATING_GATEWAY:
                yield row.instance_key, row.name, True
            elif row.connects_to:
                yield row.instance_key, row.connects_to, False
