"""The fields of a registration that only an ACL token may change: who the instance is, and where. Sans-IO."""

from dataclasses import replace

from weft.kernel.addresses import is_loopback
from weft.protocol.supervised import SUPERVISED_KEY

from ..catalog.proxy_config import parse_object
from ..catalog.tables.services import Proxy, Service


def fixed_part(row: Service) -> tuple[object, ...]:
    """Raises InvalidCommand."""
    where = row.address, row.port, row.ports, row.socket_path, row.tagged_addresses
    return row.name, row.kind, row.connect_native, where, row.proxy and _of_proxy(row.proxy)


def _of_proxy(proxy: Proxy) -> tuple[object, ...]:
    """Omits what a supervisor changes while it runs: upstreams, its mark, and which loopback it dials."""
    host = "" if is_loopback(proxy.local_address) else proxy.local_address
    config = parse_object(proxy.config_json, "Proxy.Config") | {SUPERVISED_KEY: True}
    return replace(proxy, upstreams=(), local_address=host, config_json=b""), config
