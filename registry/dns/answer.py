"""Sans-IO. Answers one DNS question from one state of the catalog, for one caller.

An answer lists passing and warning instances in random order. As in health/service, the caller sees an
instance only if it may read both the service and the node. A name without visible records gets NXDOMAIN. A
name with records of other types only gets NODATA. Both carry the domain's SOA (RFC 2308).
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple, TypeVar

from dns.rcode import NXDOMAIN, REFUSED, SERVFAIL
from dns.rdatatype import AAAA, ANY, CNAME, NS, PTR, SOA, SRV, TXT, A

from weft.kernel.durations import InvalidDuration, parse_duration_s
from weft.kernel.peers import qualified

from ..acl.access import Access
from ..acl.caller import Caller
from ..acl.imports import may_read_imported
from ..catalog import distance, query_rows
from ..catalog.feature_level import SERVER_SERVICE
from ..catalog.imported import PeerCatalogs, fail_over
from ..catalog.state import State
from ..catalog.tables.checks import PASSING
from ..catalog.tables.imported_services import IMPORTED_SERVICES
from ..catalog.tables.nodes import NODES, Node
from ..catalog.tables.peerings import established_peer
from ..catalog.tables.prepared_queries import find_query
from ..catalog.tables.virtual_addresses import virtual_address
from . import records
from .completion import completed, open_ends
from .directory import Directory
from .instances import Instance, Instances, host_of, ingress_listeners, of_entries
from .limits import LOOKUPS_MAX
from .names import DOMAINS, Aliases, Kind, Target, fold, hex_address, read_name, reverse_address
from .records import ASKED, HostAddress, Question, Record, Reply

T = TypeVar("T")
NAME_SERVERS_MAX = 3  # as Consul
TTL_MAX_S = 2**31 - 1  # RFC 2181, 8
_IMPORT_RIGHTS = {
    Kind.EMPTY: ("service",),
    Kind.VIRTUAL: ("service",),
    Kind.SERVICE: ("service", "node"),
    Kind.CONNECT: ("service", "node"),
    Kind.NODE: ("node",),
    Kind.ADDRESS: ("node",),
}
"""The kinds of names that a peer has, and what a caller must be able to read for each."""


@dataclass(frozen=True, slots=True)
class AnswerOptions:
    """The operator's settings for answers."""

    only_passing: bool = False  # leaves out instances that warn
    node_ttl_s: int = 0
    service_ttl_s: int = 0
    aliases: Aliases = field(default_factory=dict)


class QueryContext(NamedTuple):
    """The inputs of one answer. `now_s` is Unix time, and `draw` returns a random number in [0, 1). No more
    than `answers_max` records fit into the response."""

    state: State
    caller: Caller
    question: Question
    now_s: float
    draw: Callable[[], float]
    answers_max: int
    owner: Callable[[str], Caller | None]  # resolves a prepared query's token by its accessor id
    node: str = ""  # the node that received the question, for `Near: _agent`
    in_order: bool = False  # do not shuffle the rows

    def some(self, rows: Iterable[T]) -> list[T]:
        """Picks up to `answers_max` rows by a partial Fisher-Yates shuffle, unless `in_order` is set."""
        left = list(rows)
        count = min(self.answers_max, len(left))
        if self.in_order:
            return left[:count]
        for at in range(count):
            other = at + int(self.draw() * (len(left) - at))
            left[at], left[other] = left[other], left[at]
        return left[:count]


class Catalog:
    """Answers from the catalog of one cluster."""

    def __init__(self, choices: AnswerOptions) -> None:
        self._choices = choices
        self._directory = Directory()
        self._instances = Instances()
        self._peers = PeerCatalogs()

    def answer(self, asking: QueryContext) -> Reply:
        """Host names in the answer come with their addresses, as far as the catalog has them."""
        question, reply = asking.question, self._lookup(asking)
        kind = ANY if question.kind == SRV else question.kind
        asked: set[bytes] = set()
        while hosts := [it for it in open_ends(question, reply) if records.wire_of(it) not in asked]:
            for host in hosts:
                if len(asked) >= LOOKUPS_MAX:
                    return reply
                asked.add(records.wire_of(host))
                found = self._lookup(asking._replace(question=Question(host, kind)))
                reply = completed(question, reply, host, found)
        return reply

    def _lookup(self, asking: QueryContext) -> Reply:
        name, aliases = asking.question.name, self._choices.aliases
        if aliases and name in aliases:  # our SOA does not cover the alias's zone
            return replace(self._answer(asking, read_name(aliases[name])), authority=[])
        return self._answer(asking, read_name(name))

    def _answer(self, asking: QueryContext, target: Target) -> Reply:
        if target.kind is Kind.FOREIGN:
            return Reply(REFUSED, is_ours=False)
        if target.kind is Kind.REVERSE:
            return self._reverse(asking)
        cluster = asking.state.cluster
        if cluster is None:
            return Reply(SERVFAIL)  # the cluster is not initialised yet
        here = target.datacenter in (b"", fold(cluster.datacenter))
        found = None
        if here and target.peer:
            found = self._find_imported(asking, target, target.peer)
        elif here:
            found = self._find(asking, target)
        elif target.kind in (Kind.VIRTUAL, Kind.EMPTY) and not target.peer:
            found = self._find_imported(asking, target, target.datacenter)  # `orders.virtual.west`
        if found is None:
            found = Reply(NXDOMAIN)
        if not found.answer and not found.authority:
            found.authority.append(records.soa_record(target.domain, int(asking.now_s)))
        return found

    def _find(self, asking: QueryContext, target: Target) -> Reply | None:
        """None: there is no such name."""
        match target.kind:
            case Kind.APEX:
                return self._apex(asking, target)
            case Kind.NAME_SERVER:
                return self._name_server(asking)
            case Kind.EMPTY:
                return Reply()
            case Kind.SERVICE:
                name = self._directory.service(asking.state, target.label, asking.now_s)
                return self._service(asking, target, self._told(asking, name))
            case Kind.CONNECT:
                name = self._directory.connect(asking.state, target.label, asking.now_s)
                return self._service(asking, target, self._told(asking, name, in_mesh=True))
            case Kind.INGRESS:
                return self._ingress(asking, target)
            case Kind.VIRTUAL:
                return self._virtual(asking, target)
            case Kind.QUERY:
                return self._query(asking, target)
            case Kind.NODE:
                return self._node(asking, target)
            case Kind.ADDRESS:
                return self._address(asking, target)
        return None

    # Peers

    def _find_imported(self, asking: QueryContext, target: Target, peer_label: bytes) -> Reply | None:
        state, peer = asking.state, peer_label.decode(errors="replace")
        needs = _IMPORT_RIGHTS.get(target.kind)
        if not needs or not may_read_imported(asking.caller.may, *needs) or not established_peer(state, peer):
            return None
        name = target.label.decode(errors="replace")
        match target.kind:
            case Kind.EMPTY:
                return Reply()
            case Kind.ADDRESS:
                return self._address(asking, target)
            case Kind.NODE:
                node = self._peers.of(state, peer).node(name)
                return self._node_reply(asking, node) if node else None
        if (peer, name) not in state[IMPORTED_SERVICES]:
            name, _ = self._peers.of(state, peer).services.find(name)
        if target.kind is Kind.VIRTUAL:
            return self._virtual_reply(asking, qualified(name, peer))
        rows = self._instances.imported(state, peer, name, in_mesh=target.kind is Kind.CONNECT)
        return self._service(asking, target, self._passing(rows))

    # Services

    def _told(self, asking: QueryContext, name: str, *, in_mesh: bool = False) -> list[Instance]:
        """As in health/connect, mesh endpoints also need read access to their destination service."""
        if in_mesh and not asking.caller.may.allows("service", name, Access.READ):
            return []
        rows = self._instances.readable(asking.state, name, asking.caller.may, in_mesh=in_mesh)
        return self._passing(rows)

    def _passing(self, rows: list[Instance]) -> list[Instance]:
        return [row for row in rows if row.is_passing] if self._choices.only_passing else rows

    def _service(self, asking: QueryContext, target: Target, rows: Sequence[Instance]) -> Reply | None:
        if target.tag:
            rows = [row for row in rows if target.tag in row.tags]
        return self._instances_reply(asking, target, rows, self._choices.service_ttl_s)

    def _ingress(self, asking: QueryContext, target: Target) -> Reply | None:
        """The gateways that lead to a service, under the rights of health/ingress."""
        name, may = self._directory.service(asking.state, target.label, asking.now_s), asking.caller.may
        if "@" in name or not may.allows("service", name, Access.READ):
            return None
        rows = [
            row
            for row in ingress_listeners(asking.state, name)
            if may.allows("node", row.node, Access.READ) and may.allows("service", row.service, Access.READ)
        ]
        return self._service(asking, target, self._passing(rows))

    def _virtual(self, asking: QueryContext, target: Target) -> Reply | None:
        """Answers with the service's virtual address, which does not depend on its instances."""
        name = self._directory.addressed(asking.state, target.label, asking.now_s)
        if "@" in name or not asking.caller.may.allows("service", name, Access.READ):
            return None  # `orders@west` is the key of an import, which takes other rights
        return self._virtual_reply(asking, name)

    def _virtual_reply(self, asking: QueryContext, key: str) -> Reply | None:
        address = virtual_address(asking.state, key)
        if not address:
            return None
        return self._addresses(asking, [records.place(address)], self._choices.service_ttl_s)

    def _query(self, asking: QueryContext, target: Target) -> Reply | None:
        """Runs a prepared query, with the rights of its stored token if it has one."""
        found = find_query(asking.state, target.label.decode(errors="replace"))
        if found is None:
            return None
        caller = asking.owner(found.query.owner) if found.query.owner else asking.caller
        if caller is None:
            return None
        wish = found.document["Service"]
        may = caller.may
        entries = [
            row
            for row in query_rows.instances(asking.state, wish)
            if may.allows("node", row.node.name, Access.READ)
            and may.allows("service", row.service.name, Access.READ)
        ]
        if self._choices.only_passing:
            entries = [row for row in entries if row.status == PASSING]
        near, peer = asking.node if wish["Near"] == "_agent" else wish["Near"], ""
        if not entries and may_read_imported(may, "service", "node"):
            only_passing = wish["OnlyPassing"] or self._choices.only_passing
            ended = fail_over(asking.state, wish | {"OnlyPassing": only_passing}, "")
            entries, peer = list(ended.entries), ended.peer
        elif near and _readable(caller, near):  # the order reveals that node's location
            entries = distance.nearest_first(asking.state, entries, near, asking.draw)
            asking = asking._replace(in_order=True)
        ttl_s = _ttl_s(found.document["DNS"]["TTL"], self._choices.service_ttl_s)
        return self._instances_reply(asking, target, of_entries(entries, peer), ttl_s)

    def _instances_reply(
        self, asking: QueryContext, target: Target, rows: Sequence[Instance], ttl_s: int
    ) -> Reply | None:
        if not rows:
            return None
        if any(row.on_node for row in rows):
            name = records.wire_of(asking.question.name).lower()
            rows = [row.on_node if row.on_node and row.place.alias.lower() == name else row for row in rows]
        if asking.question.kind == SRV:
            return self._srv(asking, target, rows, ttl_s)
        return self._addresses(asking, [row.place for row in rows], ttl_s)

    def _srv(self, asking: QueryContext, target: Target, rows: Sequence[Instance], ttl_s: int) -> Reply:
        reply = Reply()
        domain = records.wire_of(target.domain)
        glued: set[bytes] = set()
        for row in asking.some(rows):
            if row.host is None:
                continue  # its address is not a valid DNS name
            host = row.host.under(domain)
            reply.answer.append(records.srv_record(ASKED, ttl_s, row.srv, host))
            if host not in glued and row.place.plain:
                glued.add(host)
                reply.additional.append(records.address_record(host, ttl_s, row.place.plain))
        return reply

    def _addresses(self, asking: QueryContext, places: Sequence[HostAddress], ttl_s: int) -> Reply:
        """Returns the hosts' A or AAAA records. If the hosts have only names, returns one CNAME, because a
        CNAME allows no other record beside it (RFC 1034, 3.6.2)."""
        kind = asking.question.kind
        if kind not in (A, AAAA, ANY) and (kind != CNAME or any(place.plain for place in places)):
            return Reply()
        found = dict.fromkeys([place.address(kind) for place in places])
        found.pop(b"", None)
        if found:
            return Reply(answer=[records.address_record(ASKED, ttl_s, it) for it in asking.some(found)])
        aliases = [place.alias for place in places if place.alias]
        if not aliases:
            return Reply()
        return Reply(answer=[records.name_record(ASKED, CNAME, ttl_s, asking.some(aliases)[0])])

    # Nodes and addresses

    def _node(self, asking: QueryContext, target: Target) -> Reply | None:
        node = self._directory.node(asking.state, target.label, asking.now_s)
        if node is None or not _readable(asking.caller, node.name):
            return None
        return self._node_reply(asking, node)

    def _node_reply(self, asking: QueryContext, node: Node) -> Reply:
        kind, ttl_s = asking.question.kind, self._choices.node_ttl_s
        reply = self._addresses(asking, [records.node_place(node)], ttl_s)
        if kind in (TXT, ANY) and not any(it.kind == CNAME for it in reply.answer):
            reply.answer += records.meta_records(ttl_s, node.meta)
        elif kind in (A, AAAA):
            reply.additional += records.meta_records(ttl_s, node.meta)
        return reply

    def _address(self, asking: QueryContext, target: Target) -> Reply | None:
        text = hex_address(target.label)
        return self._addresses(asking, [records.place(text)], self._choices.node_ttl_s) if text else None

    def _reverse(self, asking: QueryContext) -> Reply:
        """Answers with the nodes at an address, or with the services if no node matches."""
        cluster, address = asking.state.cluster, reverse_address(asking.question.name)
        if cluster is None or not address:
            return Reply(is_ours=False)  # a partial address exists, because longer names end in it
        place = cluster.datacenter.encode()
        names = [(*name.encode().split(b"."), b"node") for name in self._nodes_at(asking, address)]
        if not names:
            names = [(name.encode(), b"service") for name in self._services_at(asking, address)]
        if not names:
            return Reply(NXDOMAIN, is_ours=False)
        hosts = (
            records.absolute((*labels, place), records.wire_of(DOMAINS[0])) for labels in asking.some(names)
        )
        if asking.question.kind not in (PTR, ANY):
            return Reply()
        ttl_s = self._choices.node_ttl_s
        return Reply(answer=[records.name_record(ASKED, PTR, ttl_s, host) for host in hosts if host])

    def _nodes_at(self, asking: QueryContext, address: str) -> list[str]:
        found = self._directory.nodes_at(asking.state, address, asking.now_s)
        return [name for name in found if _readable(asking.caller, name)]

    def _services_at(self, asking: QueryContext, address: str) -> list[str]:
        found = self._directory.services_at(asking.state, address, asking.now_s)
        return [
            name
            for name, on in found.items()
            if asking.caller.may.allows("service", name, Access.READ)
            and any(_readable(asking.caller, node) for node in on)
        ]

    # The domain itself

    def _apex(self, asking: QueryContext, target: Target) -> Reply:
        reply, kind = Reply(), asking.question.kind
        if kind in (SOA, ANY):
            reply.answer.append(records.soa_record(target.domain, int(asking.now_s), ASKED))
        if kind in (SOA, NS, ANY):
            section = reply.authority if kind == SOA else reply.answer
            self._add_name_servers(asking, target, section, reply.additional)
        return reply

    def _add_name_servers(
        self, asking: QueryContext, target: Target, section: list[Record], additional: list[Record]
    ) -> None:
        domain, ttl_s = records.wire_of(target.domain), self._choices.node_ttl_s
        for node in self._name_servers(asking):
            if host := host_of(node):
                name, address = host.under(domain), records.packed(node.address)
                section.append(records.name_record(ASKED, NS, ttl_s, name))
                if address:
                    additional.append(records.address_record(name, ttl_s, address))

    def _name_server(self, asking: QueryContext) -> Reply | None:
        """`ns`, the host that the SOA names: any of the servers."""
        places = [records.node_place(node) for node in self._name_servers(asking)]
        return self._addresses(asking, places, self._choices.node_ttl_s) if places else None

    def _name_servers(self, asking: QueryContext) -> list[Node]:
        """Nodes of healthy servers of this cluster."""
        rows = asking.some(self._told(asking, SERVER_SERVICE))[:NAME_SERVERS_MAX]
        return [node for row in rows if (node := asking.state[NODES].get((row.node,)))]


def _ttl_s(text: str, otherwise_s: int) -> int:
    """Parses a prepared query's TTL. A missing or invalid duration gives `otherwise_s`."""
    try:
        return int(min(max(parse_duration_s(text), 0), TTL_MAX_S)) if text else otherwise_s
    except InvalidDuration:
        return otherwise_s


def _readable(caller: Caller, node: str) -> bool:
    return caller.may.allows("node", node, Access.READ)
