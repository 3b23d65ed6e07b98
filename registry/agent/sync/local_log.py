"""An agent's own state, behind the same `Log` interface that a server offers to the API and the checks.

It uses the servers' commands and `apply`, but no replication. A write is in force at once: `anti_entropy`
sends it to the servers, and the store saves it in the background. So a full or hung disk cannot block the
update of a health check.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace

from weft.pb.catalog.v1.command_pb2 import Command

from ...catalog.apply import Applied, apply, check_proposal, raise_if_refused
from ...catalog.batches import split_into_batches
from ...catalog.command import Stamp
from ...catalog.cross_table.registrations import register
from ...catalog.expiry import expire, is_expiry_due
from ...catalog.rows import NO_INDEXES
from ...catalog.state import State, WatchKey
from ...catalog.tables.checks import CHECKS_BY_SERVICE
from ...catalog.tables.nodes import NODES, Node, watch_node
from ...catalog.tables.services import SERVICES, SERVICES_BY_NAME, watch_service
from ...errors import RetryLater
from ...replica.port import Result, Status
from ...replica.watchers import Watchers
from .store import Registration, Store

TOMBSTONE_GC_S = 3600.0  # tombstones are dropped this often


class LocalLog:
    """The Log of one node. Create it with `open`. `stamp` gives each command its time and randomness."""

    def __init__(self, store: Store, node: Node, stamp: Callable[[], Stamp]) -> None:
        self._store = store
        self._node = node
        self._stamp = stamp
        self._state = State()
        self._new_tags: Mapping[str, int] = {}
        self.changed_index = self._state.floor  # of the last command that must reach the servers
        self._watchers = Watchers()
        self._closing = False
        self.on_rewrite: Callable[[], None] = lambda: None  # called when a registration changes or goes

    @classmethod
    def open(cls, store: Store, node: Node, stamp: Callable[[], Stamp]) -> LocalLog:
        """Loads the stored services and checks. They get the node's current name, which may have changed
        since the last start. Raises DataDirProblem, ConfigError, CommandRefused."""
        log = cls(store, node, stamp)
        stored = store.load()
        services = [
            replace(registration.service, node=node.name, datacenter=node.datacenter, indexes=NO_INDEXES)
            for registration in stored
            if registration.service
        ]
        checks = [
            replace(row, node=node.name, indexes=NO_INDEXES)
            for registration in stored
            for row in registration.checks
        ]
        for some, theirs in split_into_batches(services, checks):
            log._state = _apply_or_raise(log._state, register(stamp(), node, some, theirs)).state
        log._publish(
            log._state,
            {registration.key: log._state.index for registration in stored if registration.has_new_tags},
        )
        return log

    @property
    def new_tags(self) -> Mapping[str, int]:
        """The services whose local tags must overwrite the catalog's: those with EnableTagOverride and an
        unsynced registration. Maps the service id to that registration's index. Replaced, never mutated."""
        return self._new_tags

    async def mark_tags_synced(self, accepted: Mapping[str, int]) -> None:
        left = {key: index for key, index in self._new_tags.items() if accepted.get(key) != index}
        self._commit(self._state, (), left)

    async def adopt_tags(self, theirs: Mapping[str, Sequence[str]]) -> None:
        """Copies the catalog's tags (`theirs`, by service id) to each service with EnableTagOverride, unless
        its local tags await syncing. Raises CommandRefused."""
        for row in tuple(self._state[SERVICES].prefix((self._node.name,))):
            tags = tuple(theirs.get(row.id, row.tags))
            if row.enable_tag_override and tags != row.tags and row.id not in self._new_tags:
                node = self._state[NODES].get((row.node,)) or self._node
                command = register(self._stamp(), node, [replace(row, tags=tags)])
                applied = _apply_or_raise(self._state, command)
                self._commit(applied.state, applied.touched, self._new_tags)

    async def propose(self, command: Command) -> Result:
        """Applies `command`. Raises CommandRefused, NotReady."""
        await asyncio.sleep(0)  # a long series of commands must not hold up the event loop
        self._check_open()
        applied = _apply_or_raise(self._state, command)
        self._commit(applied.state, applied.touched, self._next_new_tags(command, applied.state))
        return Result(applied.answer.index, applied.answer.value)

    def _next_new_tags(self, command: Command, state: State) -> Mapping[str, int]:
        """Returns `new_tags` after the command. Even an unchanged registration counts as new, because the
        catalog's tags may have changed since."""
        registered = {row.id: state.index for row in command.register.services if row.enable_tag_override}
        merged = {**self._new_tags, **registered}
        return {key: index for key, index in merged.items() if (self._node.name, key) in state[SERVICES]}

    def _commit(self, now: State, touched: Collection[WatchKey], new_tags: Mapping[str, int]) -> None:
        """Makes `now` the current state, and saves the registrations that have changed."""
        before = self._state
        names = [key[1] for key in touched if key == watch_service(key[-1])]
        keys = {
            row.id
            for state in (before, now)
            for name in names
            for row in state[SERVICES_BY_NAME].prefix((name,))
        }
        changed = {
            service_id
            for service_id in ("", *keys)
            if self._registration(before, service_id) != self._registration(now, service_id)
        }
        for key in sorted(changed | (new_tags.keys() ^ self._new_tags.keys())):
            self._store.save(key, self._registration(now, key, has_new_tags=key in new_tags))
        self._publish(now, new_tags)
        if any(self._registration(before, key) for key in changed):
            self.on_rewrite()
        is_news = any(index > before.index for index in new_tags.values())
        self._watchers.notify((*touched, watch_node(self._node.name)) if is_news else touched)

    def _publish(self, state: State, new_tags: Mapping[str, int]) -> None:
        self._state = state
        self._new_tags = new_tags
        self.changed_index = max((state.index_of(watch_node(self._node.name)), *new_tags.values()))

    def _registration(self, state: State, key: str, *, has_new_tags: bool = False) -> Registration | None:
        service = state[SERVICES].get((self._node.name, key))
        checks = tuple(state[CHECKS_BY_SERVICE].prefix((self._node.name, key)))
        return Registration(service, checks, has_new_tags) if service or checks else None

    async def reap_tombstones(self) -> None:
        """Periodically drops old tombstones, which only blocking queries need."""
        while True:
            await asyncio.sleep(TOMBSTONE_GC_S)
            stamp = self._stamp()
            if is_expiry_due(self._state, stamp.time_ms):
                await self.propose(expire(stamp))

    async def read_index(self, *, consistent: bool = False) -> int:
        return self._state.index

    def view(self) -> State:
        return self._state

    def status(self) -> Status:
        return Status("", (), False, self._state.index, self._state.index, durable=True)

    def is_leader(self) -> bool:
        return False

    def leader_contact(self) -> tuple[bool, float]:
        return False, 0.0

    async def wait(self, keys: Collection[WatchKey], after_index: int, timeout_s: float) -> None:
        """Waits for one of `keys` to change, or for the timeout. Raises NotReady if the log closes."""
        if any(self._state.index_of(key) > after_index for key in keys):
            return
        await self._watchers.wait(keys, timeout_s)

    async def wait_failed(self) -> BaseException:
        """Never returns, because this log cannot fail."""
        never: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        return await never

    def _check_open(self) -> None:
        if self._closing:
            raise RetryLater("this agent is shutting down")

    async def close(self) -> None:
        self._closing = True
        self._watchers.close(RetryLater("this agent is shutting down"))
        await self._store.flush()


def _apply_or_raise(state: State, command: Command) -> Applied:
    check_proposal(command)
    applied = apply(state, command, state.index + 1)
    raise_if_refused(applied.answer)
    return applied
