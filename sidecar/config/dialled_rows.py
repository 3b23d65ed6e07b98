"""Finds the instance (a row of the catalog) whose address an application has dialled. Sans-IO.

The connection has come through a listener of `--mesh-discovery`, or through the transparent proxy.
"""

from collections.abc import Callable
from ipaddress import IPv4Address

from weft.protocol.ports import without_port
from weft.protocol.rows import UNLIKE_ANY, Row
from weft.protocol.transparent import VIRTUAL_RANGE

from .snapshot import Snapshot

Destination = tuple[str, int]


def dialled_row(
    snapshot: Snapshot, upstream: str, listener: object, original: Callable[[], Destination | None]
) -> Row | None:
    """`listener` is the connection's local address. `original` returns what it was before a redirect."""
    if not isinstance(listener, tuple):
        return None
    if listener[1] in snapshot.rows.listener_ports:
        return snapshot.rows.by_host.get(listener[0])
    if snapshot.transparent and listener[:2] == (snapshot.transparent.host, snapshot.transparent.port):
        destination = original()
        return _caught_row(snapshot, upstream, destination) if destination else None
    return None


def _caught_row(snapshot: Snapshot, upstream: str, destination: Destination) -> Row | None:
    host, port = destination
    address = f"{host}:{port}"
    known = snapshot.upstreams.get(upstream)
    if IPv4Address(host) in VIRTUAL_RANGE or (known and address in known.original_destinations):
        return None
    service = without_port(upstream)
    row = snapshot.addresses.rows.get(address)
    if row is None or row.upstream != upstream:
        # The address has gone before the connection's first byte. Not just any instance may take the call.
        return Row(service, "", (), UNLIKE_ANY)
    return Row(service, row.instance_key, (), row.likeness)
