"""Finds the ports at which a caller can forge the identity headers that only a proxy should set."""

from collections.abc import Iterable

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.ports import with_port
from weft.proxy_rules.filters import has_l7_rules
from weft.proxy_rules.ports import intentions_for_port


def tcp_ports(proxy: pb.Proxy) -> list[str]:
    """Returns the names of the application's ports that speak TCP. That of the default port is empty."""
    protocols = {"": proxy.app_protocol} if proxy.app_port or proxy.app_socket_path else {}
    protocols |= {port.name: port.protocol for port in proxy.ports if not port.is_default}
    return [name for name, protocol in protocols.items() if protocol == pb.PROTOCOL_TCP]


def without_http_rules(service: str, ports: Iterable[str], intentions: pb.Intentions) -> list[str]:
    """Returns those of the ports at which no intention reads requests, as `db` or `db:admin`."""
    return [
        with_port(service, name) for name in ports if not has_l7_rules(intentions_for_port(intentions, name))
    ]
