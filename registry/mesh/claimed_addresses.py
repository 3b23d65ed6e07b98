"""Sans-IO. Which real addresses of the catalog a redirect may catch, and for which callers.

Anybody can register any address. So each row *claims* the addresses at which clients would dial it, and an
address is caught only if all claims to it agree.
"""

from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import NamedTuple

from weft.kernel.addresses import is_ip
from weft.protocol.ports import ANY_PORT, with_port
from weft.protocol.supervised import PUBLIC_PORTS_KEY
from weft.protocol.transparent import parse_real_address

from ..catalog.proxy_config import parse_object
from ..catalog.rules import host_in
from ..catalog.servers import SERVER_SERVICE
from ..catalog.state import State
from ..catalog.tables.checks import CRITICAL, checks_of, worst_status
from ..catalog.tables.nodes import NODES, Node
from ..catalog.tables.services import SERVICES, Proxy, Service, get_instance
from ..catalog.tables.spare_certificates import gateway_entries
from ..intentions.match import check
from .endpoints import application_of
from .likenesses import likeness_of_row

NOBODY = ""  # the service of a claim that keeps its address from being caught
_IPV4 = "lan_ipv4"  # the tagged address that DNS gives out for a host with both kinds
_USUAL_PORTS = frozenset((8300, 8500, 8501, 8502, 8600))  # of servers and agents; an agent has no row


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


def listing_of(claims: Sequence[Claim]) -> Listing | None:
    """Returns where an address with these claims leads, or None if it is not caught.

    Two instances of a service have one address if it has passed from a dead node to a new one.
    """
    if len({claim.service for claim in claims}) > 1:
        return None
    return max((claim.listing for claim in claims if claim.listing), default=None)


def serves_before_its_sidecar(state: State, listing: Listing, claims: Sequence[Claim]) -> bool:
    """Whether a row at the address passes while the sidecar does not, as when a running program gets one."""
    is_listed = any(_passes(state, claim.row_key) for claim in claims)
    return is_listed and not _passes(state, listing.instance_key)


def claims_of_node(state: State, name: str) -> Iterator[Claim]:
    node = state[NODES].get((name,))
    if node is None:
        return
    rows = list(state[SERVICES].prefix((name,)))
    for row in rows:
        is_wefts = bool(row.kind) or row.name == SERVER_SERVICE
        for host in _hosts_of(row, node):
            for port in _claimed_ports(state, row):
                yield Claim(f"{host}:{port}", NOBODY if is_wefts else row.name, row.instance_key)
        if row.proxy and (application := application_of(state, row)):
            yield from _claims_in_mesh(node, application, row, rows)


def may_call(state: State, source: str, service: str, port: str, *, default_allow: bool) -> bool:
    """Whether intentions let at least some calls of `source` reach the port with this name."""
    is_allowed, intention = check(state, source, service, default_allow=default_allow).rows
    if intention is None or not intention.permissions_json:
        return is_allowed
    for permission in intention.permissions:
        is_allow = permission.action == "allow"
        if permission.port in ("", ANY_PORT, port) and (is_allow or not permission.is_layer7):
            return is_allow
    return False


def _passes(state: State, instance_key: str) -> bool:
    row = get_instance(state, instance_key)
    return row is not None and worst_status(checks_of(state, row)) != CRITICAL


def _claims_in_mesh(
    node: Node, application: Service, sidecar: Service, rows: list[Service]
) -> Iterator[Claim]:
    assert sidecar.proxy is not None
    names = {port.port: port.name for port in application.ports} | {application.port: ""}
    for host in _hosts_of(application, node) & _own_hosts(node):
        for port, name in names.items():
            address = f"{host}:{port}"
            if _is_public(sidecar.proxy, host, port) or port in _USUAL_PORTS or not _may_be_caught(address):
                yield Claim(address, NOBODY, application.instance_key)
                continue
            upstream = with_port(application.name, name)
            likeness = likeness_of_row(_row_with_port(application, port, rows))
            listing = Listing(sidecar.indexes.create, upstream, sidecar.instance_key, likeness)
            yield Claim(address, application.name, application.instance_key, listing)


def _row_with_port(application: Service, port: int, of_node: list[Service]) -> Service:
    """An application may have registered a named port as a further row, with other tags."""
    wanted = (application.name, application.address, port)
    rows = (row for row in (application, *of_node) if (row.name, row.address, row.port) == wanted)
    return next(rows, application)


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
