"""Names of imported services, where both clusters have equal datacenter, node and service names."""

import pytest

from registry.acl.authorizer import Authorizer
from registry.acl.caller import Caller
from registry.acl.rules import parse_rules
from registry.catalog import snapshot
from registry.catalog.tables.virtual_addresses import enable_reuse_delay, virtual_address
from tests.support.control_plane.catalog import MemoryCatalog, check, proxy, service, stamp
from tests.support.control_plane.imports import PEER_ADDRESS, drop_peer, put_import
from tests.support.protocols.dns import Resolver, prepared, rcode, texts


@pytest.fixture
def world():
    made = MemoryCatalog.set_up()
    made.do(enable_reuse_delay(stamp()))
    made.register(service("orders-1", "orders"), proxy("orders-1", "orders"))
    put_import(made, "west", "orders", tags=("v1",))
    put_import(made, "west", "Stock", address="10.9.0.7")
    return made


@pytest.fixture
def ask(world):
    return Resolver(lambda: world.state).ask


@pytest.mark.parametrize(
    ("name", "address"),
    [
        ("orders.service", "10.0.0.1"),
        ("n1.node.dc1", "10.0.0.1"),
        ("orders.service.west.peer", PEER_ADDRESS),
        ("v1.orders.service.default.ns.WEST.peer", PEER_ADDRESS),
        ("_orders._v1.service.west.peer", PEER_ADDRESS),
        ("orders.connect.west.peer", PEER_ADDRESS),
        ("n1.node.west.peer", PEER_ADDRESS),
        ("stock.service.west.peer", "10.9.0.7"),
        ("orders.virtual.dc1", "240.0.0.1"),
        ("orders.virtual.west", "240.0.0.2"),
        ("stock.virtual.west.peer", "240.0.0.3"),
    ],
)
def test_local_and_peer_names_resolve_to_their_own_cluster(ask, name, address):
    assert texts(ask(f"{name}.consul")) == [address]


@pytest.mark.parametrize(
    "name",
    [
        *("stock.service", "orders.service.west", "orders.service.north.peer", "v2.orders.service.west.peer"),
        *("orders.virtual.north", "orders\\@west.virtual", "orders.query.west.peer", "n2.node.west.peer"),
        "orders.service.west.peer.dc2.dc",
    ],
)
def test_unknown_peer_names_get_nxdomain(ask, name):
    assert rcode(ask(f"{name}.consul")) == "NXDOMAIN"


@pytest.mark.parametrize("name", ["peer", "west.peer", "service.west.peer", "west", "virtual.west"])
def test_empty_non_terminals_get_noerror(ask, name):
    assert rcode(ask(f"{name}.consul")) == "NOERROR"


@pytest.mark.invariant("peer-names")
@pytest.mark.parametrize(("name", "address"), [("orders", PEER_ADDRESS), ("stock", "10.9.0.7")])
def test_imported_srv_target_resolves_to_peer_address(ask, name, address):
    (record,) = texts(ask(f"{name}.service.west.peer.consul", "SRV"))
    assert texts(ask(record.split()[-1])) == [address]


def test_peer_dns_answers_reflect_health_changes_and_peering_deletion(world, ask):
    assert texts(ask("orders.service.west.peer.consul"))
    put_import(world, "west", "orders", "critical")
    assert rcode(ask("orders.service.west.peer.consul")) == "NXDOMAIN"
    assert texts(ask("n1.node.west.peer.consul"))
    drop_peer(world, "west")
    assert rcode(ask("n1.node.west.peer.consul")) == "NXDOMAIN"


@pytest.mark.invariant("peer-names")
def test_imported_service_virtual_ip_is_local_and_not_reused_immediately(world):
    drop_peer(world, "west")
    assert not virtual_address(world.state, "orders@west")
    world.state = snapshot.decode(snapshot.encode(world.state))
    put_import(world, "north", "orders")
    put_import(world, "west", "orders")
    found = [virtual_address(world.state, it) for it in ("orders", "orders@west", "orders@north")]
    assert found == ["240.0.0.1", "240.0.0.2", "240.0.0.4"]


def test_existing_imports_get_virtual_addresses_when_enabled():
    world = MemoryCatalog.set_up()
    put_import(world, "west", "orders")
    world.do(enable_reuse_delay(stamp()))
    assert virtual_address(world.state, "orders@west") == "240.0.0.1"


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        ('service_prefix "orders" { policy = "read" }\nnode "n1" { policy = "read" }', "NXDOMAIN"),
        ('service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }', "NOERROR"),
        ('service "web" { policy = "write" }', "NOERROR"),
    ],
)
def test_acl_rule_for_local_service_does_not_cover_import(world, rules, code):
    world.do(
        prepared("q", {"Service": "Stock", "Failover": {"Targets": [{"Peer": "west", "Datacenter": ""}]}})
    )
    ask = Resolver(
        lambda: world.state, caller=Caller(Authorizer([parse_rules(rules)], default_allow=False))
    ).ask
    for name in ("orders.service.west.peer", "orders.virtual.west", "n1.node.west.peer", "q.query"):
        assert rcode(ask(f"{name}.consul")) == code, name


def test_a_prepared_query_fails_over_to_the_first_peer_with_instances(world, ask):
    put_import(world, "north", "orders", "critical", address="10.8.0.1")
    targets = [{"Peer": it, "Datacenter": ""} for it in ("nobody", "north", "west")]
    world.do(prepared("orders", {"Failover": {"Targets": targets}}))
    assert texts(ask("orders.query.consul")) == ["10.0.0.1"]
    world.register(check("down", "orders-1", "critical"))
    assert texts(ask("orders.query.consul", "SRV")) == ["1 1 8080 n1.node.west.peer.consul."]
