"""The matrix of DNS: every kind of name, every type of record, every kind of caller.

Made from the enumerations, so that a new kind of name without a rule fails. What a caller may not read is
answered byte for byte as if it were not there.
"""

import dns.message
import dns.rcode
import pytest
from dns.rdatatype import RdataType

from registry.acl.caller import UNRESTRICTED, Caller
from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.state import State
from registry.catalog.tables.cluster import init_cluster
from registry.catalog.tables.virtual_addresses import enable_addresses
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.dns.answer import AnswerOptions
from registry.dns.message import Transport
from registry.dns.names import Kind
from registry.dns.resolver import Denial, DnsResolver
from registry.identity.errors import TokenUnknown
from tests.support.control_plane.catalog import CLUSTER, MemoryCatalog, proxy, service, stamp
from tests.support.protocols.dns import caller, nobody, prepared

NAMES: dict[Kind, tuple[str, ...]] = {
    Kind.APEX: ("consul", "weft"),
    Kind.EMPTY: ("service.consul", "node.dc1.consul"),
    Kind.NAME_SERVER: ("ns.consul",),
    Kind.SERVICE: ("web.service.consul", "v1.web.service.dc1.consul", "_web._tcp.service.consul"),
    Kind.CONNECT: ("web.connect.consul",),
    Kind.QUERY: ("q.query.consul",),
    Kind.NODE: ("n1.node.consul",),
    Kind.ADDRESS: ("0a010002.addr.dc1.consul",),
    Kind.REVERSE: ("1.0.0.10.in-addr.arpa", "2.0.1.10.in-addr.arpa"),
    Kind.VIRTUAL: ("web.virtual.consul", "web.virtual.dc1.dc.weft"),
    Kind.INSTANCE: ("web-1.web.instance.consul",),
    Kind.INGRESS: ("web.ingress.consul",),
    Kind.NOTHING: ("web.nothing.consul",),
    Kind.FOREIGN: ("example.org",),
}
TELLS = set(Kind) - {Kind.EMPTY, Kind.ADDRESS, Kind.NOTHING, Kind.FOREIGN}
"""Kinds whose answers hold something of the catalog."""

NOW_S = 1e6
DENY = """
service_prefix "" { policy = "deny" }
node_prefix "" { policy = "deny" }
"""
READ = """
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
"""


DENIED = {
    "no token": caller(""),
    "deny": caller(DENY),
    "of another service": caller('service "db" { policy = "write" }'),
    "of no node": caller('service_prefix "" { policy = "read" }'),
    "write of something else": caller('key_prefix "" { policy = "write" } operator = "write" acl = "write"'),
}
ALLOWED = {
    "read": caller(READ),
    "write": caller(READ.replace("read", "write")),
    "management": UNRESTRICTED,
}


def filled() -> State:
    world = MemoryCatalog.set_up()
    world.register(service("web-1", "web", tags=("v1",)), service("web-2", "web", address="10.1.0.2"))
    world.register(proxy("web-1", "web"), service("consul", "consul"))
    world.do(prepared("q", {"Service": "web"}))
    world.register(service("edge", kind="ingress-gateway"))
    edge = {
        "Kind": "ingress-gateway",
        "Name": "edge",
        "Listeners": [{"Port": 80, "Services": [{"Name": "web"}]}],
    }
    for it in edge, {"Kind": "service-defaults", "Name": "web", "TransparentProxy": {"DialedDirectly": True}}:
        world.do(set_config_entry(stamp(), encode_entry(entry_from_json(it))))
    world.do(enable_addresses(stamp()))
    return world.state


def empty() -> State:
    """A cluster with a name, and nothing in it."""
    world = MemoryCatalog()
    world.do(init_cluster(stamp(), CLUSTER))
    return world.state


FULL, EMPTY = filled(), empty()


def ask(state: State, who: Caller | None, name: str, kind: RdataType) -> bytes | Denial:
    def found(_: State) -> Caller:
        if who is None:
            raise TokenUnknown("ACL not found")
        return who

    dns_resolver = DnsResolver(
        AnswerOptions(), lambda: state, found, nobody, lambda: NOW_S, lambda: 0.0, recursion=False
    )
    answer = dns_resolver.resolve(dns.message.make_query(name, kind, id=1).to_wire(), Transport.TCP)
    assert isinstance(answer, bytes | Denial)
    return answer


CASES = [(kind, name, asked) for kind in Kind for name in NAMES.get(kind, ()) for asked in RdataType]


def test_acl_matrix_covers_every_kind_of_dns_name() -> None:
    assert set(NAMES) == set(Kind)


@pytest.mark.invariant("rights")
@pytest.mark.system
def test_denied_caller_gets_same_answers_as_empty_catalog() -> None:
    for kind, name, asked in CASES:
        nothing = ask(EMPTY, UNRESTRICTED, name, asked)
        for who, may in DENIED.items():
            if kind in (Kind.VIRTUAL, Kind.INSTANCE) and who == "of no node":
                continue  # the address is the service's, and of no node
            assert ask(FULL, may, name, asked) == nothing, f"{kind.name} {name} {asked.name}: {who}"


@pytest.mark.system
def test_allowed_caller_gets_same_answers_as_without_acls() -> None:
    for kind, name, asked in CASES:
        everything = ask(FULL, UNRESTRICTED, name, asked)
        for who, may in ALLOWED.items():
            assert ask(FULL, may, name, asked) == everything, f"{kind.name} {name} {asked.name}: {who}"


@pytest.mark.parametrize("kind", Kind, ids=lambda it: it.name)
def test_only_expected_name_kinds_depend_on_catalog(kind: Kind) -> None:
    """Or the two tests above would hold for a name that nothing is said of."""
    tells = any(
        ask(FULL, UNRESTRICTED, name, asked) != ask(EMPTY, UNRESTRICTED, name, asked)
        for name in NAMES[kind]
        for asked in RdataType
    )
    assert tells == (kind in TELLS)


def test_unknown_token_gets_refused_for_every_query() -> None:
    for kind, name, asked in CASES:
        found = ask(FULL, None, name, asked)
        if isinstance(found, bytes):  # no question at all: not one of its kind is asked of the catalog
            assert dns.message.from_wire(found).rcode() != dns.rcode.NOERROR, (kind, name, asked)
            continue
        assert dns.message.from_wire(found.answer).rcode() == dns.rcode.REFUSED
        assert (found.question.name.to_text(True), found.reason) == (name, "ACL not found")
