"""Permissive mutual TLS, where a sidecar also admits plaintext: who may enable it, and where it listens."""

from ipaddress import ip_address

from weft.kernel.addresses import is_ip
from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..catalog.rules import host_in
from ..catalog.state import State
from ..catalog.tables.config_entries import CONFIG_ENTRIES, get_config
from ..catalog.tables.nodes import Node
from ..catalog.tables.services import Service
from ..config_entries.entry import Entry
from ..config_entries.errors import InvalidEntry
from ..config_entries.mesh_wide import Mesh
from ..config_entries.service_defaults import ServiceDefaults
from .guards import defaults_of

NO_ADDRESS = "the instance needs a registered port, and an IP address other than its application's"


def is_permissive(state: State, service: str) -> bool:
    return defaults_of(state, service).is_permissive


def permissive_services(state: State) -> list[str]:
    rows = state[CONFIG_ENTRIES].prefix((ServiceDefaults.KIND,))
    return [row.name for row in rows if isinstance(row.entry, ServiceDefaults) and row.entry.is_permissive]


def describe_opening(service: str) -> str:
    return f"{service} is open: plaintext calls to its port need no identity, and bypass intentions"


def check_opening(before: State, after: State, entry: Entry | None) -> None:
    """Raises InvalidEntry if the entry makes a service permissive without the mesh entry's consent."""
    if not (isinstance(entry, ServiceDefaults) and entry.is_permissive) or is_permissive(before, entry.name):
        return
    mesh = get_config(after, Mesh.KIND, Mesh.ONLY_NAME)
    if not (isinstance(mesh, Mesh) and mesh.allows_permissive):
        why = "cannot be permissive unless the mesh entry has AllowEnablingPermissiveMutualTLS = true"
        raise InvalidEntry("MutualTLSMode", why)


def apply_plaintext_address(proxy: pb.Proxy, application: Service, node: Node | None) -> None:
    """Sets the address that the catalog gives out, if a sidecar can listen there. A host name is taken to be
    the node's, because a listener on all addresses would collide with the application's."""
    host = host_in(application.address)
    if not is_ip(host) and host != "localhost":
        host = node.address if node else ""
    if not application.port or not is_ip(host) or ip_address(host).is_unspecified:
        return
    if proxy.app_socket_path or (host, application.port) != (proxy.app_address, proxy.app_port):
        proxy.plaintext_address = host
        proxy.plaintext_port = application.port
