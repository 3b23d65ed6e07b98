"""Follows one request from its caller's sidecar to the sidecars that it may reach. Sans-IO.

`weft explain` and `POST /v1/mesh/explain` share this code. Each supplies the proxies' configurations.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from weft.answers.traffic import ProxyMetadata, Standing
from weft.identity.spiffe import SpiffeId
from weft.kernel.errors import UsageError
from weft.pb.mesh.v1 import mesh_pb2
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.ports import split_port, with_port, without_port

from ..config.gateways import EgressGateway, MeshGateway
from ..config.ingress import Ingress
from ..config.traffic import Route, Upstream
from ..h2.block import Head
from ..h2.errors import StreamFault
from ..policy.admit import RefusalKind
from ..policy.compile import compile_snapshot
from ..policy.ingress_routing import build_sni_table
from .decisions import (
    InboundExplanation,
    build_request,
    explain_inbound,
    explain_outbound,
    explain_peer_checks,
)
from .document import Json, Observations, add_observations, inbound_json, outbound_json
from .filters import describe_sidecar
from .gateways import (
    NO_RULE,
    IngressResult,
    explain_egress,
    explain_ingress,
    explain_mesh_gateway,
    ingress_hosts,
)
from .outcomes import list_outcomes

TRIES_MAX = 16  # the most (port, host) pairs to try at an ingress gateway, since each try builds a router
_HIDDEN = ", or your token may not read it: the token needs service:read on it"
_ONLY_CARRIES = (
    "{source} makes no calls of its own: egress gateway {gateway} only takes calls out of the mesh; "
    "run `weft explain CALLER SERVICE`"
)
_NO_APPLICATION = (
    "the sidecar of {service} has no application port to forward to: register it with "
    "Proxy.LocalServicePort, or with Proxy.DestinationServiceID of an instance that has a port"
)


class Unexplained(UsageError):
    """Expected. The explanation needs a sidecar, upstream, peering or ACL permission that is missing."""

    exit_code = 1


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    headers: Sequence[tuple[str, str]]
    host: str = ""  # `host` and `port` apply only to an ingress gateway
    port: int = 0

    @property
    def host_header(self) -> str:
        return next((value for name, value in self.headers if name.lower() == "host"), "")

    def to_json(self) -> Json:
        return {"Method": self.method, "Path": self.path, "Headers": [*map(list, self.headers)]}

    def to_head(self, authority: str) -> Head:
        """Builds the request's head. A Host header replaces `authority`. Raises UsageError if no client
        could send it."""
        try:
            return build_request(self.method, self.path, self.headers, self.host_header or authority)
        except (StreamFault, UnicodeEncodeError) as error:
            raise UsageError(f"the request is not valid HTTP: {error}") from None


class ProxyView:
    """The response of `/v1/mesh/proxy/:service`, with its resources compiled as a sidecar compiles them."""

    def __init__(self, body: ProxyMetadata, resources: Iterable[mesh_pb2.Resource]) -> None:
        self.body = body
        self.snapshot = compile_snapshot({resource.name: resource for resource in resources}, body["Index"])


@dataclass(frozen=True)
class Explainer:
    """Explains how the proxies would handle a request.
    `view(service, instance)` returns a proxy's configuration, and may raise Unexplained. `observe(service)`
    returns what sidecars have reported of its instances."""

    view: Callable[[str, str], ProxyView]
    observe: Callable[[str], Observations]
    now_unix_s: float

    def explain(self, source: str, destination: str, call: Request, instance: str = "") -> Json:
        """Returns a JSON account of how `call` travels from `source` to `destination`. Raises UsageError."""
        if split_qualified(source)[1]:
            document = self._explain_peer_call(source, destination, call)
            return document | {"Outcomes": list_outcomes(document, hides_instances=False)}
        caller = self.view(source, instance)
        document = self._explain_local_call(caller, source, destination, call)
        add_observations(document, self.observe)
        is_filtered = bool(caller.body.get("FilteredByACLs"))
        return document | {"Outcomes": list_outcomes(document, hides_instances=is_filtered)}

    def _explain_local_call(self, caller: ProxyView, source: str, destination: str, call: Request) -> Json:
        document = {
            "Source": source,
            "Destination": destination,
            "Instance": caller.body["Instance"],
            "Index": caller.body["Index"],
            "Request": call.to_json(),
            "Arrivals": {},
        }
        role = caller.snapshot.role
        if isinstance(role, EgressGateway):
            raise Unexplained(_ONLY_CARRIES.format(source=source, gateway=caller.snapshot.identity.service))
        if isinstance(role, Ingress):
            if call.host and call.host_header not in ("", call.host):
                raise UsageError("the request has two different hosts; give only one")
            call = replace(call, host=call.host or call.host_header)
            entered, onward = self._explain_ingress(caller, role, destination, call)
            entered["Filters"] += self._authorizer_warnings(caller, entered["Authorizers"])
            document["Ingress"] = _with_acl_hint(entered, caller)
            return document | (self._explain_routing(caller, *onward) if onward else {})
        if call.host or call.port:
            raise UsageError(f"a host and a port are for an ingress gateway, and {source} is not one")
        if isinstance(role, MeshGateway):
            return document | {"Relay": _with_acl_hint(explain_mesh_gateway(role, destination), caller)}
        upstream = caller.snapshot.upstreams.get(destination)
        if upstream is None:
            choices = ", ".join(sorted(caller.snapshot.upstreams)) or "none"
            raise Unexplained(
                self._gateway_hint(without_port(destination))
                or f"{source} has no upstream {destination}: add it to Proxy.Upstreams of its registration "
                f"(available: {choices}){_acl_hint(caller)}"
            )
        head = call.to_head(split_qualified(upstream.destination)[0])
        return document | self._explain_routing(caller, upstream, head)

    def _explain_ingress(
        self, gateway: ProxyView, role: Ingress, destination: str, call: Request
    ) -> IngressResult:
        """Tries the gateway's ports and hosts that fit the request, until one leads to the destination."""
        name = gateway.snapshot.identity.service
        ports = {port.listen.port: port for port in role.ports}
        if call.port and call.port not in ports:
            choices = ", ".join(map(str, ports)) or "none"
            raise Unexplained(f"{name} has no listener on port {call.port} (available: {choices})")
        targets = [
            port_and_host
            for port_and_host in ingress_hosts(role, destination)
            if call.port in (0, port_and_host[0])
        ]
        if call.host and not targets:
            targets = [(number, call.host) for number in ports if call.port in (0, number)]
        elif call.port and not targets:  # the port may redirect to one that leads there
            rules = (
                rule for listener in ports[call.port].listeners for rule in listener.rules if rule.answer
            )
            targets = [(call.port, host.replace("*", "any")) for rule in rules for host in rule.hosts]
        if not targets:
            where = f" on port {call.port}" if call.port else ""
            raise Unexplained(
                f"no rule of {name}{where} routes to {destination}: {NO_RULE}{_acl_hint(gateway)}"
            )
        tried = []
        for port, host in [*dict.fromkeys((port, call.host or host) for port, host in targets)][:TRIES_MAX]:
            head = call.to_head(host)
            origins = gateway.body["Origins"]
            by_sni = build_sni_table(
                [(candidate, candidate) for candidate in role.ports if candidate.listen.port == port]
            )
            taking = by_sni.find(host.lower())
            if taking is None:
                raise Unexplained(f"no listener of {name} on port {port} matches the host {host}")
            explained = explain_ingress(gateway.snapshot, origins, taking, head, destination, self.now_unix_s)
            tried.append(explained)
            if tried[-1].onward:
                return tried[-1]
        return tried[0]

    def _explain_routing(self, caller: ProxyView, upstream: Upstream, head: Head, visitor: str = "") -> Json:
        source = caller.snapshot.identity.service
        result = explain_outbound(caller.snapshot, upstream, head, visitor)
        document = outbound_json(upstream.destination, result, caller.body["Origins"])
        _add_excluded_instances(document, caller.body["Standings"])
        for target, described in document["Targets"].items():
            if described["Peer"]:
                described["Arrival"] = _peer_decision_hint(
                    source, described["Service"], described["Peer"], target
                )
        sent = {split.target: split.sent for split in result.splits}
        crossings = caller.body.get("Crossings", {}).get(upstream.destination, [])
        abroad = {crossing["Target"] for crossing in crossings}
        arrivals = {}
        for target, fields in sent.items():
            spread = result.statuses[target]
            to = result.statuses[spread.instead].target if spread.instead else spread.target
            if without_port(to.id) in abroad or to.peer:
                arrival = _peer_decision_hint(source, to.service, to.peer, to.id)
                if refusal := explain_peer_checks(upstream, target, fields):
                    arrival = inbound_json(refusal, {})
            else:
                identity = caller.snapshot.identity
                arrival = self._explain_inbound(
                    identity, to.service, fields, to.port, to.subset, result.route
                )
            arrivals[target] = arrival | {"Service": to.destination, "Protocol": upstream.protocol.value}
        return document | {"Crossings": crossings, "Arrivals": arrivals}

    def _explain_peer_call(self, source: str, destination: str, call: Request) -> Json:
        """Explains how our sidecar receives a peer's call. Omits routing, which the peer's sidecar does."""
        name, peer = split_qualified(source)
        if split_qualified(destination)[1]:
            raise UsageError("SOURCE and DESTINATION both name a peer; one must be a service of this cluster")
        service, port = split_port(destination)
        called = self.view(service, "")
        if why := _not_callable_reason(called):
            raise Unexplained(why)
        domain = next(
            (key for key, peer_domain in called.snapshot.peers.items() if peer_domain.peer == peer), None
        )
        if domain is None:
            raise Unexplained(f"there is no established peering {peer}; see `weft peering status`")
        caller = SpiffeId(domain, "any", name)  # "any": intentions ignore the datacenter
        result = self._explain_inbound(caller, service, call.to_head(service).fields, port)
        protocol = (called.snapshot.inbound.for_port(port) or called.snapshot.inbound).app_protocol
        return {
            "Source": source,
            "Destination": destination,
            "Index": called.body["Index"],
            "Request": call.to_json(),
            "Export": called.body.get("Exports", {}).get(peer),
            "Arrivals": {destination: {"Service": destination, "Protocol": protocol.value, **result}},
        }

    def _explain_inbound(
        self,
        caller: SpiffeId,
        service: str,
        fields: Any,
        port: str,
        subset: str = "",
        route: Route | None = None,
        *,
        asks_on: bool = True,
    ) -> Json:
        try:
            called = self.view(service, "")
        except Unexplained as error:
            return {"Unknown": str(error)}
        if why := _not_callable_reason(called):
            return {"Unknown": why}
        snapshot = called.snapshot
        origins = called.body["Origins"]
        if not isinstance(snapshot.role, EgressGateway):
            if not (snapshot.inbound.app.port or snapshot.inbound.app.path):
                return {"Unknown": _NO_APPLICATION.format(service=service)}
            if (inbound := snapshot.inbound.for_port(port)) is None:
                instance = called.body["Instance"]
                return {"Unknown": f"{instance} has no port {port}; add it to the service's Ports"}
            result = explain_inbound(
                replace(snapshot, inbound=inbound), caller, fields, self.now_unix_s, route
            )
            asked = [authorizer.upstream] if (authorizer := inbound.admission.ext_authz) and asks_on else []
            filters = [*describe_sidecar(inbound), *self._authorizer_warnings(called, asked)]
            plaintext = {"Plaintext": str(inbound.plaintext)} if inbound.plaintext else {}
            return inbound_json(result, origins) | {"Filters": filters} | plaintext
        gateway = snapshot.identity.service
        services = snapshot.role.services.values()
        by_name = {
            (candidate.target.service, candidate.target.subset, candidate.target.port): candidate
            for candidate in services
        }
        linked = by_name.get((service, subset, port))
        if linked is None:
            return {"Unknown": f"egress gateway {gateway} leaves it out; see `weft proxies`"}
        result = explain_inbound(
            replace(snapshot, inbound=linked.inbound), caller, fields, self.now_unix_s, route
        )
        if linked.is_forbidden and not result.refused:
            result = InboundExplanation(
                RefusalKind.DENIED, f"{result.reason}, but not the allow-list", result.path
            )
        egress = _with_acl_hint(explain_egress(gateway, linked), called)
        return inbound_json(result, origins) | {"Egress": egress}

    def _authorizer_warnings(self, asker: ProxyView, authorizers: Sequence[str]) -> Iterator[str]:
        """Yields a warning per authoriser that `asker` cannot call for lack of a sidecar or intention."""
        for name in (authorizer for authorizer in authorizers if not split_qualified(authorizer)[1]):
            service, port = split_port(name)
            fields = Request("GET", "/", ()).to_head(service).fields
            arrival = self._explain_inbound(asker.snapshot.identity, service, fields, port, asks_on=False)
            if not arrival.get("Allowed"):
                yield f"the call to authorizer {name} may fail: {arrival.get('Unknown') or arrival['Reason']}"

    def _gateway_hint(self, service: str) -> str:
        try:
            return _not_callable_reason(self.view(service, ""))
        except UsageError:
            return ""


def _not_callable_reason(view: ProxyView) -> str:
    name = view.snapshot.identity.service
    if view.snapshot.role is None or view.body["Service"] != name:
        return ""
    source = "CALLER" if isinstance(view.snapshot.role, EgressGateway) else name
    return f"{name} is a gateway, and only passes calls on; run `weft explain {source} SERVICE`"


def _acl_hint(view: ProxyView) -> str:
    return _HIDDEN if view.body.get("FilteredByACLs") else ""


def _with_acl_hint(part: Json, view: ProxyView) -> Json:
    """Returns `part` with a hint added to its error message ("Trouble") if ACLs hid some configuration.

    Such configuration only seems to be missing.
    """
    if part["Trouble"] and view.body.get("FilteredByACLs"):
        return part | {"Trouble": f"{part['Trouble']} (your token may not read all services and nodes)"}
    return part


def _peer_decision_hint(source: str, service: str, peer: str, target: str) -> Json:
    called = with_port(service, split_port(target)[1])
    remedy = f"run `weft explain {source}@PEER {called}` in that cluster, with its name for this one as PEER"
    return {"Service": qualified(service, peer), "Unknown": remedy}


def _add_excluded_instances(document: Json, standings: dict[str, list[Standing]]) -> None:
    """Adds facts that only the registry has: instances outside the subset, and failing checks."""
    for name, target in document["Targets"].items():
        by_key = {instance["Instance"]: instance for instance in target["Instances"]}
        target_id, port = split_port(name)
        for row in standings.get(target_id, ()):
            there = by_key.get(row["Instance"])
            if there is None:
                out = row["Out"] or (port and f"it has no port {port}")
                rank = "excluded" if row["Status"] == "critical" else ""
                target["Instances"].append(
                    {**row, "Takes": False, "Out": out, "Rank": rank, "Unknown": False}
                )
            else:
                there |= {"Node": row["Node"], "Status": row["Status"]}
                there["Out"] = (row["Out"] or there["Out"]) if not there["Takes"] else ""
