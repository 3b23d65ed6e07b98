"""Admits only the application's users at the TCP ports of its upstreams.

Where a rule in the kernel does that, a connection costs nothing here. docs/design/ports.md has the reasons.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import cast

from weft.host.connection_owner import is_guarded, peer_uid

from ..telemetry.stats import Telemetry
from .cuts import report_cut
from .listener_set import ListenerSpec
from .socket_options import reset_at_close

_OF_UNKNOWN = (
    "the kernel does not name the caller's user, as when it has closed already; "
    "give Weft nftables and NET_ADMIN, use a Unix socket, or pass --upstream-user '*'"
)


def only_for(
    users: frozenset[int], specs: Mapping[str, ListenerSpec], telemetry: Telemetry
) -> Mapping[str, ListenerSpec]:
    """No `users` admits everyone. A Unix socket has its file's mode instead."""
    if not users:
        return specs
    return {
        name: spec._replace(accept=_Entrance(users, spec.accept, telemetry).accept)
        if not spec.address.path
        else spec
        for name, spec in specs.items()
    }


def report_other_user(telemetry: Telemetry, uid: int | None, port: int | None) -> None:
    remedy = _OF_UNKNOWN if uid is None else f"to admit that user, pass --upstream-user {uid}"
    report_cut(telemetry, "other_user", uid=uid, port=port, remedy=remedy)


class _Entrance:
    """Checks a listener's connections, up to the first that has come under the rule. They wait in order."""

    def __init__(
        self, users: frozenset[int], accept: Callable[[], asyncio.BaseProtocol], telemetry: Telemetry
    ) -> None:
        self._users = users
        self._accept = accept
        self._telemetry = telemetry
        self._is_guarded = False

    def accept(self) -> asyncio.BaseProtocol:
        return self._accept() if self._is_guarded else _Unchecked(self._check)

    def _check(self, transport: asyncio.BaseTransport) -> None:
        self._is_guarded = is_guarded(transport.get_extra_info("socket"))
        own = transport.get_extra_info("sockname")
        if self._is_guarded or (uid := peer_uid(transport.get_extra_info("peername"), own)) in self._users:
            protocol = self._accept()
            transport.set_protocol(protocol)
            protocol.connection_made(transport)
            return
        report_other_user(self._telemetry, uid, own and own[1])
        reset_at_close(transport)
        cast(asyncio.Transport, transport).abort()


class _Unchecked(asyncio.Protocol):
    __slots__ = ("_check",)

    def __init__(self, check: Callable[[asyncio.BaseTransport], None]) -> None:
        self._check = check

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._check(transport)
