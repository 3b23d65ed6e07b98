"""Which endpoints are unknown rather than critical, at home and in a peer."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from registry.catalog.tables.checks import NODE_ALIVE_ID, NODE_MAINTENANCE, CheckDefinition
from registry.config_entries.routing import Subset
from registry.local_services.alias import aggregate_status
from registry.measurements.monitored import Version
from registry.mesh.endpoints import endpoint_health, endpoints
from registry.mesh.gateways.egress_links import external_endpoints
from registry.rollouts.canary.runner import _serves_unchecked, has_instances
from tests.registry.mesh.cluster_catalogs import HOME, WEST, ClusterCatalog, Gateway, joined
from tests.support.control_plane.catalog import check
from weft.kernel.codes import Code
from weft.protocol.check_outputs import code_of_output, ttl_expired

LOST = check(NODE_ALIVE_ID, "", "critical")
EXPIRED = check("ttl", "orders-1", "critical", output=ttl_expired(is_agent_away=True))

CODED = replace(EXPIRED, output="in other words", code="agent_away")
IMITATED = replace(EXPIRED, code="other")


def fail(world, number, *checks):
    node = f"orders{number}"
    world.register(*(replace(it, node=node) for it in checks), on=node)


def lose_both(world):
    fail(world, 1, LOST)
    fail(world, 2, LOST, check("app", "orders-2", "critical"))


def verdict(it):
    return "healthy" if it.healthy else "unknown" if it.is_unknown else "critical"


@pytest.mark.parametrize(
    ("checks", "usually", "only_passing"),
    [
        ([LOST], "unknown", "unknown"),
        ([EXPIRED], "unknown", "unknown"),
        ([CODED], "unknown", "unknown"),
        ([IMITATED], "critical", "critical"),
        ([LOST, check("app", "orders-1", "warning")], "unknown", "critical"),
        ([LOST, check("app", "orders-1", "critical")], "critical", "critical"),
        ([LOST, check("disk", "", "critical")], "critical", "critical"),
    ],
)
def test_only_the_agents_absence_makes_an_endpoint_unknown(checks, usually, only_passing):
    world = ClusterCatalog("east").world
    fail(world, 1, *checks)
    assert verdict(endpoints(world.state, "orders").endpoints[0]) == usually
    assert verdict(endpoints(world.state, "orders", Subset(only_passing=True)).endpoints[0]) == only_passing
    assert bool(endpoint_health(world.state, "orders")[0].out) is (usually == "critical")


def test_egress_gateway_uses_an_unknown_external_instance_only_as_the_last_resort():
    world = (site := ClusterCatalog("east")).world

    def healthy():
        return [it.service_id for it in external_endpoints(world.state, "orders", "") if it.healthy]

    fail(world, 1, LOST)
    assert healthy() == ["orders-2"]
    lose_both(world)
    assert healthy() == ["orders-1"]
    site.put("service-resolver", Failover={"*": {"Service": "spare"}})
    assert healthy() == []


def test_maintenance_excludes_an_instance_whose_agent_is_lost():
    world = ClusterCatalog("east").world
    fail(world, 1, LOST, check(NODE_MAINTENANCE, "", "critical"))
    assert [it.service_id for it in endpoints(world.state, "orders").endpoints] == ["orders-2"]


def test_peer_learns_which_instances_are_unknown():
    east, west = joined()
    lose_both(west.world)
    east.sync(west)
    assert [verdict(it) for it in east.sidecar().targets[WEST].instances] == ["unknown", "critical"]


def test_gateway_leads_a_peer_with_stale_imports_to_unknown_instances():
    east, west = joined()
    east.gateway("10.0.0.9")
    east.export("orders", to="west")
    east.lose(west)
    lose_both(east.world)
    routes = [it for it in Gateway(east, "gateway").role().ours.values() if it.destination == "orders"]
    assert [len(it.hops) for it in routes] == [1, 1]  # of orders-1, and of the target


@pytest.mark.parametrize(
    ("node", "others", "is_unknown"),
    [
        ("", [LOST], True),
        ("", [EXPIRED], True),
        ("", [CODED], True),
        ("", [IMITATED], False),
        ("", [LOST, check("app", "orders-1", "critical")], False),
        ("n2", [LOST], False),
        ("n2", [EXPIRED], False),
    ],
)
def test_alias_check_passes_on_only_its_own_agents_absence(node, others, is_unknown):
    definition = CheckDefinition(alias_node=node, alias_service="orders-1")
    alias = replace(check("alias", "proxy"), definition=definition)
    result = aggregate_status(alias, True, True, [replace(it, node=node or it.node) for it in others])
    assert (result.status, result.code is Code.AGENT_AWAY) == ("critical", is_unknown)
    assert (code_of_output(result.output).code is Code.AGENT_AWAY) is is_unknown  # for older servers


@pytest.mark.parametrize("good_calls", [0, 1])
def test_canary_counts_an_unknown_version_as_up_only_while_it_serves(good_calls):
    world, version, meter = ClusterCatalog("east").world, Version("orders", Subset(), HOME), Mock()
    lose_both(world)
    meter.recent().count().good = good_calls
    assert not has_instances(world.state, version)
    assert _serves_unchecked(world.state, version, meter, 0.0) is bool(good_calls)
