"""A catalog with an address book, and what the sidecar of `web` catches there."""

from dataclasses import replace

from registry.catalog.cross_table.registrations import deregister_services, register
from registry.catalog.state import State
from registry.catalog.tables.checks import NODE_ALIVE_ID
from registry.catalog.tables.nodes import NODES
from registry.catalog.tables.virtual_addresses import enable_reuse_delay
from registry.mesh.compile import ProxyCompiler, Settings
from registry.push.address_book import AddressBook
from registry.push.fanout import Subscriber
from sidecar.policy.compile import compile_snapshot
from tests.support.control_plane.catalog import (
    MemoryCatalog,
    check,
    node,
    proxy,
    root,
    service,
    set_roots,
    stamp,
)
from tests.support.control_plane.proxy_world import KEY, self_signed
from weft.protocol.features import ADDRESSES, ROWS, SIDECAR_FEATURES

ROOT = self_signed()
FEATURES = SIDECAR_FEATURES | {ROWS, ADDRESSES}


class Site:
    """The node `vmN` has the address 10.1.0.N. Intentions allow by default."""

    def __init__(self):
        self.world = MemoryCatalog.set_up()
        self.world.do(set_roots(stamp(), [root(certificate_der=ROOT)], 0))
        self.world.do(enable_reuse_delay(stamp()))
        self.world.register(proxy("web-1", "web", mode="transparent"))
        self.web = Subscriber(f"{KEY}-sidecar-proxy", FEATURES)
        self.now = 0.0
        self.open_book()

    def open_book(self):
        self.book = AddressBook(default_allow=True)
        self.book.add(self.web)
        self._seen = State()

    def put(self, number, *rows, **of_node):
        host = node(f"vm{number}", **{"address": f"10.1.0.{number}"} | of_node)
        self.world.do(register(stamp(), host, [replace(row, node=host.name) for row in rows]))

    def add(self, number, name="orders", *, of_node=None, of_proxy=None, **fields):
        own = f"{name}-{number}"
        self.put(number, service(own, name, **fields), proxy(own, name, **of_proxy or {}), **of_node or {})

    def mark_node(self, number, status):
        host = self.world.state[NODES].get((f"vm{number}",))
        self.world.do(register(stamp(), host, checks=[check(NODE_ALIVE_ID, "", status, on=host.name)]))

    def remove(self, number, *ids):
        self.world.do(deregister_services(stamp(), f"vm{number}", ids))

    def advance(self):
        """Returns the proxies that need a push."""
        state = self.world.state
        touched = [key for key, moved in state.moved.items() if moved.index > self._seen.index]
        self._seen = state
        steps = self.book.advance(state, touched, self.now)
        try:
            while True:
                next(steps)
        except StopIteration as done:
            return done.value

    def snapshot(self):
        self.advance()
        state = self.world.state
        self.web.resources = ProxyCompiler(Settings(True)).resources(state, self.web.key, FEATURES)
        snapshot = compile_snapshot(self.book.with_addresses(self.web, self.web.resources), state.index)
        assert not snapshot.problems
        return snapshot

    def caught(self):
        return self.snapshot().addresses.upstreams
