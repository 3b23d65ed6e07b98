"""Finds the ports at which a caller can forge the identity headers that only a proxy should set."""

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.ports import with_port
from weft.proxy_rules.filters import has_l7_rules
from weft.proxy_rules.ports import intentions_for_port


def unread_ports(proxy: pb.Proxy, intentions: pb.Intentions) -> list[str]:
    """Returns the ports to which the proxy passes a TCP stream uninspected, as `db` or `db:admin`."""
    protocols = {"": proxy.app_protocol} if proxy.app_port or proxy.app_socket_path else {}
    protocols |= {port.name: port.protocol for port in proxy.ports if not port.is_default}
    return [
        with_port(proxy.service, name)
        for name, protocol in protocols.items()
        if protocol == pb.PROTOCOL_TCP and not has_l7_rules(intentions_for_port(intentions, name))
    ]
