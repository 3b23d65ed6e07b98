"""Decides which real addresses of instances `weft redirect` may intercept, and for which callers. Sans-IO.

Anybody can register any address. So each row *claims* the addresses at which clients would dial it, and an
address is caught only if all claims to it agree. Those of a lost node end once another node has its address.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from ipaddress import ip_address
from typing import NamedTuple

from weft.kernel.addresses import is_ip
from weft.protocol.ports import ANY_PORT, with_port
from weft.protocol.rows import UNLIKE_ANY
from weft.protocol.supervised import PUBLIC_PORTS_KEY
from weft.protocol.transparent import parse_real_address

from ..catalog.proxy_config import parse_object
from ..catalog.rules import host_in
from ..catalog.servers import SERVER_SERVICE
from ..catalog.state import State
from ..catalog.tables.checks import LOST_NODES, NODE_ALIVE_ID, checks_of
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.nodes import NODES, Node
from ..catalog.tables.services import SERVICES, Proxy, Service, get_instance, split_instance_key
from ..catalog.tables.spare_certificates import gateway_entries
from ..discovery_chain.chain import TargetRef
from ..discovery_chain.compile import compile_chain
from ..errors import ImpossibleChain
from ..intentions.match import decide
from .absence import has_failed
from .endpoints import application_of
from .exports import sameness_groups
from .likenesses import likeness_of_row

NOBODY = ""  # the service of a claim that keeps its address from being caught
_IPV4 = "lan_ipv4"  # the tagged address that DNS gives out for a host with both kinds
_USUAL_PORTS = frozenset((8300, 8500, 8501, 8502, 8600))  # of servers and agents; an agent has no row

_RowsByPort = Mapping[tuple[str, str, int], Service]  # of one node, by name, address and port


class Listing(NamedTuple):
    """Where a caught address leads."""

    created_index: int  # first, so that the newest instance is the greatest
    upstream: str
    instance_key: str  # of the sidecar
    likeness: int


class Claim(NamedTuple):
    address: str  # `IP:PORT`
    service: str
    row_key: str  # the instance key of the row that claims it
    listing: Listing | None = None  # set for a port of an instance in the mesh, at its own node's address
    is_own_host: bool = False  # the IP is that of the row's node
    is_sidecar_host: bool = False  # callers dial the instance's sidecar at this IP too

    @property
    def node(self) -> str:
        _, node, _ = split_instance_key(self.row_key)
        return node


def listing_of(state: State, claims: Sequence[Claim]) -> Listing | None:
    """Returns where an address with these claims leads, or None if it is not caught.

    A lost node may be alive, and any node can say that it has the address. The proof is the caller's
    handshake with a sidecar at that IP. So an heir gets another service's address only if each call needs
    that handshake: it has no stand-in there, and no route, split or fail-over.
    """
    agreed = _agreed_claim(claims)
    heir = _agreed_claim(_without_former_holders(state, claims))
    if heir is None or heir.listing is None:
        return None
    if agreed is not None:
        return heir.listing if heir.is_sidecar_host else agreed.listing
    if not heir.is_sidecar_host or is_rerouted(state, heir.service):
        return None
    return heir.listing._replace(likeness=UNLIKE_ANY)


def _agreed_claim(claims: Sequence[Claim]) -> Claim | None:
    """If all name one service, returns that of its newest instance. One with its sidecar there goes first."""
    if len({claim.service for claim in claims}) > 1:
        return None
    in_mesh = (claim for claim in claims if claim.listing)
    return max(in_mesh, key=lambda claim: (claim.is_sidecar_host, claim.listing), default=None)


def _without_former_holders(state: State, claims: Sequence[Claim]) -> list[Claim]:
    """Leaves out the claims of the nodes that were lost before the last node that has the address."""
    lost_at = {claim.node: _lost_at(state, claim.node) for claim in claims}
    last = max((lost_at[claim.node] for claim in claims if claim.is_own_host), default=0)
    return [claim for claim in claims if lost_at[claim.node] >= last]


def _lost_at(state: State, node: str) -> float:
    """The index of the log at which the node was lost, or infinity."""
    check = state[LOST_NODES].get((node, NODE_ALIVE_ID))
    return check.indexes.modify if check else math.inf


def serves_before_its_sidecar(state: State, listing: Listing, claims: Sequence[Claim]) -> bool:
    """Whether a row at the address passes while the sidecar does not, as when a running program gets one."""
    is_listed = any(_passes(state, claim.row_key) for claim in claims)
    return is_listed and not _passes(state, listing.instance_key)


def is_serving(state: State, listing: Listing, claims: Sequence[Claim]) -> bool:
    """Whether the instance and its sidecar pass. Until then, its program may not have registered its tags."""
    own_rows = (claim.row_key for claim in claims if claim.listing == listing)
    return all(_passes(state, key) for key in (listing.instance_key, *own_rows))


def is_rerouted(state: State, service: str) -> bool:
    """Whether an operator's route, split or fail-over may send the service's calls to another target."""
    lookup = partial(get_config, state)
    try:
        chain = compile_chain(service, state.datacenter, lookup, groups=sameness_groups(state))
    except ImpossibleChain:
        return False
    return any(target.leg != TargetRef(service, "", state.datacenter) for target in chain.targets.values())


def claims_of_node(state: State, name: str) -> Iterator[Claim]:
    node = state[NODES].get((name,))
    if node is None:
        return
    rows = list(state[SERVICES].prefix((name,)))
    by_port = {(row.name, row.address, row.port): row for row in reversed(rows)}
    own_hosts = _own_hosts(node)
    for row in rows:
        is_wefts = bool(row.kind) or row.name == SERVER_SERVICE
        service = NOBODY if is_wefts else row.name
        for host in _hosts_of(row, node):
            for port in _claimed_ports(state, row):
                yield Claim(f"{host}:{port}", service, row.instance_key, is_own_host=host in own_hosts)
        if row.proxy and (application := application_of(state, row)):
            yield from _claims_in_mesh(node, application, row, by_port)


def may_call(state: State, source: str, service: str, port: str, *, default_allow: bool) -> bool:
    """Whether intentions let at least some calls of `source` reach the port with this name."""
    is_allowed, intention = decide(state, source, service, default_allow=default_allow)
    if intention is None or not intention.permissions_json:
        return is_allowed
    for permission in intention.permissions:
        is_allow = permission.action == "allow"
        if permission.port in ("", ANY_PORT, port) and (is_allow or not permission.is_layer7):
            return is_allow
    return False


def _passes(state: State, instance_key: str) -> bool:
    """Goes by the last known status, since a lost agent says nothing of its services."""
    row = get_instance(state, instance_key)
    return row is not None and not has_failed(checks_of(state, row))


def _claims_in_mesh(
    node: Node, application: Service, sidecar: Service, by_port: _RowsByPort
) -> Iterator[Claim]:
    assert sidecar.proxy is not None
    names = {port.port: port.name for port in application.ports} | {application.port: ""}
    sidecar_host = host_in(sidecar.address) if sidecar.address else node.address
    for host in _hosts_of(application, node) & _own_hosts(node):
        for port, name in names.items():
            address = f"{host}:{port}"
            if _is_public(sidecar.proxy, host, port) or port in _USUAL_PORTS or not _may_be_caught(address):
                yield Claim(address, NOBODY, application.instance_key, is_own_host=True)
                continue
            upstream = with_port(application.name, name)
            likeness = likeness_of_row(_row_with_port(application, port, by_port))
            listing = Listing(sidecar.indexes.create, upstream, sidecar.instance_key, likeness)
            yield Claim(
                address,
                application.name,
                application.instance_key,
                listing,
                is_own_host=True,
                is_sidecar_host=host == sidecar_host,
            )


def _row_with_port(application: Service, port: int, by_port: _RowsByPort) -> Service:
    """An application may have registered a named port as a further row, with other tags."""
    if port == application.port:
        return application
    return by_port.get((application.name, application.address, port), application)


def _own_hosts(node: Node) -> set[str]:
    return {node.address, node.tagged_addresses.get(_IPV4, node.address)}


def _hosts_of(row: Service, node: Node) -> set[str]:
    """A host name is taken to be the node's, as permissive mode takes it."""
    host = host_in(row.address)
    if host != "localhost" and (not is_ip(host) or ip_address(host).is_unspecified):
        return _own_hosts(node)
    tagged = row.tagged_addresses.get(_IPV4)
    return {host, tagged.address} if tagged else {host}


def _claimed_ports(state: State, row: Service) -> set[int]:
    ports = {row.port, *(port.port for port in row.ports)}
    if row.name == SERVER_SERVICE:
        texts = (text for key, text in row.meta.items() if key.endswith("_port"))
        ports.update(int(text) for text in texts if text.isdecimal())
    if row.is_gateway:
        ports.update(tagged.port for tagged in row.tagged_addresses.values())
        entries = (entry for entry in gateway_entries(state) if entry.name == row.name)
        ports.update(listener.port for entry in entries for listener in entry.listeners)
    return ports - {0}


def _is_public(proxy: Proxy, host: str, port: int) -> bool:
    """Whether the application itself listens there. If its sidecar dials it there, a catch could loop."""
    declared = parse_object(proxy.config_json, "Proxy.Config").get(PUBLIC_PORTS_KEY)
    return proxy.local_address == host or (isinstance(declared, list) and port in declared)


def _may_be_caught(address: str) -> bool:
    try:
        parse_real_address(address)
    except ValueError:
        return False
    return True
