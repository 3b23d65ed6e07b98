"""Keeps a service's nftables redirect rules active for exactly as long as its sidecar listens."""

import asyncio
import contextlib
import time
from collections.abc import Callable

import structlog

from weft.kernel.errors import EnvironmentProblem, PortTaken

from . import machine, nft, rules
from .feed import Addresses, AddressFeed
from .rules import Redirect

POLL_S = 0.2
SILENCE_S = 3.0  # a sidecar that listens, and names no addresses for this long, catches none
PAUSE_MIN_S = 0.01  # so that a flood of connections to the feed takes little CPU

log = structlog.get_logger(__name__)


class RedirectController:
    """Keeps the redirect rules active while a process of `sidecar_uid()` listens on the sidecar's port. It
    watches the port, because the pid changes at each restart. All methods raise EnvironmentProblem."""

    _session: nft.NftSession
    is_catching: bool
    _cgroup_id: int
    _loaded: Addresses

    def __init__(self, redirect: Redirect, sidecar_uid: Callable[[], int | None]) -> None:
        self._redirect = redirect
        self._sidecar_uid = sidecar_uid
        if any(loaded.is_held and loaded.service == redirect.service for loaded in nft.list_loaded()):
            raise EnvironmentProblem(f"{redirect.service} is redirected already; see: weft redirect list")
        check_conflicts(redirect)
        self._wanted: Addresses = {}
        self._heard_at = time.monotonic()  # when a sidecar last named addresses, or none listened
        self._load()
        try:
            self._feed = AddressFeed(redirect.port, sidecar_uid) if redirect.catches_catalog else None
        except EnvironmentProblem:
            self._session.close()
            raise

    @property
    def is_guarding(self) -> bool:
        """Whether the kernel surely has the rules by which no call to the mesh leaves in the clear."""
        return self._session.is_alive() and self._wanted == self._loaded

    def process_groups(self) -> set[int]:
        return {self._session.pid} if self._session.is_alive() else set()

    def update(self) -> bool:
        """Turns the redirect on if the sidecar listens, and off otherwise.

        Returns whether it is on, and has the catalog's addresses.
        """
        redirect = self._redirect
        if not self._session.is_alive() or self._cgroup_id != self._find_cgroup():
            self._session.close()
            self._load()
        uid = machine.listener_uid(redirect.port)
        listens = uid is not None and uid == self._sidecar_uid()
        has_addresses = self._follow_feed(listens)
        if listens != self.is_catching:
            commands = rules.redirect_rules(redirect) if listens else rules.flush_redirect_rules(redirect)
            self._session.run(commands)
            self.is_catching = listens
            log.info("redirecting" if listens else "not redirecting: no sidecar listens", port=redirect.port)
        return listens and has_addresses

    @property
    def feed_descriptor(self) -> int | None:
        """It is readable when an `update` is due at once."""
        return self._feed.fileno() if self._feed else None

    async def pause(self) -> None:
        """Returns when the next `update` is due."""
        if self._feed is None:
            await asyncio.sleep(POLL_S)
            return
        await asyncio.sleep(PAUSE_MIN_S)
        loop = asyncio.get_running_loop()
        has_news = asyncio.Event()
        loop.add_reader(self._feed.fileno(), has_news.set)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    await has_news.wait()
        finally:
            loop.remove_reader(self._feed.fileno())

    def close(self) -> None:
        """Ends the redirect, but keeps the guard table, whose rules then reject mesh connections.

        It reloads that table, in case a firewall flushed it.
        """
        try:
            nft.run(rules.guard_rules(self._redirect))
        finally:
            self._release()

    def remove(self) -> None:
        self._release()
        nft.remove_guard(self._redirect.service)

    def _release(self) -> None:
        self._session.close()
        if self._feed is not None:
            self._feed.close()

    def _follow_feed(self, listens: bool) -> bool:
        """Loads the addresses that the sidecar names. Returns False while they are still expected.

        While no sidecar listens, the last ones stay, so that their calls do not leave in the clear.
        """
        if self._feed is None:
            return True
        named = self._feed.read()
        if named is not None or not listens:
            self._heard_at = time.monotonic()
        elif time.monotonic() - self._heard_at > SILENCE_S:
            named = {}
        if named is not None:
            self._wanted = named
        if self._wanted is not self._loaded:
            loaded = set(self._loaded.values())
            for command in rules.catalog_changes(self._redirect, loaded, set(self._wanted.values())):
                self._session.run([command])
            self._loaded = self._wanted
        return named is not None

    def _load(self) -> None:
        self._loaded = {}
        self._cgroup_id = self._find_cgroup()
        self.is_catching = False
        self._session = nft.NftSession()
        try:
            self._session.run(rules.initial_rules(self._redirect))
            machine.ensure_route()
        except EnvironmentProblem:
            self._session.close()
            check_conflicts(self._redirect)  # a clearer error if another redirect just took the port or user
            raise

    def _find_cgroup(self) -> int:
        return machine.cgroup_id(self._redirect.cgroup) if self._redirect.cgroup else 0


def check_conflicts(redirect: Redirect) -> None:
    """Raises EnvironmentProblem if the redirect would take connections that belong to others."""
    machine.check_range_unused()
    for other in nft.list_loaded():
        if not other.is_held or other.service == redirect.service:
            continue
        if other.caught == redirect.caught:
            raise EnvironmentProblem(
                f"{other.caught} is already redirected for {other.service}; use another user or unit"
            )
        if other.port == redirect.port:
            raise PortTaken(f"{other.service} uses port {other.port}; use another --redirect-port")
