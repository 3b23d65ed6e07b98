"""The gRPC channels to the servers. The instances of a shared proxy use one together."""

from collections import Counter
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass, field

import grpc.aio

from .heartbeats import Watchdog

SESSIONS_MAX = 40  # on one channel: a server takes 128 streams there, and a session has up to three


@dataclass(eq=False, slots=True)
class RegistryChannel:
    """A gRPC channel to one server, which the streams of a process share."""

    root: bytes
    address: str
    channel: grpc.aio.Channel
    sessions: int = 0
    watchdogs: set[Watchdog] = field(default_factory=set)  # a heartbeat on any stream counts for all
    is_open: bool = True


class Links:
    """A channel carries no identity: each call has its own credential."""

    def __init__(self) -> None:
        self._open: list[RegistryChannel] = []
        self.chosen: dict[object, tuple[bytes, str]] = {}  # each session's root and server

    def usual_addresses(self, root: bytes) -> list[str]:
        """The servers that the sessions of this cluster have chosen, the most common one first."""
        counts = Counter(address for its_root, address in self.chosen.values() if its_root == root)
        return [address for address, _ in counts.most_common()]

    def take(self, root: bytes, address: str, dial: Callable[[], grpc.aio.Channel]) -> RegistryChannel:
        fitting = (link for link in self._open if (link.root, link.address) == (root, address))
        if (link := next((link for link in fitting if link.sessions < SESSIONS_MAX), None)) is None:
            link = RegistryChannel(
                root, address, Context().run(dial)
            )  # it outlives the tenant that asks first
            self._open.append(link)
        link.sessions += 1
        return link

    async def release(self, link: RegistryChannel) -> None:
        link.sessions -= 1
        if not link.sessions:
            await self.close(link)

    async def close(self, link: RegistryChannel, grace_s: float | None = None) -> None:
        """Ends the calls of all its sessions."""
        if link.is_open:
            link.is_open = False
            self._open.remove(link)
            await link.channel.close(grace=grace_s)


SHARED = Links()
"""Those of all tenants."""
