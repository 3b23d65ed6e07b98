"""Sans-IO. Follows one request from its caller's sidecar to the sidecars that it may reach.

`weft explain` and `POST /v1/mesh/explain` share this code. Each supplies the proxies' configurations.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from weft.kernel.errors import UsageError
from weft.kernel.peers import PEERING, qualified, split_qualified
from weft.kernel.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2

from ..h2.block import Head
from ..h2.errors import StreamFault
from .compile import compile_snapshot
from .explain import inward, outward, request
from .explain_document import Json, inward_document, outward_document

_NO_APPLICATION = (
    "the sidecar of {service} has no port of its application, so nothing answers: register it with "
    "Proxy.LocalServicePort, or with Proxy.DestinationServiceID of an instance that has a port"
)


class Unexplained(UsageError):
    """Expected. A sidecar, an upstream, a peering or a right is missing."""

    exit_code = 1


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    headers: Sequence[tuple[str, str]]

    def shown(self) -> Json:
        return {"Method": self.method, "Path": self.path, "Headers": [*map(list, self.headers)]}

    def head(self, authority: str) -> Head:
        """Raises UsageError."""
        try:
            return request(self.method, self.path, self.headers, authority)
        except (StreamFault, UnicodeEncodeError) as error:
            raise UsageError(f"no client could send this request: {error}") from None


class ProxyView:
    """The response of `/v1/mesh/proxy/:service`, with its resources compiled as a sidecar compiles them."""

    def __init__(self, said: Json, resources: Iterable[mesh_pb2.Resource]) -> None:
        self.said = said
        self.snapshot = compile_snapshot({it.name: it for it in resources}, said["Index"])


@dataclass(frozen=True)
class Explainer:
    """`view` takes a service, an instance and a feature to leave out, and may raise Unexplained.

    `is_old` says whether a proxy's running sidecar does not know peering.
    """

    view: Callable[[str, str, str], ProxyView]
    is_old: Callable[[ProxyView], bool]
    now_unix_s: float

    def explain(self, source: str, destination: str, asked: Request, instance: str = "") -> Json:
        """Raises UsageError."""
        if split_qualified(source)[1]:
            return self._from_peer(source, destination, asked)
        return self._from_here(source, destination, asked, instance)

    def _from_here(self, source: str, destination: str, asked: Request, instance: str) -> Json:
        caller = self.view(source, instance, "")
        if _needs_peering(caller) and self.is_old(caller):
            caller = self.view(source, instance, PEERING)
        upstream = caller.snapshot.upstreams.get(destination)
        if upstream is None:
            known = ", ".join(sorted(caller.snapshot.upstreams)) or "none"
            hidden = ", or your token may not read it: the token needs service:read on it"
            raise Unexplained(
                f"{source} has no upstream {destination}: add it to Proxy.Upstreams of its registration "
                f"(there are: {known}){hidden if caller.said.get('FilteredByACLs') else ''}"
            )
        found = outward(caller.snapshot, upstream, asked.head(split_qualified(destination)[0]))
        document = outward_document(destination, found, caller.said["Origins"])
        _add_left_out(document, caller.said["Standings"])
        for it in document["Targets"].values():
            if it["Peer"]:
                it["Arrival"] = _decided_there(source, it["Service"], it["Peer"])
        sent = {it.target: it.sent for it in found.splits}
        crossings = caller.said.get("Crossings", {}).get(destination, [])
        abroad = {it["Target"] for it in crossings}
        arrivals = {}
        for target, fields in sent.items():
            spread = (found.statuses or {})[target]
            to = (found.statuses or {})[spread.instead].target if spread.instead else spread.target
            if to.id in abroad or to.peer:
                said = _decided_there(source, to.service, to.peer)
            elif to.spiffe_id.service != to.service:
                said = {"Unknown": f"its gateway decides; run `weft intention check {source} {to.service}`"}
            else:
                said = self._arrival(caller.snapshot.identity, to.service, fields)
            arrivals[target] = said | {"Service": to.destination}
        return {
            "Source": source,
            "Destination": destination,
            "Instance": caller.said["Instance"],
            "Index": caller.said["Index"],
            "Request": asked.shown(),
            **document,
            "Crossings": crossings,
            "Arrivals": arrivals,
        }

    def _from_peer(self, source: str, destination: str, asked: Request) -> Json:
        """Only the arrival: the caller's sidecar in the other cluster chooses the route."""
        name, peer = split_qualified(source)
        if split_qualified(destination)[1]:
            raise UsageError("SOURCE and DESTINATION both name a peer; one must be a service of this cluster")
        called = self.view(destination, "", "")
        domain = next((key for key, it in called.snapshot.peers.items() if it.peer == peer), None)
        if domain is None:
            raise Unexplained(f"there is no established peering {peer}; see `weft peering status`")
        if self.is_old(called):
            raise Unexplained(f"the sidecar of {destination} is too old to take calls of peers; upgrade it")
        caller = SpiffeId(domain, "any", name)  # no intention names a datacenter
        found = self._arrival(caller, destination, asked.head(destination).fields)
        return {
            "Source": source,
            "Destination": destination,
            "Index": called.said["Index"],
            "Request": asked.shown(),
            "Arrivals": {destination: {"Service": destination, **found}},
        }

    def _arrival(self, caller: SpiffeId, service: str, fields: Any) -> Json:
        """The decision of the called sidecar."""
        try:
            called = self.view(service, "", "")
        except Unexplained as error:
            return {"Unknown": str(error)}
        application = called.snapshot.inbound.app
        if not (application.port or application.path):
            return {"Unknown": _NO_APPLICATION.format(service=service)}
        found = inward(called.snapshot, caller, fields, self.now_unix_s)
        return inward_document(found, called.said["Origins"])


def _decided_there(source: str, service: str, peer: str) -> Json:
    mend = f"run `weft explain {source}@PEER {service}` in that cluster, with its name for this one as PEER"
    return {"Service": qualified(service, peer), "Unknown": mend}


def _needs_peering(view: ProxyView) -> bool:
    """Whether a call may go to a peer, or to an egress gateway."""
    linked = any(it.spiffe_id.service != it.service for it in view.snapshot.targets.values())
    return linked or bool(view.said.get("Crossings"))


def _add_left_out(document: Json, standings: dict[str, list[dict[str, str]]]) -> None:
    """The registry knows whom a subset's filter leaves out, and which check is critical."""
    for name, target in document["Targets"].items():
        known = {it["Instance"]: it for it in target["Instances"]}
        for row in standings.get(name, ()):
            there = known.get(row["Instance"])
            if there is None:
                target["Instances"].append({**row, "Takes": False})
            else:
                there |= {"Node": row["Node"], "Status": row["Status"]}
                there["Out"] = (row["Out"] or there["Out"]) if not there["Takes"] else ""
