"""Sans-IO. The resources that make a proxy a gateway, and the compiler of each."""

from collections.abc import Callable

from weft.proxy_rules.usable import ByKind

from ..config.snapshot import Role, Snapshot
from .egress_gateway import egress_gateway_of
from .ingress import ingress_of
from .mesh_gateway import mesh_gateway_of

COMPILERS: dict[str, Callable[[ByKind, Snapshot], Role]] = {
    "terminating-gateway": egress_gateway_of,
    "ingress": ingress_of,
    "mesh-gateway": mesh_gateway_of,
}
"""A compiler takes all resources by kind and name, and the snapshot without its role."""
