"""Where a canary of a version sends calls, here and from a peer. orders-1 has v1, and orders-2 has v2."""

import pytest

from registry.catalog.tables.config_entries import CONFIG_ENTRIES, get_config
from registry.config_entries.checks import SUBSET
from registry.errors import CommandRefused
from registry.mesh.dead_ends import RouteCheck
from registry.rollouts.canary import transition
from registry.rollouts.canary.decide import Action, Decision
from registry.rollouts.canary.runner import transition_command
from tests.registry.mesh.cluster_catalogs import SUBSETS, joined
from tests.support.control_plane.catalog import proxy, service, stamp
from tests.support.control_plane.proxy_world import add_instance
from weft.proxy_rules.targets import EJECTION_OFF

ONE, TWO, THREE = (f"orders-{number}" for number in (1, 2, 3))
TO_WEST = {"*": {"Targets": [{"Peer": "west"}]}}
TESTERS = {"HTTP": {"Header": [{"Name": "x-test", "Present": True}]}}


def start(cluster, version="v2", **fields):
    cluster.put("service-canary", **{"Version": version, "Steps": [25, 100], "Interval": "1s"} | fields)


def act(cluster, *actions):
    for action in actions:
        state = cluster.world.state
        row = state[CONFIG_ENTRIES].get(("service-canary", "orders"))
        move = transition.apply_decision(
            row.entry, Decision(action, "test"), 2000, transition.setting_of(state, "orders")
        )
        cluster.world.do(transition_command(stamp(), state, row, row.entry, move))


def ways(cluster, upstream="orders", route=-1):
    """For each percentage of a route, the instances of its target and then of each fail-over."""
    snapshot = cluster.sidecar()

    def instances(target_id):
        target = snapshot.targets[target_id]
        ids = {it.key.split("/")[-1].removesuffix("-sidecar-proxy") for it in target.instances}
        return target.peer if target.peer and "@" not in upstream else ids

    return {
        split.weight / 100: [*map(instances, (split.target, *snapshot.targets[split.target].failover))]
        for split in snapshot.upstreams[upstream].routes[route].splits
    }


@pytest.fixture
def east():
    return joined()[0]


def test_new_version_gets_only_its_share_and_each_stands_in_for_the_other(east):
    start(east)
    assert ways(east) == {100: [{ONE}, {TWO}]}
    act(east, Action.ADVANCE)
    assert ways(east) == {75: [{ONE}, {TWO}], 25: [{TWO}, {ONE}]}
    act(east, Action.ADVANCE)
    assert ways(east) == {100: [{TWO}, {ONE}]}


def test_canary_may_start_before_its_instances_exist_and_is_no_dead_end(east):
    start(east, "1.4.2+Build 7")
    assert not list(RouteCheck(east.world.state, True).find_dead_ends("orders"))
    add_instance(east.world, "orders", 3, meta={"version": "1.4.2+Build 7"})
    assert ways(east) == {100: [{ONE, TWO}, {THREE}]}


def test_version_of_the_application_counts_if_its_sidecar_has_another(east):
    east.world.register(service(THREE, "orders", meta={"version": "v2"}), proxy(THREE, "orders"))
    start(east)
    assert ways(east) == {100: [{ONE}, {TWO, THREE}]}


def test_only_the_new_version_is_never_ejected(east):
    start(east)
    act(east, Action.ADVANCE)
    ours = (it for it in east.sidecar().targets.values() if not it.peer)
    assert {it.subset: it.ejection.consecutive_failures for it in ours} == {
        "stable": 5,
        "canary-v2": EJECTION_OFF,
    }


@pytest.mark.parametrize(("end", "won", "lost"), [(Action.FINISH, TWO, ONE), (Action.ROLL_BACK, ONE, TWO)])
def test_losers_come_after_the_fail_over_and_a_later_version_is_none(east, end, won, lost):
    east.put("service-resolver", Failover=TO_WEST)
    start(east)
    act(east, Action.ADVANCE, Action.ADVANCE, end)
    assert ways(east) == {100: [{won}, "west", {lost}]}
    add_instance(east.world, "orders", 3, meta={"version": "v3"})
    assert ways(east) == {100: [{won, THREE}, "west", {lost}]}


def test_losers_come_last_though_the_nearest_target_comes_first(east):
    east.put("service-resolver", Failover={"*": TO_WEST["*"] | {"Policy": {"Mode": "order-by-locality"}}})
    start(east)
    act(east, Action.ROLL_BACK)
    assert ways(east) == {100: [{ONE}, "west", {TWO}]}


def test_instance_without_a_version_can_lose(east):
    add_instance(east.world, "orders", 3)
    start(east)
    act(east, Action.FINISH)
    assert ways(east) == {100: [{TWO}, {ONE, THREE}]}


def test_next_canary_keeps_calls_from_a_version_that_was_rolled_back(east):
    start(east)
    act(east, Action.ROLL_BACK)
    start(east, "v3")
    add_instance(east.world, "orders", 3, meta={"version": "v3"})
    assert ways(east) == {100: [{ONE}, {THREE}, {TWO}]}
    act(east, Action.FINISH)
    assert ways(east) == {100: [{THREE}, {ONE}, {TWO}]}
    act(east, Action.ROLL_BACK)
    assert ways(east) == {100: [{ONE}, {TWO, THREE}]}


def test_version_that_was_rolled_back_may_try_again(east):
    start(east)
    act(east, Action.ROLL_BACK)
    start(east)
    act(east, Action.ADVANCE)
    assert ways(east) == {75: [{ONE}, {TWO}], 25: [{TWO}, {ONE}]}


def test_users_entries_stay_as_they_are_and_in_force(east):
    east.put("service-resolver", Subsets=SUBSETS, RequestTimeout="7s", Failover=TO_WEST)
    east.put("service-router", Routes=[{"Match": TESTERS, "Destination": {"ServiceSubset": "v2"}}])
    east.put("service-splitter", Splits=[{"Weight": 80}, {"Weight": 20, "Service": "audit"}])
    before = list(east.world.state[CONFIG_ENTRIES].values())
    start(east)
    act(east, Action.ADVANCE, Action.ADVANCE)
    assert ways(east) == {80: [{TWO}, {ONE}, "west"], 20: [{"audit-3"}]}
    assert ways(east, route=0) == {100: [set(), {TWO}, "west"]}
    assert east.sidecar().upstreams["orders"].routes[-1].timeout_s == 7
    act(east, Action.FINISH)
    assert [
        row for row in east.world.state[CONFIG_ENTRIES].values() if row.kind != "service-canary"
    ] == before


def test_fail_over_of_another_service_follows_the_canary(east):
    east.put("service-resolver", Failover={"*": {"Service": "audit"}})
    add_instance(east.world, "audit", 4, meta={"version": "v2"})
    east.put("service-canary", "audit", Version="v2", Steps=[100], Interval="1s")
    assert ways(east) == {100: [{ONE, TWO}, {"audit-3"}, {"audit-4"}]}


@pytest.mark.parametrize("version", ["v2", "1.4.2", "V" * 200, "ü."])
def test_callers_in_a_peer_follow_the_canary(version):
    east, west = joined()
    add_instance(west.world, "orders", 2, meta={"version": version})
    west.put("service-resolver", Subsets={"stable": SUBSETS["v2"], "canary-v2": SUBSETS["v1"]})
    start(west, version)
    act(west, Action.ADVANCE)
    east.sync(west)
    assert ways(east, "orders@west") == {75: [{ONE}, {TWO}], 25: [{TWO}, {ONE}]}
    names = {it.subset for it in east.sidecar().targets.values() if it.peer}
    assert all(map(SUBSET.fullmatch, names)) and names.isdisjoint({"stable", "canary-v2"})


def test_default_subset_that_admits_the_version_narrows_both_sides(east):
    for number, version in (1, "v1"), (3, "v3"):
        add_instance(east.world, "orders", number, meta={"version": version, "role": "main"})
    east.put(
        "service-resolver", DefaultSubset="main", Subsets={"main": {"Filter": "Service.Meta.role == main"}}
    )
    start(east, "v3")
    act(east, Action.ADVANCE)
    assert ways(east) == {75: [{ONE}, {THREE}], 25: [{THREE}, {ONE}]}


def test_protocol_may_become_tcp_during_the_canary(east):
    start(east)
    act(east, Action.ADVANCE)
    east.put("service-defaults", Protocol="tcp")
    assert ways(east) == {100: [{ONE}, {TWO}]}


REFUSALS = {
    "excludes v3: remove DefaultSubset": [("service-resolver", {"Subsets": SUBSETS, "DefaultSubset": "v1"})],
    "delete its service-splitter": [
        ("service-resolver", {"Subsets": SUBSETS}),
        ("service-splitter", {"Splits": [{"Weight": 100, "ServiceSubset": "v2"}]}),
    ],
    "is tcp": [("service-defaults", {"Protocol": "tcp"})],
}


@pytest.mark.parametrize("text", REFUSALS)
def test_start_is_refused_if_the_version_could_get_no_calls(east, text):
    for kind, fields in REFUSALS[text]:
        east.put(kind, **fields)
    with pytest.raises(CommandRefused, match=text):
        start(east, "v3")
    assert get_config(east.world.state, "service-canary", "orders") is None


def test_start_is_refused_without_another_version_to_compare_with(east):
    with pytest.raises(CommandRefused, match="no instance in the mesh"):
        east.put("service-canary", "ordres", Version="v2", Steps=[100], Interval="1s")
    start(east)
    act(east, Action.FINISH)
    with pytest.raises(CommandRefused, match="v2 has all calls"):
        start(east)
