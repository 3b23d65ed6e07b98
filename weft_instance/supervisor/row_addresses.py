"""Gives out a loopback address for each instance (catalog row) found by `--mesh-discovery`.

It does so once the address is saved and the sidecar serves it. One task works for all look-ups that wait. So
a burst of them costs a few registrations, not one each.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Protocol

import structlog

from weft.kernel.aio import Tasks
from weft.kernel.errors import Unavailable, WeftError
from weft.protocol.rows import NO_ROWS, UNLIKE_ANY, Readiness, Row, Rows

from ..discovery.answers import Found
from ..discovery.state import State, host_for, with_rows
from ..discovery.supervised import Replaced

OPEN_S = 30.0  # the longest wait for the sidecar to serve a new address
INSTANCE_S = 2.0  # the longest wait for it to learn of an instance that the catalog has
TAKEN_S = 3.0  # for so long it tries to bind a listener's port, before that is replaced
POLL_S = 0.02  # at first; it doubles
POLL_MAX_S = 0.25

log = structlog.get_logger(__name__)


class Keeper(Protocol):
    """Owns the state. The coroutines raise WeftError or Replaced."""

    @property
    def state(self) -> State: ...

    @property
    def is_owner(self) -> bool: ...

    def has_upstream(self, service: str) -> bool: ...

    def pick_port(self, purpose: str, state: State) -> int: ...

    async def add_upstreams(self, services: Collection[str]) -> None: ...

    async def keep(self, changed: Callable[[State], State]) -> None: ...


@dataclass(eq=False)
class _Wish:
    """A look-up that waits. All of its rows are of one service."""

    found: Sequence[Found]
    hosts: list[str] = field(default_factory=list)  # empty until the state has the rows
    error: Exception | None = None
    is_open: asyncio.Event = field(default_factory=asyncio.Event)  # or it has an error
    is_known: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def service(self) -> str:
        return self.found[0].row.service

    def fail(self, error: Exception) -> None:
        self.error = error
        self.is_open.set()


class RowAddresses:
    """`ask` sends `rows` to the sidecar."""

    def __init__(
        self, keeper: Keeper, ask: Callable[[Collection[str]], Awaitable[Readiness | None]], tasks: Tasks
    ) -> None:
        self._keeper = keeper
        self._ask = ask
        self._tasks = tasks
        self._rows = NO_ROWS
        self._wishes: dict[_Wish, None] = {}
        self._is_working = False
        self._given: dict[str, int] = {}  # the health index at which each host was last named; oldest first
        self._bound: Collection[int] = ()
        self._taken_since: dict[int, float] = {}  # by port

    def rows(self) -> Rows:
        """The state's rows, with a version that rises at each change."""
        state = self._keeper.state
        if state.rows is not self._rows.by_host or state.listener_ports != self._rows.listener_ports:
            self._rows = Rows(self._rows.version + 1, state.listener_ports, state.rows)
        return self._rows

    @property
    def awaited_services(self) -> set[str]:
        return {wish.service for wish in self._wishes}

    async def addresses(self, found: Sequence[Found]) -> tuple[list[str], Sequence[int]]:
        """Returns the host of each row, and the listeners' ports. Raises Unavailable, Replaced."""
        rows = self._keeper.state.rows
        hosts = [host_for(rows, entry.id, entry.row) for entry in found]
        found = list(map(_with_proven_likeness, found, map(rows.get, hosts), strict=False))
        wish = _Wish(found)
        pairs = list(zip(hosts, found, strict=True))
        are_given = all(host in self._given and rows.get(host) == entry.row for host, entry in pairs)
        if are_given and self._listens(wish):
            wish.hosts = hosts
            wish.is_open.set()
        if not wish.hosts or any(entry.health_index > self._given[host] for host, entry in pairs):
            await self._wait_for(wish)
        for host, entry in zip(wish.hosts, found, strict=True):
            newest = max(entry.health_index, self._given.pop(host, 0))
            self._given[host] = newest if entry.health_index else 0
        return wish.hosts, self._keeper.state.listener_ports

    async def _wait_for(self, wish: _Wish) -> None:
        self._wishes[wish] = None
        if not self._is_working:
            self._is_working = True
            self._tasks.spawn(self._work(), "addresses of rows")
        try:
            await asyncio.wait_for(wish.is_open.wait(), OPEN_S)
            if wish.error is not None:
                raise wish.error
            with contextlib.suppress(TimeoutError):  # the catalog may be ahead of the sidecar
                await asyncio.wait_for(wish.is_known.wait(), INSTANCE_S)
        except TimeoutError:
            raise Unavailable(f"the sidecar does not serve {wish.service} yet; see: weft proxies") from None
        finally:
            del self._wishes[wish]

    async def _work(self) -> None:
        pause_s = POLL_S
        try:
            while self._wishes:
                if new := [wish for wish in self._wishes if not (wish.hosts or wish.error)]:
                    await self._add_upstreams(new)
                    await self._add_rows([wish for wish in new if wish.error is None])
                    pause_s = POLL_S
                await self._poll([wish for wish in self._wishes if wish.hosts and wish.error is None])
                if not self._keeper.is_owner:
                    _fail_all([wish for wish in self._wishes if not wish.is_open.is_set()], Replaced())
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, POLL_MAX_S)
        finally:
            self._is_working = False

    async def _add_upstreams(self, wishes: list[_Wish]) -> None:
        lacking = [wish for wish in wishes if not self._keeper.has_upstream(wish.service)]
        services = list(dict.fromkeys(wish.service for wish in lacking))
        try:
            if services:
                await self._keeper.add_upstreams(services)
        except (WeftError, Replaced) as error:
            if len(services) == 1 or isinstance(error, Unavailable | Replaced):
                _fail_all(lacking, error)
                return
            first = set(services[: len(services) // 2])  # one refused service must not spoil the others
            await self._add_upstreams([wish for wish in lacking if wish.service in first])
            await self._add_upstreams([wish for wish in lacking if wish.service not in first])

    async def _add_rows(self, wishes: list[_Wish]) -> None:
        found = [entry for wish in wishes for entry in wish.found]

        def changed(state: State) -> State:
            before = state.rows
            state = with_rows(state, [(entry.id, entry.row) for entry in found], self._given)
            kept = before.keys() & state.rows.keys()
            self._given = {host: index for host, index in self._given.items() if host in kept}
            for number in range(len(state.listener_ports), max(map(_listeners_for, wishes))):
                state = self._with_listener(state, number)
            return state

        try:
            if wishes:
                await self._keeper.keep(changed)
        except (WeftError, Replaced) as error:
            _fail_all(wishes, error)
            return
        for wish in wishes:
            wish.hosts = [host_for(self._keeper.state.rows, entry.id, entry.row) for entry in wish.found]

    async def _poll(self, wishes: list[_Wish]) -> None:
        readiness = await self._ask({host for wish in wishes for host in wish.hosts})
        if readiness is None:
            for wish in wishes:
                if wish.is_open.is_set():
                    wish.is_known.set()  # the next sidecar begins with the present catalog
            return
        self._bound = {*self._bound, *readiness.bound} - {*readiness.taken}
        unrouted = set(readiness.unrouted)
        unknown = unrouted.union(readiness.unknown)
        for wish in wishes:
            if unrouted.isdisjoint(wish.hosts) and self._listens(wish):
                wish.is_open.set()
            if unknown.isdisjoint(
                host for host, entry in zip(wish.hosts, wish.found, strict=True) if entry.health_index
            ):
                wish.is_known.set()
        await self._replace_taken_ports(readiness.taken)

    async def _replace_taken_ports(self, taken: Collection[int]) -> None:
        now = time.monotonic()
        self._taken_since = {port: self._taken_since.get(port, now) for port in taken}
        lost = {port for port, since in self._taken_since.items() if now - since >= TAKEN_S}

        def changed(state: State) -> State:
            for number, port in enumerate(state.listener_ports):
                if port in lost:
                    log.warning("another process has a port of mesh discovery; picking a new one", port=port)
                    state = self._with_listener(state, number)
            return state

        try:
            if lost:
                await self._keeper.keep(changed)
        except (WeftError, Replaced) as error:
            _fail_all([wish for wish in self._wishes if not wish.is_open.is_set()], error)

    def _with_listener(self, state: State, number: int) -> State:
        return state.with_listener(number, self._keeper.pick_port(f"rows {number}", state))

    def _listens(self, wish: _Wish) -> bool:
        count = _listeners_for(wish)
        ports = self._keeper.state.listener_ports[:count]
        return len(ports) == count and all(port in self._bound for port in ports)


def _with_proven_likeness(found: Found, known: Row | None) -> Found:
    """A critical row keeps its last likeness, because a starting program has not registered its tags."""
    if found.health_index:
        return found
    return found._replace(row=found.row._replace(likeness=known.likeness if known else UNLIKE_ANY))


def _listeners_for(wish: _Wish) -> int:
    """One more than a row has ports, for those that it names but has not declared."""
    return max(len(entry.row.ports) for entry in wish.found) + 1


def _fail_all(wishes: list[_Wish], error: Exception) -> None:
    if isinstance(error, WeftError):
        log.warning("failed to open an address for mesh discovery", error=str(error))
        error = Unavailable(str(error))
    for wish in wishes:
        wish.fail(error)
