"""The real addresses of instances that `weft redirect` intercepts, for the proxies that ask. Sans-IO.

The book is one server's own view. It opens when the first such proxy subscribes, and then follows the catalog
node by node. It also remembers the addresses of instances that have just gone, which the catalog does not.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from weft.kernel.steps import Steps
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import ADDRESSES
from weft.protocol.ports import split_port
from weft.protocol.rows import UNLIKE_ANY

from ..catalog.state import WATCH_EVERYTHING, State, WatchKey
from ..catalog.tables.config_entries import CONFIG_ENTRIES, watch_config_kind
from ..catalog.tables.nodes import NODES, watch_node
from ..catalog.tables.services import SERVICES, SERVICES_BY_KIND
from ..catalog.tables.virtual_addresses import is_dialed_directly
from ..config_entries.ingress_gateways import ApiGateway, IngressGateway
from ..intentions.match import policy_tables
from ..mesh.claimed_addresses import (
    Claim,
    Listing,
    claims_of_node,
    is_rerouted,
    is_serving,
    listing_of,
    may_call,
    serves_before_its_sidecar,
)
from ..mesh.memo import Memo, versioned_resource
from .fanout import Subscriber

# Longer than clients cache a name, 30 s in a JVM, but short: something unregistered may get the address.
GONE_S = 120.0
LISTS_BYTES_MAX = 2 * 1024 * 1024  # for one proxy; it fits into a message beside PROXY_BUDGET
_LISTENER_KEYS = frozenset(map(watch_config_kind, (ApiGateway.KIND, IngressGateway.KIND)))


class _Gone(NamedTuple):
    listing: Listing
    until: float


class AddressBook:
    def __init__(self, *, default_allow: bool) -> None:
        self._default_allow = default_allow
        self._readers: dict[Subscriber, None] = {}
        self._state: State | None = None  # None while the book is not open
        self._of_node: dict[str, frozenset[Claim]] = {}
        self._claims: dict[str, list[Claim]] = {}  # this and the next three are by address
        self._present: dict[str, Listing] = {}
        self._gone: dict[str, _Gone] = {}  # the first ends first
        self._caught: dict[str, Listing] = {}
        self._waiting: dict[str, set[WatchKey]] = {}  # addresses that depend on checks, with their nodes
        self._by_upstream = defaultdict[str, dict[str, Listing]](dict)
        self._resources: dict[str, pb.Resource] = {}  # by upstream
        self._memo = Memo()

    def add(self, proxy: Subscriber) -> None:
        if ADDRESSES in proxy.features:
            self._readers[proxy] = None

    def remove(self, proxy: Subscriber) -> None:
        self._readers.pop(proxy, None)

    def is_affected_by(self, keys: Collection[WatchKey]) -> bool:
        return self._state is not None and any(
            key[0] == watch_node.word or key in _LISTENER_KEYS for key in keys
        )

    @property
    def next_expiry_at(self) -> float | None:
        return next((gone.until for gone in self._gone.values()), None)

    def advance(self, state: State, touched: Collection[WatchKey], now: float) -> Steps[list[Subscriber]]:
        """Moves to `state` in steps, and returns the proxies that need a push."""
        if self._state is None and not self._readers:
            return []
        addresses = self._expire(now) | self._waiting_at(touched)
        for node in self._changed_nodes(state, touched):
            addresses |= self._replace_claims(node, frozenset(claims_of_node(state, node)))
            yield
        upstreams = set[str]()
        if self._state is not None and self._state[CONFIG_ENTRIES] is not state[CONFIG_ENTRIES]:
            upstreams.update(gone.listing.upstream for gone in self._gone.values())
            addresses.update(self._waiting)  # a route decides whether an heir gets an address
        self._state = state
        for address in addresses:
            upstreams |= self._settle(state, address, now)
            yield
        names = set[str]()
        for upstream in upstreams:
            before = self._resources.get(upstream)
            self._rebuild(state, upstream)
            if self._resources.get(upstream) != before:
                names.add(f"upstream/{upstream}")
            yield
        return [proxy for proxy in self._readers if not proxy.resources.keys().isdisjoint(names)]

    def with_addresses(self, proxy: Subscriber, resources: dict[str, pb.Resource]) -> dict[str, pb.Resource]:
        """Adds a list for each upstream that the proxy may call. If they are too large, the longest go."""
        if proxy not in self._readers or not resources["proxy"].proxy.transparent_port:
            return resources
        lists = sorted(self._allowed_lists(resources), key=self._memo.size)
        room = LISTS_BYTES_MAX
        fitting = (listed for listed in lists if (room := room - self._memo.size(listed)) >= 0)
        return resources | {listed.name: listed for listed in fitting}

    def _allowed_lists(self, resources: Mapping[str, pb.Resource]) -> Iterator[pb.Resource]:
        state = self._state
        assert state is not None  # a proxy's first push follows an advance
        source = resources["proxy"].proxy.service
        rules = policy_tables(state)
        for name, listed in self._resources.items():
            if resource := resources.get(f"upstream/{name}"):
                upstream = resource.upstream
                call = (source, upstream.name, upstream.port or upstream.default_port)
                decide = partial(may_call, state, *call, default_allow=self._default_allow)
                if self._memo.get("may call", call, rules, decide):
                    yield listed

    def _changed_nodes(self, state: State, touched: Collection[WatchKey]) -> set[str]:
        before = self._state
        if before is None or WATCH_EVERYTHING in touched:
            return {*self._of_node, *(node.name for node in state[NODES].values())}
        nodes = set[str]()
        if before[SERVICES] is not state[SERVICES] or before[NODES] is not state[NODES]:
            nodes.update(key[-1] for key in touched if key[0] == watch_node.word)
        if before[CONFIG_ENTRIES] is not state[CONFIG_ENTRIES]:
            nodes.update(gateway.node for gateway in state[SERVICES_BY_KIND].values())
        return nodes

    def _replace_claims(self, node: str, claims: frozenset[Claim]) -> set[str]:
        """Returns the addresses whose claims have changed."""
        old = self._of_node.pop(node, frozenset())
        if claims:
            self._of_node[node] = claims
        for claim in claims - old:
            self._claims.setdefault(claim.address, []).append(claim)
        for claim in old - claims:
            self._claims[claim.address].remove(claim)
            if not self._claims[claim.address]:
                del self._claims[claim.address]
        return {claim.address for claim in claims ^ old}

    def _waiting_at(self, touched: Collection[WatchKey]) -> set[str]:
        is_all = WATCH_EVERYTHING in touched
        waiting = self._waiting.items()
        return {address for address, nodes in waiting if is_all or any(node in touched for node in nodes)}

    def _expire(self, now: float) -> set[str]:
        addresses = {address for address, gone in self._gone.items() if gone.until <= now}
        for address in addresses:
            del self._gone[address]
        return addresses

    def _settle(self, state: State, address: str, now: float) -> set[str]:
        """Decides anew where the address leads. Returns the upstreams whose lists may change by that."""
        claims = self._claims.get(address, [])
        listing = listing_of(state, claims)
        self._waiting.pop(address, None)
        if len({claim.node for claim in claims}) > 1:  # the loss or return of one may decide
            self._wait_for_checks(address, claims)
        was_present = address in self._present
        if listing and not was_present and serves_before_its_sidecar(state, listing, claims):
            self._wait_for_checks(address, claims)
            listing = None
        if listing and listing.likeness != UNLIKE_ANY and not is_serving(state, listing, claims):
            self._wait_for_checks(address, claims)
            listing = listing._replace(likeness=self._last_likeness(address, listing.upstream))
        self._remember(address, listing, claims, now)
        if not claims and address in self._gone:
            listing = self._gone[address].listing
        old = self._caught.pop(address, None)
        if old:
            del self._by_upstream[old.upstream][address]
        if listing:
            self._caught[address] = listing
            self._by_upstream[listing.upstream][address] = listing
        is_same = listing == old and was_present == (address in self._present)
        return set() if is_same else {changed.upstream for changed in (old, listing) if changed}

    def _wait_for_checks(self, address: str, claims: list[Claim]) -> None:
        self._waiting[address] = {watch_node(claim.node) for claim in claims}

    def _last_likeness(self, address: str, upstream: str) -> int:
        """The likeness with which the address has last served, which is what its callers have chosen."""
        gone = self._gone.get(address)
        last = gone.listing if gone else self._present.get(address)
        return last.likeness if last and last.upstream == upstream else UNLIKE_ANY

    def _remember(self, address: str, listing: Listing | None, claims: list[Claim], now: float) -> None:
        """The memory outlasts the service's own claim, because a sidecar may leave before its instance."""
        before = self._present.pop(address, None)
        if listing:
            self._present[address] = listing
            self._gone.pop(address, None)
        elif before:
            self._gone[address] = _Gone(before, now + GONE_S)
        if gone := self._gone.get(address):
            service, _ = split_port(gone.listing.upstream)
            if any(claim.service != service for claim in claims):
                del self._gone[address]

    def _listings_to_catch(self, state: State, upstream: str) -> dict[str, Listing]:
        """Leaves out gone instances whose calls nothing can take, so that their callers are refused."""
        listings = self._by_upstream[upstream]
        present = {address: listing for address, listing in listings.items() if address in self._present}
        service, _ = split_port(upstream)
        if len(present) == len(listings) or is_rerouted(state, service):
            return listings
        if is_dialed_directly(state, service):
            return present
        alike = {listing.likeness for listing in present.values()} - {UNLIKE_ANY}
        return present | {
            address: listing for address, listing in listings.items() if listing.likeness in alike
        }

    def _rebuild(self, state: State, upstream: str) -> None:
        listings = self._listings_to_catch(state, upstream)
        if not self._by_upstream[upstream]:
            del self._by_upstream[upstream]
        if not listings:
            self._resources.pop(upstream, None)
            return
        resource = pb.Resource()
        for address, listing in sorted(listings.items()):
            resource.addresses.rows.add(
                address=address, instance_key=listing.instance_key, likeness=listing.likeness
            )
        self._resources[upstream] = versioned_resource(f"addresses/{upstream}", resource)
