"""What mesh and egress gateways, and the callers of linked services, are told."""

from dataclasses import replace

import pytest

from registry.catalog.tables.checks import SERVICE_MAINTENANCE
from registry.catalog.tables.peerings import PEERINGS
from registry.catalog.tables.roots import ROOTS
from registry.catalog.tables.services import TERMINATING_GATEWAY
from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import entry_from_json
from tests.registry.mesh.cluster_catalogs import SUBSETS, WEST, ClusterCatalog, Gateway, fall_sick, joined
from tests.support.control_plane.catalog import check, proxy, root, service
from tests.support.control_plane.proxy_world import add_instance
from tests.support.control_plane.registry import mesh, running_registry
from tests.support.data_plane.resources import root_der
from tests.support.identity.pki import csr
from weft.pb.mesh.v1 import mesh_pb2


def exporting():
    east, west = joined()
    west.write(ROOTS, replace(root("west"), trust_domain=west.domain, certificate_der=root_der(west.domain)))
    west.gateway("192.0.2.1")
    west.sync(east)
    east.sync(west)
    return east, west, Gateway(west, "gateway")


@pytest.mark.invariant("failover")
def test_target_sni_routes_to_healthy_instances_of_subset():
    east, west, gateway = exporting()
    west.put("service-resolver", Subsets=SUBSETS, DefaultSubset="v2")
    east.sync(west)
    target = east.sidecar().targets[f"v2.{WEST}"]
    assert not target.is_stale
    east.lose(west)
    assert east.sidecar().targets[f"v2.{WEST}"].is_stale
    add_instance(west.world, "orders", 8, meta={"version": "v2"})
    add_instance(west.world, "orders", 9, meta={"version": "v1"})
    fall_sick(west, 2)
    assert [it.address.host for it in gateway.role().ours[target.sni].hops] == ["10.1.0.8"]


def test_gateway_routes_to_critical_instance_only_while_peering_is_live():
    east, west, gateway = exporting()
    well, sick = (it.sni for it in east.sidecar().targets[WEST].instances)
    fall_sick(west, 2)
    assert sick in gateway.role().ours
    west.lose(east)
    assert well in gateway.role().ours and sick not in gateway.role().ours
    west.sync(east)
    assert sick in gateway.role().ours


def test_mesh_gateway_picks_instance_when_imported_health_is_stale_and_failing():
    east, west, _ = exporting()
    fall_sick(west, 1, 2)
    east.sync(west)
    assert not any(it.healthy for it in east.sidecar().targets[WEST].instances)
    east.lose(west)
    target = east.sidecar().targets[WEST]
    assert {(it.healthy, it.sni) for it in target.instances} == {(True, target.sni)}


def test_draining_gateway_replica_stops_listening_unless_it_is_last():
    east, west, gateway = exporting()
    assert east.sidecar().targets[WEST].gateways[0].is_shared, "its balancer may know more replicas"
    maintenance = check(f"{SERVICE_MAINTENANCE}gateway", "gateway", "critical")
    west.gateway("192.0.2.1", name="second")
    east.sync(west)
    before = east.sidecar().targets[WEST]
    west.world.register(maintenance)
    east.sync(west)
    after = east.sidecar().targets[WEST]
    assert after.gateways == before.gateways and after.gateways[0].is_shared
    assert after.replicas < before.replicas and gateway.role().outside is None
    west.gateway("192.0.2.1", "critical", name="second")
    assert gateway.role().outside, "the last one serves to its end"


@pytest.mark.invariant("exports")
def test_mesh_gateway_routes_only_exported_services():
    east, west = joined()
    west.write(ROOTS, replace(root("west"), trust_domain=west.domain, certificate_der=root_der(west.domain)))
    west.gateway("192.0.2.1")
    gateway = Gateway(west, "gateway")
    west.sync(east)
    for number in (7, 8):
        west.world.register(proxy(f"orders-{number}", "orders"))
        east.sync(west)
        abroad = [it for it in east.sidecar().targets.values() if it.peer]
        told = {it.sni for target in abroad for it in (target, *target.instances)}
        assert told and set(gateway.role().ours) == told
    east.gateway("192.0.2.2")
    west.sync(east)
    assert [str(hop.address) for it in gateway.role().peers.values() for hop in it.hops] == ["192.0.2.2:8444"]
    west.put("service-resolver", Failover={"*": {"Service": "audit"}})
    assert set(gateway.role().ours) == told, "audit is not exported"
    west.export("orders", "audit")
    assert set(gateway.role().ours) > told
    west.export("orders")
    assert set(gateway.role().ours) == told
    west.export("orders", to="north")
    assert not gateway.role().ours
    west.export("orders")
    assert gateway.role().exported == {"orders"}
    west.write(PEERINGS, west.world.state[PEERINGS].get(("east",)), delete=True)
    assert not gateway.role().ours and not gateway.role().peers


async def test_a_mesh_gateway_gets_no_leaf():
    async with running_registry() as client, client.channel() as channel:
        credential = await client.credential({"Kind": "mesh-gateway", "Name": "gateway", "Port": 8443})
        request = mesh_pb2.SignCertificateRequest(csr_der=csr())
        proof = [("weft-credential", f"{credential.instance_key} {credential.secret}")]
        answer = await mesh(channel).SignCertificate(request, metadata=proof)
    assert answer.not_needed and not answer.chain_der


@pytest.fixture
def site():
    """web's calls to orders lead to pay, which is outside."""
    site = ClusterCatalog("east")
    site.world.register(service("out", kind=TERMINATING_GATEWAY), service("pay", address="api.pay.example"))
    site.put("service-resolver", Redirect={"Service": "pay"})
    site.sidecar()
    site.put("terminating-gateway", "out", Services=[{"Name": "*"}, {"Name": "audit"}])
    return site


def pay(snapshot):
    return next(it for it in snapshot.targets.values() if it.service == "pay")


def test_callers_use_egress_gateway_until_service_has_sidecars(site):
    gateway, target = Gateway(site, "out"), pay(site.sidecar())
    assert target.spiffe_id.service == "out"
    assert gateway.role().services[target.instances[0].sni].authority == b"api.pay.example:8080"
    site.world.register(proxy("pay", "pay"))
    assert pay(site.sidecar()).spiffe_id.service == "pay"
    assert not gateway.role().services


def test_egress_gateway_endpoint_reflects_health_of_external_service(site):
    assert pay(site.sidecar()).instances[0].healthy
    site.world.register(check("alive", "pay", "critical"))
    assert not pay(site.sidecar()).instances[0].healthy


def test_subset_has_its_own_sni_and_instances(site):
    gateway = Gateway(site, "out")
    site.world.register(service("pay-2", "pay", meta={"v": "2"}))
    gateway.role()
    site.put("service-resolver", "pay", DefaultSubset="v2", Subsets={"v2": {"Filter": "Service.Meta.v == 2"}})
    linked = gateway.role().services[pay(site.sidecar()).instances[0].sni]
    assert [it.key for it in linked.target.instances] == ["dc1/n1/pay-2"]


@pytest.mark.parametrize(
    ("services", "said"),
    [
        ([{}], "Name"),
        ([{"Name": "consul"}], "is reserved"),
        ([{"Name": "a"}, {"Name": "a"}], "twice"),
        ([{"Name": "a", "SNI": "a.example"}], "no TLS"),
        ([{"Name": "a", "CAFile": "ca", "SNI": "https://a"}], "must be a host name"),
        ([{"Name": "a", "CAFile": "ca", "CertFile": "c"}], "KeyFile"),
    ],
)
def test_invalid_terminating_gateway_entry_is_rejected(services, said):
    with pytest.raises(InvalidEntry, match=said):
        entry_from_json({"Kind": "terminating-gateway", "Name": "out", "Services": services})
