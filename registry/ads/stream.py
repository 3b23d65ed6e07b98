"""One ADS stream: it joins a client, the protocol's state and a proxy's feed."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress

import structlog

from weft.kernel.aio import first_of
from weft.kernel.clock import Clock
from weft.kernel.errors import Unavailable

from ..xds.compile import Compiled, compile_xds
from ..xds.names import CLUSTER, LISTENER, PUBLIC_LISTENER, SECRET
from ..xds.planes import Plane
from . import wire
from .contract import REFUSAL_REMEDY
from .feed import Client, Config, Feed
from .protocol import Discovery
from .secrets import stamped

log = structlog.get_logger(__name__)

RECHECK_S = 10.0  # between two checks of the token; on an agent, each asks a server


class Stream:
    """`authorize` raises once the client's token no longer suffices."""

    def __init__(
        self,
        feed: Feed,
        first: wire.RequestMessage,
        authorize: Callable[[], Awaitable[object]],
        clock: Clock,
        *,
        is_delta: bool,
    ) -> None:
        """Raises UnsupportedClient, TooManyNames."""
        self._feed = feed
        self._client = Client(wire.software_of(first.node))
        self._authorize = authorize
        self._clock = clock
        self._is_delta = is_delta
        self._discovery = Discovery(is_delta=is_delta, urgent=(PUBLIC_LISTENER,))
        self._discovery.receive(wire.request_of(first))
        self._config: Config | None = None  # as last compiled
        self._listeners: frozenset[str] = frozenset()
        self._compiled: Compiled | None = None

    async def run(self, requests: AsyncIterator[bytes], write: Callable[[bytes], Awaitable[None]]) -> None:
        """Returns when the client hangs up."""
        async with self._feed.serving(self._client):
            await first_of(self._read(requests), self._write(write), self._recheck())

    async def _read(self, requests: AsyncIterator[bytes]) -> None:
        async for data in requests:
            self._discovery.receive(wire.request_of(wire.decode(data, is_delta=self._is_delta)))
            self._client.wake.set()

    async def _recheck(self) -> None:
        while True:
            await asyncio.sleep(RECHECK_S)
            await self._authorize()
            if self._config is None and self._feed.problem:
                raise Unavailable(f"no configuration yet ({self._feed.problem}): see `weft doctor`")

    async def _write(self, write: Callable[[bytes], Awaitable[None]]) -> None:
        while not self._feed.failure:
            self._client.wake.clear()
            if config := self._feed.config:
                await self._refresh(config)
                for response in list(self._discovery.responses()):
                    await write(wire.encode(response, is_delta=self._is_delta))
                self._note_progress()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._expires_in_s() if config else None):
                    await self._client.wake.wait()
        raise self._feed.failure

    def _expires_in_s(self) -> float | None:
        if self._compiled is None or self._compiled.expires_unix_ms is None:
            return None
        return max(0.0, self._compiled.expires_unix_ms / 1000 - self._clock.wall())

    async def _refresh(self, config: Config) -> None:
        listeners = self._discovery.names(LISTENER)
        if config is self._config and listeners == self._listeners and self._expires_in_s() != 0:
            return
        if self._config and config.secrets != self._config.secrets:
            await self._authorize()  # a withdrawn token gets no further key
        self._config, self._listeners = config, listeners
        self._discovery.use({SECRET: config.secrets, **self._compile(config)})

    def _compile(self, config: Config) -> dict[str, dict[str, bytes]]:
        plane = self._client.software.plane
        if plane is None:
            return {}
        now_ms = int(self._clock.wall() * 1000)
        compiled = compile_xds(
            config.view.values(),
            plane,
            now_unix_ms=now_ms,
            listeners=self._listeners,
            previous=self._compiled,
        )
        gaps = tuple(map(str, compiled.gaps))
        for gap in sorted(set(gaps).difference(self._client.gaps)):
            log.warning("the data plane lacks a feature", instance=self._feed.instance_key, gap=gap)
        self._client.gaps, self._compiled = gaps, compiled
        if plane is not Plane.ENVOY:
            return compiled.resources
        return compiled.resources | {CLUSTER: stamped(compiled.resources[CLUSTER], config.generation)}

    def _note_progress(self) -> None:
        client, refusals = self._client, tuple(self._discovery.refusals())
        for line in sorted(set(refusals).difference(client.refusals)):
            log.error(
                "resource refused", instance=self._feed.instance_key, reason=line, remedy=REFUSAL_REMEDY
            )
        client.refusals = refusals
        client.is_waiting = self._discovery.is_waiting or self._config is not self._feed.config
        self._feed.progressed()
