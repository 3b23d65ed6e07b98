"""The listeners of `--mesh-discovery`, and the lookup of which instance (catalog row) was dialled."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import cast

from weft.protocol.ports import with_port
from weft.protocol.rows import NO_ROWS

from ..config.dialled_rows import dialled_row
from ..config.snapshot import Snapshot
from ..policy.pins import Pin
from ..telemetry.stats import Direction, Telemetry
from .listener_set import ROWS, ListenerSpec
from .outbound import OutboundManager
from .socket_options import original_destination


def find_pin(snapshot: Callable[[], Snapshot], upstream: str, transport: asyncio.BaseTransport) -> Pin | None:
    original = partial(original_destination, transport.get_extra_info("socket"))
    row = dialled_row(snapshot(), upstream, transport.get_extra_info("sockname"), original)
    return Pin(row.service, row.instance_key, row.likeness) if row else None


class RowListeners:
    """`managers` is the engine's table of outbound managers, which changes with the snapshot."""

    def __init__(self, managers: Mapping[str, OutboundManager], telemetry: Telemetry) -> None:
        self._managers = managers
        self._telemetry = telemetry
        self._rows = NO_ROWS

    def specs(self, snapshot: Snapshot) -> dict[str, ListenerSpec]:
        self._rows = snapshot.rows
        return {
            f"{ROWS}{number}": ListenerSpec(address, partial(_Dialled, partial(self._accept, number)))
            for number, address in enumerate(snapshot.row_listeners)
        }

    def _accept(self, number: int, host: str) -> asyncio.BaseProtocol | None:
        row = self._rows.by_host.get(host)
        upstream = with_port(row.service, row.ports[number]) if row and number < len(row.ports) else ""
        if upstream in self._managers:
            return self._managers[upstream].accept()
        counted = self._telemetry.connections(Direction.OUTBOUND, OutboundManager.peer_kind)
        counted.count_refusal("unknown_destination")
        return None


class _Dialled(asyncio.Protocol):
    """Hands a connection to the protocol that `accept` returns for the dialled host, or resets it."""

    def __init__(self, accept: Callable[[str], asyncio.BaseProtocol | None]) -> None:
        self._accept = accept

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        host, _ = transport.get_extra_info("sockname") or ("", 0)
        protocol = self._accept(host)
        if protocol is None:
            cast(asyncio.Transport, transport).abort()
            return
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
