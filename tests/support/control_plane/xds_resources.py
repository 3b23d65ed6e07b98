"""Compiles a catalog to xDS resources, and reads them."""

from google.protobuf.wrappers_pb2 import BytesValue

from registry.xds.compile import compile_xds
from registry.xds.names import CLUSTER, ENDPOINTS, SERVER_LISTENER_TEMPLATE
from tests.registry.mesh.cluster_catalogs import joined
from tests.support.control_plane.proxy_world import compiled
from weft.pb.vendor.envoy.v3.cluster_pb2 import Cluster
from weft.pb.vendor.envoy.v3.endpoint_pb2 import ClusterLoadAssignment
from weft.protocol.data_planes import Plane

ASKED = ("orders", "orders:80", SERVER_LISTENER_TEMPLATE % "[::]:21000")


def xds(site, plane=Plane.ENVOY, now_unix_ms=0, listeners=ASKED, previous=None):
    return compile_xds(
        compiled(site.world).values(), plane, now_unix_ms=now_unix_ms, listeners=listeners, previous=previous
    )


def wire_field(number, body):
    """A message field on the wire. Weft has no contract for the bootstrap."""
    return bytes([number << 3 | 2]) + BytesValue(value=body).SerializeToString()[1:]


def cluster_of(made, target):
    return Cluster.FromString(made.resources[CLUSTER][target])


def endpoints_of(made, target):
    """With their priorities, from EDS or from the cluster itself."""
    said = made.resources[ENDPOINTS].get(target)
    found = ClusterLoadAssignment.FromString(said) if said else cluster_of(made, target).load_assignment
    return [(it.priority, at.endpoint) for it in found.endpoints for at in it.lb_endpoints]


def dialled(endpoint):
    return [it.address.socket_address.address for it in endpoint.additional_addresses or [endpoint]]


def sites(*addresses):
    east, west = joined()
    for number, address in enumerate(addresses):
        west.gateway(address, name=f"gateway-{number}")
    east.sync(west)
    return east, west
