"""One ADS stream. It connects an xDS client to the protocol's state and to the proxy's `Feed`."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog

from weft.kernel.aio import run_until_first
from weft.kernel.clock import Clock
from weft.kernel.errors import Unavailable
from weft.protocol.data_planes import REFUSAL_REMEDY
from weft.protocol.ports import without_port

from ..xds import fallback
from ..xds.compile import Compiled, compile_xds
from ..xds.names import LISTENER, PUBLIC_LISTENER, ROUTE, SECRET, caller_leaf_secret
from . import wire
from .feed import Client, Config, Feed
from .protocol import Discovery
from .quota import Quota

log = structlog.get_logger(__name__)

CLOCK_POLL_S = 5.0  # how often a stream checks if an injected fault has expired; the wall clock may jump
RECHECK_S = 10.0  # the interval of token checks; on an agent, each check calls a server


async def reauthorize_loop(authorize: Callable[[], Awaitable[object]]) -> None:
    while True:
        await asyncio.sleep(RECHECK_S)
        await authorize()


class Stream:
    """Serves one xDS client. The stream calls `authorize` regularly, and ends if that raises."""

    def __init__(
        self,
        feed: Feed,
        first: wire.RequestMessage,
        authorize: Callable[[], Awaitable[object]],
        quota: Quota,
        clock: Clock,
        *,
        is_delta: bool,
    ) -> None:
        """Processes the first request. On success, the caller must call `run`, which frees the memory budget.
        Raises UnsupportedClient, TooManyNames, MemoryQuotaExceeded."""
        self._feed = feed
        self._client = Client(wire.identify_client(first.node))
        self._authorize = authorize
        self._quota = quota
        self._clock = clock
        self._is_delta = is_delta
        self._discovery = Discovery(is_delta=is_delta, urgent=(PUBLIC_LISTENER,))
        self._config: Config | None = None  # as last compiled
        self._listeners: frozenset[str] = frozenset()
        self._compiled: Compiled | None = None
        self._step = 0  # an index into `fallback.STEPS`
        self._fallback_reason = ""
        self._held_bytes = 0
        self._receive(first)

    async def run(
        self, read: Callable[[], Awaitable[bytes | None]], write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        """Runs until `read` returns None, which means that the client has hung up."""
        try:
            async with self._feed.attach_client(self._client):
                duties = self._read(read), self._write(write), reauthorize_loop(self._reauthorize)
                await run_until_first(*duties)
        finally:
            self._quota.charge_memory(-self._held_bytes)

    async def _read(self, read: Callable[[], Awaitable[bytes | None]]) -> None:
        while (data := await read()) is not None:
            async with self._quota.throttle():
                self._receive(wire.decode(data, is_delta=self._is_delta))
            del data  # an idle stream must not keep its last message in memory
            self._client.wake.set()

    def _receive(self, message: wire.RequestMessage) -> None:
        self._discovery.receive(wire.to_request(message))
        held_bytes = self._discovery.held_bytes
        self._quota.charge_memory(held_bytes - self._held_bytes)
        self._held_bytes = held_bytes

    async def _reauthorize(self) -> None:
        await self._authorize()
        if self._config is None and self._feed.problem:
            raise Unavailable(f"no configuration yet ({self._feed.problem}): see `weft doctor`")

    async def _write(self, write: Callable[[bytes], Awaitable[None]]) -> None:
        while not self._feed.failure:
            self._client.wake.clear()
            if config := self._feed.config:
                for message in await self._encode_responses(config):
                    await write(message)
                self._update_client_status()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._expires_in_s() if config else None):
                    await self._client.wake.wait()
        raise self._feed.failure

    async def _encode_responses(self, config: Config) -> list[bytes]:
        if self._config and config.secrets != self._config.secrets:
            await self._authorize()  # a revoked token must not receive a new private key
        async with self._quota.throttle():
            self._refresh(config)
            return [
                wire.encode(response, is_delta=self._is_delta) for response in self._discovery.responses()
            ]

    def _expires_in_s(self) -> float | None:
        if self._compiled is None or self._compiled.expires_unix_ms is None:
            return None
        return min(max(0.0, self._compiled.expires_unix_ms / 1000 - self._clock.wall()), CLOCK_POLL_S)

    def _refresh(self, config: Config) -> None:
        listeners = self._discovery.subscribed_names(LISTENER)
        if config is not self._config or listeners != self._listeners or self._expires_in_s() == 0:
            self._config = config
            self._listeners = listeners
            self._step = 0
            self._discovery.set_snapshot({SECRET: config.secrets, **self._compile(config)})
        while self._step + 1 < len(fallback.STEPS):
            if (reason := self._inbound_nack()) is None:
                return
            self._step += 1
            self._fallback_reason = f"route {PUBLIC_LISTENER}: {reason}; {fallback.STEPS[self._step]}"
            self._discovery.set_snapshot({SECRET: config.secrets, **self._compile(config)})

    def _inbound_nack(self) -> str | None:
        routes = self._compiled.resources[ROUTE] if self._compiled else ()
        inbound = (name for name in routes if without_port(name) == PUBLIC_LISTENER)
        reasons = (self._discovery.nack_message(ROUTE, name) for name in inbound)
        return next((reason for reason in reasons if reason is not None), None)

    def _compile(self, config: Config) -> dict[str, dict[str, bytes]]:
        plane = self._client.software.plane
        if plane is None:
            return {}
        now_ms = int(self._clock.wall() * 1000)
        view = fallback.simplify_config(config.view.values(), self._step)
        compiled = compile_xds(
            view,
            plane,
            now_unix_ms=now_ms,
            listeners=self._listeners,
            previous=self._compiled,
            leaf_secret=caller_leaf_secret(config.generation),
        )
        gaps = tuple(map(str, compiled.gaps))
        for gap in sorted(set(gaps).difference(self._client.gaps)):
            if self._quota.may_log():
                key = self._feed.instance_key
                log.warning("data plane does not support a setting", instance=key, gap=gap)
        self._client.gaps = gaps
        self._compiled = compiled
        return compiled.resources

    def _update_client_status(self) -> None:
        client = self._client
        refusals = tuple(self._discovery.nack_messages())
        refusals += (self._fallback_reason,) if self._step else ()
        for line in sorted(set(refusals).difference(client.refusals)):
            if self._quota.may_log():
                key = self._feed.instance_key
                log.error("xDS client rejected a resource", instance=key, error=line, remedy=REFUSAL_REMEDY)
        client.refusals = refusals
        client.is_waiting = self._discovery.is_awaiting_ack or self._config is not self._feed.config
        self._feed.on_client_update()
