"""Admits only the application's users at the TCP ports of its upstreams."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import cast

from weft.host.connection_owner import peer_uid

from ..telemetry.stats import Telemetry
from .cuts import report_cut
from .listener_set import ListenerSpec
from .socket_options import reset_at_close


def only_for(
    users: frozenset[int], specs: Mapping[str, ListenerSpec], telemetry: Telemetry
) -> Mapping[str, ListenerSpec]:
    """No `users` admits everyone. A Unix socket has its file's mode instead."""
    if not users:
        return specs
    return {
        name: spec._replace(accept=partial(_Checked, users, spec.accept, telemetry))
        if not spec.address.path
        else spec
        for name, spec in specs.items()
    }


class _Checked(asyncio.Protocol):
    """Resets a connection of another user than `users`, and hands any other to what `accept` returns.

    The kernel forgets the user of a closed socket. A client that sends and closes at once must lose nothing.
    """

    __slots__ = ("_accept", "_telemetry", "_users")

    def __init__(
        self, users: frozenset[int], accept: Callable[[], asyncio.BaseProtocol], telemetry: Telemetry
    ) -> None:
        self._users = users
        self._accept = accept
        self._telemetry = telemetry

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        own = transport.get_extra_info("sockname")
        uid = peer_uid(transport.get_extra_info("peername"), own)
        if uid is None or uid in self._users:
            protocol = self._accept()
            transport.set_protocol(protocol)
            protocol.connection_made(transport)
            return
        remedy = f"to admit that user, pass --upstream-user {uid}"
        report_cut(self._telemetry, "other_user", uid=uid, port=own and own[1], remedy=remedy)
        reset_at_close(transport)
        cast(asyncio.Transport, transport).abort()
