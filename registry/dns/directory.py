"""Extra indexes for DNS: case-insensitive names, and names by address. Sans-IO.

They are rebuilt on demand, at most once in `REINDEX_S`, so a result may be that old. They do not depend on
the caller, whose rights are checked afterwards.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from ..catalog.health import is_job
from ..catalog.state import State
from ..catalog.tables.checks import checks_of
from ..catalog.tables.nodes import NODES, Node
from ..catalog.tables.services import SERVICES_BY_CONNECT, SERVICES_BY_NAME, Service
from ..catalog.tables.virtual_addresses import ADDRESSES, VirtualAddress
from ..catalog.tree import Tree
from .limits import REINDEX_S
from .names import fold_case

_NO_NODES: Tree[Node] = Tree()
_NO_SERVICES: Tree[Service] = Tree()
_NO_ADDRESSES: Tree[VirtualAddress] = Tree()


@dataclass(slots=True)
class Directory:
    nodes: Tree[Node] = _NO_NODES
    services: Tree[Service] = _NO_SERVICES
    addresses: Tree[VirtualAddress] = _NO_ADDRESSES
    at_s: float = 0.0
    _folded_nodes: dict[bytes, str] = field(default_factory=dict)
    _folded_services: dict[bytes, str] = field(default_factory=dict)
    _folded_connects: dict[bytes, str] = field(default_factory=dict)
    _folded_addressed: dict[bytes, str] = field(default_factory=dict)
    _nodes_at: dict[str, list[str]] = field(default_factory=dict)
    _services_at: dict[str, dict[str, set[str]]] = field(default_factory=dict)

    def find_node(self, state: State, label: bytes, now_s: float) -> Node | None:
        """Finds a node, ignoring case. A lower-case name wins over other spellings."""
        text = label.decode(errors="replace")
        row = state[NODES].get((text,))
        if row is None and state[NODES]:
            self._rebuild_indexes(state, now_s)
            row = state[NODES].get((self._folded_nodes.get(label, ""),))
        return row

    def service_name(self, state: State, label: bytes, now_s: float) -> str:
        """Returns the catalog's spelling of a service's name."""
        text = label.decode(errors="replace")
        if next(state[SERVICES_BY_NAME].prefix((text,)), None):
            return text
        self._rebuild_indexes(state, now_s)
        return self._folded_services.get(label, text)

    def connect_name(self, state: State, label: bytes, now_s: float) -> str:
        """Returns the catalog's spelling of a proxy's destination service, which need not be registered."""
        text = label.decode(errors="replace")
        if next(state[SERVICES_BY_CONNECT].prefix((text,)), None):
            return text
        self._rebuild_indexes(state, now_s)
        return self._folded_connects.get(label, text)

    def virtual_name(self, state: State, label: bytes, now_s: float) -> str:
        """Returns the catalog's spelling of a service with a virtual address, even one without instances."""
        text = label.decode(errors="replace")
        if (text,) in state[ADDRESSES]:
            return text
        self._rebuild_indexes(state, now_s)
        return self._folded_connects.get(label) or self._folded_addressed.get(label, text)

    def nodes_at(self, state: State, address: str, now_s: float) -> Iterable[str]:
        self._rebuild_indexes(state, now_s)
        return self._nodes_at.get(address, ())

    def services_at(self, state: State, address: str, now_s: float) -> dict[str, set[str]]:
        """Finds the instances whose service address is `address`. Returns their nodes, by service name."""
        self._rebuild_indexes(state, now_s)
        return self._services_at.get(address, {})

    def _rebuild_indexes(self, state: State, now_s: float) -> None:
        same = self.nodes is state[NODES] and self.services is state[SERVICES_BY_NAME]
        if (same and self.addresses is state[ADDRESSES]) or 0 <= now_s - self.at_s < REINDEX_S:
            return
        self.nodes = state[NODES]
        self.services = state[SERVICES_BY_NAME]
        self.at_s = now_s
        if self.addresses is not state[ADDRESSES]:
            self.addresses = state[ADDRESSES]
            self._folded_addressed = {}
            for address in self.addresses.values():
                self._folded_addressed.setdefault(fold_case(address.service), address.service)
        self._folded_nodes = {}
        self._nodes_at = {}
        for node in state[NODES].values():
            self._folded_nodes.setdefault(fold_case(node.name), node.name)
            self._nodes_at.setdefault(node.address, []).append(node.name)
        self._folded_services = {}
        self._folded_connects = {}
        self._services_at = {}
        last = ""
        for row in state[SERVICES_BY_NAME].values():
            if row.name != last:
                last = row.name
                self._folded_services.setdefault(fold_case(last), last)
            if row.connects_to:
                self._folded_connects.setdefault(fold_case(row.connects_to), row.connects_to)
            if row.address and (row.port or not is_job(row, checks_of(state, row))):
                at = self._services_at.setdefault(row.address, {})
                at.setdefault(row.name, set()).add(row.node)
