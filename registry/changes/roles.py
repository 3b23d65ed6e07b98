"""The role of a proxy, by the kind of its registration."""

from ..catalog.tables.services import (
    API_GATEWAY,
    CONNECT_PROXY,
    INGRESS_GATEWAY,
    MESH_GATEWAY,
    TERMINATING_GATEWAY,
)
from ..config_entries.affects import Proxies

GATEWAY_ROLES = {
    INGRESS_GATEWAY: Proxies.INGRESS,
    API_GATEWAY: Proxies.INGRESS,
    TERMINATING_GATEWAY: Proxies.EGRESS_GATEWAY,
    MESH_GATEWAY: Proxies.MESH_GATEWAY,
}
ROLES = {CONNECT_PROXY: Proxies.SIDECAR, **GATEWAY_ROLES}
