"""Answers one DNS question from one state of the catalog, for one caller. Sans-IO.

An answer lists passing and warning instances in random order. As in health/service, the caller sees an
instance only if it may read both the service and the node. A name without visible records gets NXDOMAIN. A
name with records of other types only gets NODATA. Both carry the domain's SOA (RFC 2308).
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from dns.rcode import NXDOMAIN, REFUSED, SERVFAIL
from dns.rdatatype import AAAA, ANY, CNAME, NS, PTR, SOA, SRV, TXT, A

from weft.answers.catalog import PreparedQueryService
from weft.kernel.durations import InvalidDuration, parse_duration_s
from weft.protocol.instance_names import service_of
from weft.protocol.peers import qualified

from ..acl.access import Access
from ..acl.caller import Caller
from ..acl.imports import may_read_imported
from ..catalog import distance, query_rows
from ..catalog.imported import PeerCatalogs, fail_over
from ..catalog.servers import SERVER_SERVICE
from ..catalog.state import State
from ..catalog.tables.checks import PASSING
from ..catalog.tables.imported_services import IMPORTED_SERVICES
from ..catalog.tables.nodes import NODES, Node
from ..catalog.tables.peerings import established_peer
from ..catalog.tables.prepared_queries import find_query
from ..catalog.tables.virtual_addresses import instance_address, virtual_address
from . import records
from .completion import add_host_records, unresolved_hosts
from .directory import Directory
from .instances import Instance, Instances, ingress_listeners, node_host, to_instances
from .limits import LOOKUPS_MAX
from .names import DOMAINS, Aliases, Kind, Target, fold_case, hex_address, parse_name, reverse_address
from .records import QNAME, HostAddress, Question, Record, Reply

NAME_SERVERS_MAX = 3  # NS records per answer, as in Consul
TTL_MAX_S = 2**31 - 1  # RFC 2181, 8
_IMPORT_RIGHTS = {
    Kind.EMPTY: ("service",),
    Kind.VIRTUAL: ("service",),
    Kind.SERVICE: ("service", "node"),
    Kind.CONNECT: ("service", "node"),
    Kind.NODE: ("node",),
    Kind.ADDRESS: ("node",),
}
"""For each kind of DNS name that can refer to a peer, the ACL resources that need read access."""


@dataclass(frozen=True, slots=True)
class AnswerOptions:
    only_passing: bool = False  # omit instances whose health status is "warning"
    node_ttl_s: int = 0
    service_ttl_s: int = 0
    aliases: Aliases = field(default_factory=dict)


class QueryContext(NamedTuple):
    """The inputs of one answer. `now_s` is Unix time, and `random` returns a random number in [0, 1). No more
    than `answers_max` records fit into the response."""

    state: State
    caller: Caller
    question: Question
    now_s: float
    random: Callable[[], float]
    answers_max: int
    owner: Callable[[str], Caller | None]  # resolves a prepared query's token by its accessor id
    node: str = ""  # the node that received the question, for `Near: _agent`
    in_order: bool = False  # True keeps the records in order, instead of shuffling them

    def sample[T](self, rows: Iterable[T]) -> list[T]:
        """Picks up to `answers_max` rows by a partial Fisher-Yates shuffle, unless `in_order` is set."""
        left = list(rows)
        count = min(self.answers_max, len(left))
        if self.in_order:
            return left[:count]
        for at in range(count):
            other = at + int(self.random() * (len(left) - at))
            left[at], left[other] = left[other], left[at]
        return left[:count]


class Catalog:
    def __init__(self, options: AnswerOptions) -> None:
        self._options = options
        self._directory = Directory()
        self._instances = Instances()
        self._peers = PeerCatalogs()

    def answer(self, context: QueryContext) -> Reply:
        """Answers the question, and adds the catalog's addresses for any CNAME or SRV targets."""
        question = context.question
        reply = self._lookup(context)
        kind = ANY if question.kind == SRV else question.kind
        visited: set[bytes] = set()
        while hosts := [
            host for host in unresolved_hosts(question, reply) if records.to_wire(host) not in visited
        ]:
            for host in hosts:
                if len(visited) >= LOOKUPS_MAX:
                    return reply
                visited.add(records.to_wire(host))
                host_reply = self._lookup(context._replace(question=Question(host, kind)))
                reply = add_host_records(question, reply, host, host_reply)
        return reply

    def _lookup(self, context: QueryContext) -> Reply:
        name = context.question.name
        aliases = self._options.aliases
        if aliases and name in aliases:  # omit our SOA record, because the alias is in another zone
            return replace(self._answer(context, parse_name(aliases[name])), authority=[])
        return self._answer(context, parse_name(name))

    def _answer(self, context: QueryContext, target: Target) -> Reply:
        if target.kind is Kind.FOREIGN:
            return Reply(REFUSED, is_ours=False)
        if target.kind is Kind.REVERSE:
            return self._answer_ptr(context)
        cluster = context.state.cluster
        if cluster is None:
            return Reply(SERVFAIL)  # the cluster is not initialised yet
        here = target.datacenter in (b"", fold_case(cluster.datacenter))
        reply = None
        if here and target.peer:
            reply = self._find_imported(context, target, target.peer)
        elif here:
            reply = self._find_local(context, target)
        elif target.kind in (Kind.VIRTUAL, Kind.EMPTY) and not target.peer:
            # In a name such as `orders.virtual.west`, the datacenter label names a peer.
            reply = self._find_imported(context, target, target.datacenter)
        if reply is None:
            reply = Reply(NXDOMAIN)
        if not reply.answer and not reply.authority:
            reply.authority.append(records.soa_record(target.domain, int(context.now_s)))
        return reply

    def _find_local(self, context: QueryContext, target: Target) -> Reply | None:
        """Answers a name from this datacenter's catalog. Returns None if the name does not exist."""
        match target.kind:
            case Kind.APEX:
                return self._answer_apex(context, target)
            case Kind.NAME_SERVER:
                return self._answer_name_server(context)
            case Kind.EMPTY:
                return Reply()
            case Kind.SERVICE:
                name = self._directory.service_name(context.state, target.label, context.now_s)
                return self._answer_service(context, target, self._visible_instances(context, name))
            case Kind.CONNECT:
                name = self._directory.connect_name(context.state, target.label, context.now_s)
                endpoints = self._visible_instances(context, name, in_mesh=True)
                return self._answer_service(context, target, endpoints)
            case Kind.INGRESS:
                return self._answer_ingress(context, target)
            case Kind.VIRTUAL:
                return self._answer_virtual(context, target)
            case Kind.INSTANCE:
                return self._answer_instance(context, target)
            case Kind.QUERY:
                return self._answer_prepared_query(context, target)
            case Kind.NODE:
                return self._answer_node(context, target)
            case Kind.ADDRESS:
                return self._answer_hex_address(context, target)
        return None

    # Peers

    def _find_imported(self, context: QueryContext, target: Target, peer_label: bytes) -> Reply | None:
        state = context.state
        peer = peer_label.decode(errors="replace")
        needs = _IMPORT_RIGHTS.get(target.kind)
        may = context.caller.may
        if not needs or not may_read_imported(may, *needs) or not established_peer(state, peer):
            return None
        name = target.label.decode(errors="replace")
        match target.kind:
            case Kind.EMPTY:
                return Reply()
            case Kind.ADDRESS:
                return self._answer_hex_address(context, target)
            case Kind.NODE:
                node = self._peers.for_peer(state, peer).find_node(name)
                return self._node_reply(context, node) if node else None
        if (peer, name) not in state[IMPORTED_SERVICES]:
            name, _ = self._peers.for_peer(state, peer).services.find(name)
        if target.kind is Kind.VIRTUAL:
            return self._virtual_reply(context, virtual_address(state, qualified(name, peer)))
        rows = self._instances.list_imported(state, peer, name, in_mesh=target.kind is Kind.CONNECT)
        return self._answer_service(context, target, self._filter_passing(rows))

    # Services

    def _visible_instances(
        self, context: QueryContext, name: str, *, in_mesh: bool = False
    ) -> list[Instance]:
        """Returns the service's healthy instances that the caller may read. With `in_mesh`, returns its mesh
        endpoints, for which the caller must also be able to read the service (as in health/connect)."""
        if in_mesh and not context.caller.may.allows("service", name, Access.READ):
            return []
        rows = self._instances.list_readable(context.state, name, context.caller.may, in_mesh=in_mesh)
        return self._filter_passing(rows)

    def _filter_passing(self, rows: list[Instance]) -> list[Instance]:
        return [row for row in rows if row.is_passing] if self._options.only_passing else rows

    def _answer_service(
        self, context: QueryContext, target: Target, rows: Sequence[Instance]
    ) -> Reply | None:
        if target.tag:
            rows = [row for row in rows if target.tag in row.tags]
        if target.port:
            rows = [
                row.with_port(port.port)
                for row in rows
                for port in row.ports
                if fold_case(port.name) == target.port
            ]
        return self._instances_reply(context, target, rows, self._options.service_ttl_s)

    def _answer_ingress(self, context: QueryContext, target: Target) -> Reply | None:
        """Answers with the service's ingress gateways. The caller needs the rights of health/ingress."""
        name = self._directory.service_name(context.state, target.label, context.now_s)
        may = context.caller.may
        if "@" in name or "/" in name or not may.allows("service", name, Access.READ):
            return None
        rows = [
            row
            for row in ingress_listeners(context.state, name)
            if may.allows("node", row.node, Access.READ) and may.allows("service", row.service, Access.READ)
        ]
        return self._answer_service(context, target, self._filter_passing(rows))

    def _answer_virtual(self, context: QueryContext, target: Target) -> Reply | None:
        """Answers with the service's virtual address, which does not depend on its instances."""
        name = self._directory.virtual_name(context.state, target.label, context.now_s)
        if "@" in name or "/" in name or not context.caller.may.allows("service", name, Access.READ):
            return None  # `orders@west` would find a peer's service, which needs other rights
        return self._virtual_reply(context, virtual_address(context.state, name))

    def _answer_instance(self, context: QueryContext, target: Target) -> Reply | None:
        name = self._directory.virtual_name(context.state, target.label, context.now_s)
        if not context.caller.may.allows("service", service_of(name), Access.READ):
            return None
        return self._virtual_reply(context, instance_address(context.state, name))

    def _virtual_reply(self, context: QueryContext, address: str) -> Reply | None:
        if not address:
            return None
        return self._ip_reply(context, [records.parse_host(address)], self._options.service_ttl_s)

    def _answer_prepared_query(self, context: QueryContext, target: Target) -> Reply | None:
        prepared = find_query(context.state, target.label.decode(errors="replace"))
        if prepared is None:
            return None
        caller = context.owner(prepared.query.owner) if prepared.query.owner else context.caller
        if caller is None:
            return None
        spec: PreparedQueryService = prepared.document["Service"]
        may = caller.may
        entries = [
            row
            for row in query_rows.matching_instances(context.state, spec)
            if may.allows("node", row.node.name, Access.READ)
            and may.allows("service", row.service.name, Access.READ)
        ]
        if self._options.only_passing:
            entries = [row for row in entries if row.status == PASSING]
        near = context.node if spec["Near"] == "_agent" else spec["Near"]
        peer = ""
        if not entries and may_read_imported(may, "service", "node"):
            only_passing = spec["OnlyPassing"] or self._options.only_passing
            ended = fail_over(context.state, spec | {"OnlyPassing": only_passing}, "")
            entries = list(ended.entries)
            peer = ended.peer
        elif near and _may_read_node(caller, near):  # needs read access, as sorting reveals where `near` is
            entries = distance.sort_by_distance(context.state, entries, near, context.random)
            context = context._replace(in_order=True)
        ttl_s = _parse_ttl_s(prepared.document["DNS"]["TTL"], self._options.service_ttl_s)
        return self._instances_reply(context, target, to_instances(entries, peer), ttl_s)

    def _instances_reply(
        self, context: QueryContext, target: Target, rows: Sequence[Instance], ttl_s: int
    ) -> Reply | None:
        if not rows:
            return None
        if any(row.on_node for row in rows):
            name = records.to_wire(context.question.name).lower()
            rows = [row.on_node if row.on_node and row.place.alias.lower() == name else row for row in rows]
        if context.question.kind == SRV:
            return self._srv_reply(context, target, rows, ttl_s)
        return self._ip_reply(context, [row.place for row in rows], ttl_s)

    def _srv_reply(
        self, context: QueryContext, target: Target, rows: Sequence[Instance], ttl_s: int
    ) -> Reply:
        reply = Reply()
        domain = records.to_wire(target.domain)
        glued: set[bytes] = set()
        for row in context.sample(rows):
            if row.host is None:
                continue  # the instance's address is not a valid DNS name
            host = row.host.fqdn(domain)
            reply.answer.append(records.srv_record(QNAME, ttl_s, row.srv, host))
            if host not in glued and row.place.plain:
                glued.add(host)
                reply.additional.append(records.address_record(host, ttl_s, row.place.plain))
        return reply

    def _ip_reply(self, context: QueryContext, places: Sequence[HostAddress], ttl_s: int) -> Reply:
        """Returns the hosts' A or AAAA records. If the hosts have only names, returns one CNAME, because a
        CNAME allows no other record beside it (RFC 1034, 3.6.2)."""
        kind = context.question.kind
        if kind not in (A, AAAA, ANY) and (kind != CNAME or any(place.plain for place in places)):
            return Reply()
        addresses = dict.fromkeys([place.address(kind) for place in places])
        addresses.pop(b"", None)
        if addresses:
            chosen = context.sample(addresses)
            return Reply(answer=[records.address_record(QNAME, ttl_s, address) for address in chosen])
        aliases = [place.alias for place in places if place.alias]
        if not aliases:
            return Reply()
        return Reply(answer=[records.name_record(QNAME, CNAME, ttl_s, context.sample(aliases)[0])])

    # Nodes and addresses

    def _answer_node(self, context: QueryContext, target: Target) -> Reply | None:
        node = self._directory.find_node(context.state, target.label, context.now_s)
        if node is None or not _may_read_node(context.caller, node.name):
            return None
        return self._node_reply(context, node)

    def _node_reply(self, context: QueryContext, node: Node) -> Reply:
        kind = context.question.kind
        ttl_s = self._options.node_ttl_s
        reply = self._ip_reply(context, [records.node_address(node)], ttl_s)
        if kind in (TXT, ANY) and not any(record.kind == CNAME for record in reply.answer):
            reply.answer += records.meta_records(ttl_s, node.meta)
        elif kind in (A, AAAA):
            reply.additional += records.meta_records(ttl_s, node.meta)
        return reply

    def _answer_hex_address(self, context: QueryContext, target: Target) -> Reply | None:
        text = hex_address(target.label)
        return self._ip_reply(context, [records.parse_host(text)], self._options.node_ttl_s) if text else None

    def _answer_ptr(self, context: QueryContext) -> Reply:
        cluster = context.state.cluster
        address = reverse_address(context.question.name)
        if cluster is None or not address:
            return Reply(is_ours=False)  # a partial address is an empty non-terminal: NODATA
        place = cluster.datacenter.encode()
        names = [(*name.encode().split(b"."), b"node") for name in self._nodes_at(context, address)]
        if not names:
            names = [(name.encode(), b"service") for name in self._services_at(context, address)]
        if not names:
            return Reply(NXDOMAIN, is_ours=False)
        chosen = context.sample(names)
        hosts = (records.encode_name((*labels, place), records.to_wire(DOMAINS[0])) for labels in chosen)
        if context.question.kind not in (PTR, ANY):
            return Reply()
        ttl_s = self._options.node_ttl_s
        return Reply(answer=[records.name_record(QNAME, PTR, ttl_s, host) for host in hosts if host])

    def _nodes_at(self, context: QueryContext, address: str) -> list[str]:
        names = self._directory.nodes_at(context.state, address, context.now_s)
        return [name for name in names if _may_read_node(context.caller, name)]

    def _services_at(self, context: QueryContext, address: str) -> list[str]:
        services = self._directory.services_at(context.state, address, context.now_s)
        return [
            name
            for name, on in services.items()
            if context.caller.may.allows("service", name, Access.READ)
            and any(_may_read_node(context.caller, node) for node in on)
        ]

    # The domain itself

    def _answer_apex(self, context: QueryContext, target: Target) -> Reply:
        reply = Reply()
        kind = context.question.kind
        if kind in (SOA, ANY):
            reply.answer.append(records.soa_record(target.domain, int(context.now_s), QNAME))
        if kind in (SOA, NS, ANY):
            section = reply.authority if kind == SOA else reply.answer
            self._add_name_servers(context, target, section, reply.additional)
        return reply

    def _add_name_servers(
        self, context: QueryContext, target: Target, section: list[Record], additional: list[Record]
    ) -> None:
        domain = records.to_wire(target.domain)
        ttl_s = self._options.node_ttl_s
        for node in self._name_servers(context):
            if host := node_host(node):
                name = host.fqdn(domain)
                address = records.pack_ip(node.address)
                section.append(records.name_record(QNAME, NS, ttl_s, name))
                if address:
                    additional.append(records.address_record(name, ttl_s, address))

    def _answer_name_server(self, context: QueryContext) -> Reply | None:
        """Answers `ns.DOMAIN`, the host in the SOA record, with the servers' addresses."""
        places = [records.node_address(node) for node in self._name_servers(context)]
        return self._ip_reply(context, places, self._options.node_ttl_s) if places else None

    def _name_servers(self, context: QueryContext) -> list[Node]:
        rows = context.sample(self._visible_instances(context, SERVER_SERVICE))[:NAME_SERVERS_MAX]
        return [node for row in rows if (node := context.state[NODES].get((row.node,)))]


def _parse_ttl_s(text: str, otherwise_s: int) -> int:
    try:
        return int(min(max(parse_duration_s(text), 0), TTL_MAX_S)) if text else otherwise_s
    except InvalidDuration:
        return otherwise_s


def _may_read_node(caller: Caller, node: str) -> bool:
    return caller.may.allows("node", node, Access.READ)
