"""Explains how a gateway handles a request, by running the gateway's own code. Sans-IO.

Each explanation has a field `Trouble`, which says why the request stops and how to fix that. The field is
empty if the request passes.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from weft.protocol.peers import split_qualified

from ..config.gateways import SERVERS, LinkedService, MeshGateway
from ..config.ingress import Ingress, IngressPort
from ..config.snapshot import Snapshot
from ..config.traffic import Protocol, Upstream
from ..h2.block import Head
from ..policy.authorize import Authorizer
from ..policy.decisions import RequestValues
from ..policy.forwarded import identify_client
from ..policy.ingress_routing import IngressRouter, apply_ingress_rule
from ..policy.tokens import KEYS_NOT_FETCHED, needs_remote_keys
from .decisions import LOOPBACK, limits_for
from .document import Json, Origins, rate_limit_json
from .filters import describe_direct_response, describe_ingress

NO_RULE = "add the service to the ingress-gateway entry, or read the Status of the gateway's routes"
_OTHER_REQUEST = "give another port, host or path"


class IngressResult(NamedTuple):
    """The explanation of a request at an ingress gateway.
    `onward` holds the upstream, the edited request and the client's address, or None if the request stops."""

    document: Json
    onward: tuple[Upstream, Head, str] | None = None


def ingress_hosts(role: Ingress, destination: str) -> Iterator[tuple[int, str]]:
    for port in role.ports:
        for rule in (rule for listener in port.listeners for rule in listener.rules):
            if any(split.target == destination for split in rule.route.splits):
                yield from (
                    (port.listen.port, (port.server_name or host).replace("*", "any")) for host in rule.hosts
                )


def explain_ingress(
    snapshot: Snapshot, origins: Origins, port: IngressPort, head: Head, destination: str, wall: float
) -> IngressResult:
    """Explains an outside request to a port of an ingress gateway. `wall` is Unix seconds."""
    assert isinstance(snapshot.role, Ingress)
    admission = snapshot.inbound.admission
    router = IngressRouter(
        port, admission, Authorizer((), False, admission).verifiers, snapshot.role.inherited
    )
    client = identify_client(head, LOOPBACK, port.tls is not None, port.trusted_proxies, port.relayed)
    client = client._replace(has_certificate=bool(port.tls and not port.tls.is_client_optional))
    values = RequestValues(wall)
    routed = router.route(head, values, client)
    host = router.virtual_host(head)
    rule = routed.rule
    splits = routed.rule.splits if routed.rule else ()
    total = sum(split.weight for split in splits)
    document = {
        "Port": port.listen.port,
        "Protocol": "tcp" if port.is_tcp else "http",
        "TLS": port.tls is not None,
        "Host": head.authority.decode("latin-1"),
        "Listener": host.listener if host else None,
        "VirtualHost": host.pattern if host else None,
        "Rule": {"Name": rule.route.name, "Asks": list(rule.matcher.conditions)} if rule else None,
        "Services": [
            {"Name": split.target, "Percent": round(100 * split.weight / total, 2)} for split in splits
        ],
        "RateLimits": [rate_limit_json(limit, origins) for limit in limits_for(admission, routed.head, "")],
        "Filters": list(describe_ingress(port, routed)),
        "Authorizers": [authorizer.upstream for authorizer in routed.authorizers],
        "Trouble": "",
    }
    at = next((at for at, split in enumerate(splits) if split.target == destination), None)
    if (
        port.tls
        and port.tls.certificates
        and not any(certificate.chain_pem for certificate in port.tls.certificates)
    ):
        name = port.tls.certificates[0].name
        trouble = (
            f"certificate {name} is missing; run `weft {'doctor' if '/' in name else 'gateway certificate'}`"
        )
    elif port.is_tcp and rule is None:
        trouble = f"it closes the connection, because no route matches; {NO_RULE}"
    elif routed.refusal and needs_remote_keys(values.lacking):
        trouble = f"the decision is not known: the provider's keys {KEYS_NOT_FETCHED}"
    elif refusal := routed.refusal:
        trouble = f"it answers {refusal.http_status}, {refusal.grpc_message.removeprefix('weft: ')}"
        if refusal.reason == "no_route":
            trouble += f"; {_OTHER_REQUEST if any(ingress_hosts(snapshot.role, destination)) else NO_RULE}"
    elif routed.answer:
        trouble = describe_direct_response(routed)
    elif rule is None or at is None:
        trouble = f"this rule does not lead to {destination}; {_OTHER_REQUEST}"
    else:
        unnamed = replace(rule.route, name="")  # so the service's routes keep their own names
        upstream = apply_ingress_rule(
            snapshot.upstreams[destination], unnamed, splits[at], router.reserved_headers(rule.config)
        )
        upstream = replace(upstream, protocol=Protocol.TCP) if port.is_tcp else upstream
        return IngressResult(document, (upstream, routed.onward[at], client.address))
    return IngressResult(document | {"Trouble": trouble})


def explain_egress(gateway: str, linked: LinkedService) -> Json:
    service = linked.target.service
    instances = linked.target.instances
    rows = [
        {"Address": str(instance.address), "Out": "" if instance.healthy else "not healthy"}
        for instance in instances
    ]
    rows += [
        {"Address": address, "Out": "not on the allow-list"} for address in sorted(map(str, linked.forbidden))
    ]
    trouble = ""
    if linked.is_forbidden:
        trouble = f"the allow-list admits no instance of {service}; add a rule to egress/global"
    elif not instances:
        trouble = f"{service} has no instance; register one with its address and port"
    elif not any(instance.healthy for instance in instances):
        trouble = f"no instance of {service} is healthy; fix its checks"
    return {"Gateway": gateway, "TLS": linked.tls is not None, "Instances": rows, "Trouble": trouble}


def explain_mesh_gateway(role: MeshGateway, destination: str) -> Json:
    """Explains a connection to a mesh gateway: from inside to a peer's service, or from outside to ours."""
    peer = split_qualified(destination)[1]
    routes = role.peers if peer else role.ours
    ours = [route for route in routes.values() if route.destination == (peer or destination)]
    hops = sorted({(hop.address.host, hop.address.port, hop.healthy) for route in ours for hop in route.hops})
    trouble = ""
    if peer:
        if not ours:
            trouble = f"there is no established peering {peer}; see `weft peering status`"
        elif not hops:
            trouble = f"{peer} has no mesh gateway; run `weft gateway mesh` there"
    elif role.outside is None:
        trouble = "it has no outside listener; end its maintenance, or start it with --wan-address"
    elif destination == SERVERS:
        trouble = "" if hops else "it leads to no server; set PeerThroughMeshGateways in the mesh entry"
    elif destination not in role.exported:
        trouble = f"{destination} is not exported to an established peer; add it to exported-services"
    elif not hops:
        trouble = f"{destination} has no instance in the mesh; register one, or end its maintenance"
    return {
        "Listener": "inside" if peer else "outside",
        "Hops": [{"Address": host, "Port": port, "Healthy": healthy} for host, port, healthy in hops],
        "Trouble": trouble,
    }
