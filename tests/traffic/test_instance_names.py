"""`api/a` reaches the instance a, and no other."""

import asyncio
from dataclasses import replace

import pytest

from registry.catalog.cross_table.registrations import deregister_services, register
from registry.catalog.tables.services import Upstream
from registry.catalog.tables.virtual_addresses import enable_reuse_delay
from sidecar.config.traffic import Protocol
from tests.registry.dns.test_answer import resolver
from tests.registry.mesh.cluster_catalogs import ClusterCatalog
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks
from tests.support.control_plane.catalog import node, proxy, stamp
from tests.support.control_plane.changes import entry
from tests.support.protocols.dns import rcode, texts

DIRECTLY = {"TransparentProxy": {"DialedDirectly": True}}


async def test_instance_pinned_upstream_ignores_health_and_routes_but_enforces_intentions(mesh):
    await mesh.instances("ab")
    await mesh.caller("api/a")
    await mesh.client.put("/v1/agent/service/maintenance/a?enable=true")
    await mesh.write(entry("resolver", "api", Redirect={"Service": "other"}))
    assert {(await mesh.dial())[0] for _ in range(10)} == {"a"}
    await mesh.write(entry("intentions", "api", Sources=[{"Name": "web", "Action": "deny"}]))
    assert (await mesh.dial())[0] == ""


async def test_connection_to_unknown_instance_is_reset_immediately(mesh, virtual_clock):
    await mesh.instances("b")
    await mesh.caller("api/a")
    with virtual_clock.within(0.5), pytest.raises(ConnectionResetError):
        await (await mesh.dial())[1].read()


async def test_instance_pinned_upstream_connects_despite_failing_sidecar_health_checks(mesh):
    await mesh.instances("a")
    await mesh.caller("api/a")
    await mesh.write(entry("defaults", "api", HealthChecks=[{"HTTP": {"Path": "/poll"}}], **DIRECTLY))
    await asyncio.sleep(60)
    assert mesh.engines["a"].unhealthy_reason() and (await mesh.dial())[0] == "a"


@pytest.fixture
def site():
    made = ClusterCatalog("east")
    made.world.do(enable_reuse_delay(stamp()))
    made.world.register(proxy("web-1", "web", mode="transparent"), MEMBER)
    return made


MEMBER = proxy("m1", "db")


def test_instance_virtual_ip_is_same_in_dns_and_transparent_proxy_across_restart(site):
    def ask():
        return resolver(site.world).ask("M1.db.instance.consul")

    assert rcode(ask()) == "NXDOMAIN"
    site.put("service-defaults", "db", **DIRECTLY)
    (address,) = texts(ask())
    site.world.do(deregister_services(stamp(), MEMBER.node, [MEMBER.id]))
    assert texts(ask()) == [address]
    site.world.register(proxy("q", "db"), MEMBER)
    assert site.sidecar().upstreams["db/m1"].original_destinations == (address,)
    site.put("service-defaults", "db")
    assert rcode(ask()) == "NXDOMAIN" and "db/m1" not in site.sidecar().upstreams


def test_instance_id_used_on_two_nodes_resolves_to_neither(site):
    def instances():
        sidecar = site.sidecar()
        return sidecar.targets[sidecar.upstreams["db/m1"].default_target].instances

    site.world.register(proxy("web-1", "web", upstreams=(Upstream("db", 5000, destination_instance="m1"),)))
    assert len(instances()) == 1
    site.world.do(register(stamp(), node("n9"), [replace(MEMBER, node="n9")]))
    assert not instances()


async def test_upstream_to_unknown_instance_is_listed_by_dead_ends_endpoint(mesh):
    await mesh.instances("a")
    await mesh.caller("api/typo")
    assert [(it["Subset"], it["Callers"]) for it in await mesh.client.get("/v1/mesh/dead-ends")] == [
        ("_typo", ["web"])
    ]


async def test_caller_of_an_instance_speaks_http_only_while_the_rules_need_it(mesh):
    await mesh.instances("a")
    await mesh.caller("api/a")
    assert "api allows" in await mesh.explain("web", "api/a")
    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
    await mesh.write(entry("intentions", "api", Sources=[{"Name": "web", "Permissions": permissions}]))
    assert await mesh.call() == "a" and "api allows" in await mesh.explain("web", "api/a")
    assert (await mesh.dial())[0] == ""
    await mesh.write(entry("intentions", "api", Sources=[{"Name": "web", "Action": "allow"}]))
    assert (await mesh.dial())[0] == "a"


async def test_explain_shows_l7_permissions_rejecting_tcp(mesh):
    await mesh.instances("a")
    await mesh.caller("api/a")
    await mesh.write(entry("defaults", "web", UpstreamConfig={"Defaults": {"Protocol": "tcp"}}))
    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
    await mesh.write(entry("intentions", "api", Sources=[{"Name": "web", "Permissions": permissions}]))
    assert (await mesh.dial())[0] == "" and "accept only HTTP" in await mesh.explain("web", "api/a")


@pytest.mark.parametrize(
    ("kind", "name", "fields"),
    [
        ("service-defaults", "db", {"ExtAuthz": {"Service": "policy"}}),
        ("service-intentions", "db", {"JWT": asks()}),
        ("service-intentions", "*", {"JWT": asks()}),
    ],
)
def test_upstream_of_an_instance_detects_http_for_an_authorizer_or_a_jwt(site, kind, name, fields):
    site.world.register(proxy("web-1", "web", upstreams=(Upstream("db", 5000, destination_instance="m1"),)))
    site.put("jwt-provider", PROVIDER["Name"], **PROVIDER)
    assert site.sidecar().upstreams["db/m1"].protocol is Protocol.TCP
    site.put(kind, name, **fields)
    assert site.sidecar().upstreams["db/m1"].protocol is Protocol.UNKNOWN
