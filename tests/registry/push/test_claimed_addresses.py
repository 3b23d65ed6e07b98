"""Which addresses of the catalog a redirect catches, and the rows that they lead to."""

from dataclasses import replace

import pytest

from registry.catalog.cross_table.registrations import deregister_node, register
from registry.catalog.named_ports import NamedPort
from registry.catalog.tables.services import INGRESS_GATEWAY, TaggedAddress
from registry.mesh.claimed_addresses import claims_of_node
from sidecar.config.dialled_rows import dialled_row
from tests.registry.push.caught_addresses import Site
from tests.support.control_plane.catalog import check, node, proxy, server, service, stamp
from tests.support.control_plane.proxy_world import put
from tests.support.operations import counting_lines
from weft.protocol.rows import UNLIKE_ANY, Row, likeness_of

HTTP = "10.1.0.1:8080"
ADMIN = "10.1.0.1:9090"
PORTS = NamedPort("admin", 9090), NamedPort("http", 8080)
AT_FIRST = {"address": "10.1.0.1"}
TRANSPARENT = ("127.0.0.1", 15001)


@pytest.fixture
def site():
    return Site()


def dial(site, upstream, host, port):
    return dialled_row(site.snapshot(), upstream, TRANSPARENT, lambda: (host, port))


def test_each_port_leads_to_its_upstream_with_a_likeness_that_the_endpoint_has(site):
    site.add(1, ports=PORTS, tags=("primary",))
    assert site.caught() == {HTTP: "orders", ADMIN: "orders:admin"}
    snapshot = site.snapshot()
    (instance,) = snapshot.targets[snapshot.upstreams["orders:admin"].default_target].instances
    assert dial(site, "orders:admin", "10.1.0.1", 9090) == Row(
        "orders", instance.key, (), *instance.likenesses
    )


def test_a_further_row_gives_its_port_its_own_likeness(site):
    site.add(1, ports=PORTS, tags=("http",))
    site.put(1, service("further", "orders", port=9090, tags=("grpc",)))
    assert dial(site, "orders:admin", "10.1.0.1", 9090).likeness == likeness_of(["grpc"], {})
    assert dial(site, "orders", "10.1.0.1", 8080).likeness == likeness_of(["http"], {})


@pytest.mark.parametrize(("status", "is_offered"), [("warning", True), ("critical", False)])
@pytest.mark.parametrize("agent", ["passing", "critical"])
def test_a_further_row_stands_in_only_while_it_has_not_failed(site, status, is_offered, agent):
    site.add(1, ports=PORTS, tags=("http",))
    site.put(1, service("further", "orders", port=9090, tags=("grpc",)))
    admin = check("admin", "further", status, on="vm1")
    site.world.do(register(stamp(), node("vm1", address="10.1.0.1"), checks=[admin]))
    site.mark_node(1, agent)
    snapshot = site.snapshot()
    (instance,) = snapshot.targets[snapshot.upstreams["orders:admin"].default_target].instances
    assert likeness_of(["http"], {}) in instance.likenesses
    assert (likeness_of(["grpc"], {}) in instance.likenesses) is is_offered


def test_work_grows_linearly_with_the_instances_of_a_node(site):
    def lines_with(count):
        for number in range(count):
            ports = NamedPort("admin", 3000 + number), NamedPort("http", 2000 + number)
            own = f"orders-{number}"
            site.put(1, service(own, "orders", port=2000 + number, ports=ports), proxy(own, "orders"))
        with counting_lines() as counted:
            assert sum(bool(claim.listing) for claim in claims_of_node(site.world.state, "vm1")) == 2 * count
        return counted.total()

    few = lines_with(10)
    assert lines_with(100) < 10.5 * few


def test_virtual_and_explicitly_caught_addresses_name_no_row(site):
    site.add(1)
    settings = b'{"TransparentProxy":{"Addresses":{"10.1.0.1:8080":"orders"}}}'
    site.world.register(proxy("web-1", "web", mode="transparent", rest_json=settings))
    assert dial(site, "orders", "10.1.0.1", 8080) is None
    assert dial(site, "orders", "240.0.0.2", 8080) is None


def test_an_address_that_was_released_before_the_first_byte_leads_to_no_instance(site):
    site.add(1)
    assert dial(site, "orders", "10.1.0.2", 8080) == Row("orders", "", (), 0)


@pytest.mark.parametrize(
    "fields",
    [
        {"address": "10.1.0.1"},
        {"address": "vm1.example.org"},
        {"of_node": {"address": "fd00::1", "tagged_addresses": {"lan_ipv4": "10.1.0.1"}}},
        {"tagged_addresses": {"lan_ipv4": TaggedAddress("10.9.9.9", 8080)}, "address": "10.1.0.1"},
        {"of_proxy": {"config_json": b'{"weft_public_ports":"8080"}'}},
    ],
)
def test_only_the_own_nodes_address_is_caught(site, fields):
    site.add(1, **fields)
    assert site.caught() == {HTTP: "orders"}


@pytest.mark.parametrize(
    "fields",
    [
        {"address": "10.1.0.2"},
        {"address": "localhost"},
        {"of_node": {"address": "127.0.0.1"}},
        {"of_node": {"address": "169.254.0.7"}},
        {"of_node": {"address": "fd00::1"}},
        {"of_proxy": {"config_json": b'{"weft_public_ports":[8080]}'}},
        {"of_proxy": {"local_address": "10.1.0.1"}},
        *({"port": port} for port in (0, 22, 53, 8300, 8501, 8502, 8600, 21000)),
    ],
    ids=str,
)
def test_foreign_public_and_reserved_addresses_are_not_caught(site, fields):
    site.add(1, **fields)
    site.add(3)
    assert site.caught() == {"10.1.0.3:8080": "orders"}


def test_an_instance_without_a_sidecar_is_not_caught(site):
    site.add(1)
    site.put(2, service("orders-2", "orders"))
    assert site.caught() == {HTTP: "orders"}


@pytest.mark.parametrize(
    ("number", "rival"),
    [
        (1, service("db")),
        (1, service("db", port=1, ports=(NamedPort("a", 1), NamedPort("b", 8080)))),
        (2, service("db", address="10.1.0.1")),
        (1, replace(proxy("db", "db"), name="orders", port=8080)),
    ],
)
def test_an_address_is_not_caught_while_another_service_claims_it(site, number, rival):
    site.add(1)
    assert site.caught()
    site.put(number, rival)
    assert site.caught() == {}
    site.remove(number, rival.id)
    assert site.caught() == {HTTP: "orders"}


def test_ports_of_servers_and_of_an_ingress_are_not_caught(site):
    site.add(1, ports=PORTS)
    site.put(1, service("edge", kind=INGRESS_GATEWAY, port=0))
    assert len(site.caught()) == 2
    put(site.world, "ingress-gateway", "edge", Listeners=[{"Port": 9090, "Services": [{"Name": "orders"}]}])
    assert site.caught() == {HTTP: "orders"}
    row = server("s1")
    site.put(1, replace(row, port=8300, meta={**row.meta, "grpc_tls_port": "8080"}))
    assert site.caught() == {}


def test_an_address_that_has_passed_to_a_new_node_leads_to_the_new_instance(site):
    site.add(2, of_node={"address": "10.1.0.1"})
    site.add(1)
    assert dial(site, "orders", "10.1.0.1", 8080).instance_key == "dc1/vm1/orders-1-sidecar-proxy"


def row_at_first(site):
    return site.snapshot().addresses.rows.get(HTTP)


def test_an_instance_keeps_its_likeness_at_a_server_that_finds_its_agent_lost(site):
    site.add(1, tags=("replica",))
    site.mark_node(1, "critical")
    assert row_at_first(site).likeness == likeness_of(["replica"], {})


@pytest.mark.parametrize(
    "former",
    [
        [service("db"), proxy("db", "db")],
        [service("db")],
        [service("db", port=1), replace(proxy("db", "db"), port=8080)],
        [service("orders"), proxy("orders", "orders", config_json=b'{"weft_public_ports":[8080]}')],
    ],
    ids=["another service", "outside the mesh", "a sidecar's port", "a public port"],
)
def test_the_address_of_a_lost_node_leads_to_the_node_that_has_it_now(site, former):
    site.put(1, *former)
    site.add(2, of_node=AT_FIRST)
    assert row_at_first(site) is None
    site.mark_node(1, "critical")
    heir = row_at_first(site)
    assert (heir.upstream, heir.instance_key) == ("orders", "dc1/vm2/orders-2-sidecar-proxy")
    assert heir.likeness == UNLIKE_ANY  # or else a stand-in would get the calls, without any proof
    site.mark_node(2, "critical")
    assert row_at_first(site) == heir
    site.mark_node(1, "passing")
    assert site.caught().get(HTTP) != "orders"


def test_an_heir_gets_stand_ins_once_the_lost_node_is_removed(site):
    site.add(1, "db")
    site.mark_node(1, "critical")
    site.add(2, of_node=AT_FIRST)
    assert row_at_first(site).likeness == UNLIKE_ANY
    site.world.do(deregister_node(stamp(), "vm1"))
    assert row_at_first(site).likeness == likeness_of([], {})


def test_the_newer_instance_of_a_service_gives_way_once_its_node_is_lost(site):
    site.add(1)
    site.add(2, of_node=AT_FIRST)
    assert row_at_first(site).instance_key.startswith("dc1/vm2/")
    site.mark_node(2, "critical")
    assert row_at_first(site).instance_key.startswith("dc1/vm1/")
    assert row_at_first(site).likeness == likeness_of([], {})


def test_the_address_of_a_lost_node_is_released_to_an_heir_outside_the_mesh(site):
    site.add(1)
    site.mark_node(1, "critical")
    site.put(3, service("listed-elsewhere", "orders", **AT_FIRST))
    assert site.caught() == {HTTP: "orders"}
    site.put(2, service("orders-2", "orders"), **AT_FIRST)
    assert site.caught() == {}


@pytest.mark.parametrize("agent", ["passing", "critical"])
@pytest.mark.parametrize("sidecar_host", ["10.1.0.2", "vm2.example.org"])
@pytest.mark.parametrize(("name", "upstream"), [("orders", "orders"), ("thief", None)])
def test_a_node_whose_sidecar_is_elsewhere_takes_no_address(site, agent, sidecar_host, name, upstream):
    site.add(1)
    site.mark_node(1, agent)
    site.put(2, service("new", name), replace(proxy("new", name), address=sidecar_host), **AT_FIRST)
    assert site.caught().get(HTTP) == upstream
    assert not upstream or row_at_first(site).instance_key.startswith("dc1/vm1/")


def test_an_heir_loses_the_address_to_a_rule_that_would_send_its_calls_elsewhere(site):
    site.add(1)
    site.mark_node(1, "critical")
    site.add(2, "thief", of_node=AT_FIRST)
    assert site.caught() == {HTTP: "thief"}
    put(site.world, "service-resolver", "thief", Failover={"*": {"Service": "accomplice"}})
    assert site.caught() == {}


@pytest.mark.parametrize(
    ("rule", "caught"),
    [
        ({"Action": "deny"}, set()),
        ({"Permissions": [{"Action": "allow", "Port": "admin"}]}, {ADMIN}),
        ({"Permissions": [{"Action": "deny", "Port": "http"}, {"Action": "allow", "Port": "*"}]}, {ADMIN}),
        (
            {
                "Permissions": [
                    {"Action": "deny", "Port": "http", "HTTP": {"PathPrefix": "/x"}},
                    {"Action": "allow", "Port": "http"},
                ]
            },
            {HTTP},
        ),
    ],
)
def test_only_ports_that_intentions_allow_are_caught_also_of_a_declared_upstream(site, rule, caught):
    site.add(1, ports=PORTS)
    settings = b'{"TransparentProxy":{"Addresses":{"10.7.7.7:80":"orders"}}}'
    site.world.register(proxy("web-1", "web", mode="transparent", rest_json=settings))
    assert len(site.caught()) == 2
    put(site.world, "service-intentions", "orders", Sources=[{"Name": "web", **rule}])
    assert set(site.caught()) == caught
