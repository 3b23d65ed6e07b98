"""Rules for the forward proxy and for the three kinds of gateways. Each raises Unusable."""

from collections.abc import Container
from ipaddress import ip_network

from weft.pb.mesh.v1 import mesh_pb2 as pb

from . import values
from .inbound import HEADERS_KB_MAX, check_requirement
from .routes import check_route
from .targets import check_address
from .values import PORT_MAX, Unusable, at_most, require

ROLES = ("terminating-gateway", "ingress", "mesh-gateway")
"""Each of these resources makes a proxy a gateway."""


def check_listener(host: str, port: int, taken: Container[str]) -> None:
    """`taken` holds the "host:port" of other listeners. A shared address would misdirect calls."""
    values.listen_host(host)
    values.port(port)
    require(f"{host}:{port}" not in taken, f"listens on {host}:{port}, as another listener does")


def check_egress_rule(said: pb.Egress.Rule) -> None:
    is_sound = said.host and all(0 < port <= PORT_MAX for port in said.ports)
    require(is_sound, f"rule {said.name[:80]!r} names no host, or a port out of range")


def check_ingress_port(said: pb.Ingress.Port) -> None:
    """Does not check the port's rules."""
    values.port(said.port)
    at_most(said, max_request_headers_kb=HEADERS_KB_MAX)
    if said.HasField("tls"):
        require(said.tls.allows_1_2 or said.tls.allows_1_3, "allows no version of TLS")


def check_ingress_rule(said: pb.Ingress.Rule, upstreams: Container[str]) -> None:
    check_route(said.route)
    for requirement in said.jwt:
        check_requirement(requirement)
    for it in said.route.splits:
        require(it.target in upstreams, f"leads to 'upstream/{it.target[:200]}', which is missing")


def check_trusted_proxy(block: str) -> None:
    try:
        ip_network(block)
    except ValueError:
        raise Unusable("has a trusted proxy that is no CIDR block") from None


def check_mesh_peer(said: pb.MeshGateway.Peer, own_suffix: str) -> None:
    """A mesh gateway cannot count hops, so a connection to our own cluster could loop for ever."""
    require(said.sni_suffix != own_suffix, "names our own cluster as a peer")


def check_sni_route(said: pb.SniRoutes.Route, own_suffix: str) -> None:
    _check_own(said.sni, own_suffix)
    check_address(said)


def check_sni_target(said: pb.SniChoice, own_suffix: str) -> None:
    _check_own(said.sni, own_suffix)
    check_hops(said)


def check_hops(said: pb.SniChoice) -> None:
    for hop in said.hops:
        check_address(hop)


def _check_own(sni: str, own_suffix: str) -> None:
    require(sni.partition(".")[2] == own_suffix, f"{sni[:80]!r} is not a name of our own cluster")
