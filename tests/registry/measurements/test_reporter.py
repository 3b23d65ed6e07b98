"""What a sidecar's word counts for: calls that intentions allow, by the catalog as it is."""

from dataclasses import replace
from typing import Any

import pytest

from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.tables import experiments
from registry.catalog.tables.experiments import Experiment
from registry.catalog.tables.intentions import set_intention
from registry.catalog.tables.nodes import NODES
from registry.catalog.tables.services import TERMINATING_GATEWAY
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.config_entries.schema import canonical_json
from registry.measurements import reporter as module
from registry.measurements.reporter import CatalogCache, Reporter
from registry.measurements.tally import Edge
from registry.measurements.verdict import intentions_apply
from sidecar.control_plane.measurements import LoadMeter
from sidecar.telemetry.stats import OUTCOME, Direction, Telemetry
from tests.support.control_plane.catalog import MemoryCatalog, intention, proxy, read_instance, service, stamp
from tests.support.control_plane.imports import put_import
from tests.support.control_plane.tallies import message

V1, V2 = "v1.orders.default.default.dc1", "v2.orders.default.default.dc1"
SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}


def write(world: MemoryCatalog, kind: str, **fields: Any) -> None:
    body = encode_entry(entry_from_json({"Kind": kind, "Name": "orders", **fields}))
    world.do(set_config_entry(stamp(), body))


def registered(world: MemoryCatalog, name: str, service_id: str, version: str = "") -> None:
    meta = {"version": version}
    world.register(service(service_id, name, meta=meta), replace(proxy(service_id, name), meta=meta))


@pytest.fixture
def world() -> MemoryCatalog:
    """web may call orders, whose v2 is on trial."""
    made = MemoryCatalog.set_up()
    registered(made, "web", "web-1")
    registered(made, "orders", "orders-1", "v1")
    registered(made, "orders", "orders-2", "v2")
    write(made, "service-resolver", DefaultSubset="v1", Subsets=SUBSETS)
    write(made, "service-canary", ServiceSubset="v2", Steps=[10], Interval="1m")
    made.do(set_intention(stamp(), intention("web", "orders")))
    return made


class Sidecar:
    """`credential` names its application's instance or itself."""

    def __init__(self, world: MemoryCatalog, credential: str, *, default_allow: bool = False) -> None:
        row = read_instance(world.state, f"dc1/n1/{credential}").rows
        assert row is not None
        self._world = world
        self._reporter = Reporter(CatalogCache(default_allow), row)

    def calls(self, destination: str, target: str = "") -> Edge | None:
        edge = Edge(False, self._reporter.service, destination, "default", target)
        return self._reporter.attribute_edge(self._world.state, edge)

    def is_heard(self, destination: str, target: str, statuses: dict[int, int]) -> bool:
        told = message(statuses)
        told.calls[0].peer, told.calls[0].target = destination, target
        return any(
            edge.destination == destination
            for edge, _ in self._reporter.accepted_calls(self._world.state, told)
        )

    def called_by(self, source: str) -> Edge | None:
        return self._reporter.attribute_edge(self._world.state, Edge(True, source, self._reporter.service))


@pytest.mark.parametrize("credential", ["web-1", "web-1-sidecar-proxy"])
def test_calls_to_canary_service_record_reporting_instance(world: MemoryCatalog, credential: str) -> None:
    web = Sidecar(world, credential)
    assert web.calls("orders", V2) == Edge(False, "web", "orders", "default", V2, "dc1/n1/web-1")
    assert web.calls("orders", V1) == Edge(False, "web", "orders", "default", V1, "dc1/n1/web-1")


@pytest.mark.parametrize("credential", ["orders-2", "orders-2-sidecar-proxy"])
def test_inbound_calls_are_attributed_to_instance_subset(world: MemoryCatalog, credential: str) -> None:
    assert Sidecar(world, credential).called_by("web") == Edge(
        True, "web", "orders", "", V2, "dc1/n1/orders-2"
    )
    assert Sidecar(world, "orders-1").called_by("web").target == V1


def test_subset_attribution_follows_reregistration(world: MemoryCatalog) -> None:
    sidecar = Sidecar(world, "orders-2")
    assert (sidecar.called_by("web") or Edge(True, "", "")).target == V2
    registered(world, "orders", "orders-2", "v1")
    assert sidecar.called_by("web").target == V1


def test_reports_of_calls_denied_by_intentions_are_ignored(world: MemoryCatalog) -> None:
    registered(world, "stranger", "stranger-1")
    stranger = Sidecar(world, "stranger-1")
    assert stranger.calls("orders", V2) is None
    assert Sidecar(world, "orders-2").called_by("stranger") is None
    world.do(set_intention(stamp(), intention("stranger", "orders")))
    assert stranger.calls("orders", V2) is not None, "from now on"


def test_intention_check_uses_final_route_target(world: MemoryCatalog) -> None:
    web = Sidecar(world, "web-1")
    assert web.calls("shop", V2) is not None
    assert web.calls("orders", "stock.default.default.dc1") is None


@pytest.mark.parametrize(
    ("caller", "destination", "target", "statuses", "is_heard"),
    [
        ("web-1", "orders", "ordres.default.default.dc1", {503: 5}, True),
        ("web-1", "ordres", "ordres.default.default.dc1", {503: 5}, True),
        ("web-1", "orders", "orders.default.default.external.wset", {503: 5}, True),
        ("web-1", "orders", "ordres.default.default.dc1", {503: 5, 200: 1}, False),
        ("web-1", "orders", "stranger.default.default.dc1", {503: 5}, False),
        ("stranger-1", "orders", "ordres.default.default.dc1", {503: 5}, False),
        ("stranger-1", "shop", V2, {503: 5}, False),
    ],
)
def test_failed_calls_to_missing_target_are_counted(world, caller, destination, target, statuses, is_heard):
    registered(world, "stranger", "stranger-1")
    assert Sidecar(world, caller).is_heard(destination, target, statuses) == is_heard


def test_failed_calls_redirected_to_missing_service_count_without_intention(world):
    registered(world, "pages", "pages-1")
    web, typo = Sidecar(world, "web-1"), "ordres.default.default.dc1"
    assert not web.is_heard("pages", typo, {503: 5})
    write(world, "service-resolver", Name="pages", Redirect={"Service": "ordres"})
    assert web.is_heard("pages", typo, {503: 5})


def test_unauthorized_reports_on_canary_without_instances_are_ignored(world):
    registered(world, "stranger", "stranger-1")
    for instance in ("orders-1", "orders-2"):
        registered(world, "stock", instance)
    assert not Sidecar(world, "stranger-1").is_heard("orders", V2, {503: 5})
    assert Sidecar(world, "stranger-1").is_heard("ordres", "", {503: 5})


def test_calls_under_l7_intention_are_counted_if_any_permission_allows(world: MemoryCatalog) -> None:
    def only(action: str) -> None:
        said = {"Action": action, "HTTP": {"PathPrefix": "/"}}
        row = replace(intention("web", "orders"), permissions_json=canonical_json([said]))
        world.do(set_intention(stamp(), row))

    web = Sidecar(world, "web-1", default_allow=True)
    only("deny")
    assert web.calls("orders", V2) is None
    only("allow")
    assert web.calls("orders", V2) is not None


def test_default_policy_decides_if_calls_without_intention_are_counted(world: MemoryCatalog) -> None:
    assert Sidecar(world, "web-1").calls("stock") is None
    assert Sidecar(world, "web-1", default_allow=True).calls("stock") == Edge(
        False, "web", "stock", "default"
    )


def test_calls_from_canary_to_itself_are_not_independent_evidence(world: MemoryCatalog) -> None:
    world.do(set_intention(stamp(), intention("orders", "orders")))
    itself, other = (Sidecar(world, it).calls("orders", V2) for it in ("orders-2", "orders-1"))
    assert itself is not None and itself.reporter == ""
    assert other is not None and other.reporter == "dc1/n1/orders-1"


def test_egress_reports_skip_intention_check(world: MemoryCatalog) -> None:
    assert Sidecar(world, "web-1").calls("egress") is not None
    assert Sidecar(world, "web-1").calls("other") is not None
    assert Sidecar(world, "orders-2").called_by("other") == Edge(True, "other", "orders"), "nobody's word"


def test_reporting_instance_is_recorded_while_stop_condition_needs_it(world: MemoryCatalog) -> None:
    fault = canonical_json({"Name": "e", "Abort": {"HTTPStatus": 503}, "EndsAt": "1970-01-01T01:00:00Z"})
    row = Experiment("e", "orders", fault, 10**13, stop_if=("error-rate>5%", "stock p99>1s"))
    registered(world, "orders", "orders-3", "v3")  # of neither side of the canary
    world.do(experiments.start_experiment(stamp(), row))
    assert Sidecar(world, "orders-3").called_by("web") == Edge(
        True, "web", "orders", "", "", "dc1/n1/orders-3"
    )
    world.do(experiments.end_experiments(stamp(), [("e", 0)], "over"))
    assert Sidecar(world, "orders-3").called_by("web") == Edge(True, "web", "orders")


def test_intention_decision_cache_is_bounded(world: MemoryCatalog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PAIRS_MAX", 10)
    rules = CatalogCache(default_allow=True)
    for number in range(100):
        assert rules.may_call(world.state, "web", f"s{number}")
        assert len(rules._pairs) <= 10


@pytest.mark.invariant("peer-names")
def test_peer_services_are_counted_separately_from_local_ones(world: MemoryCatalog) -> None:
    web, orders = Sidecar(world, "web-1"), Sidecar(world, "orders-2", default_allow=True)
    theirs = "v2.orders.default.default.external.west"
    assert web.calls("orders", theirs) is None
    put_import(world, "west", "orders")
    assert web.calls("orders", theirs) == Edge(False, "web", "orders", "default", theirs)  # no evidence
    assert orders.called_by("web@east") is None
    world.do(set_intention(stamp(), intention("web@east", "orders")))
    assert orders.called_by("web@east").source == "web@east"


def test_service_named_other_is_not_taken_for_the_overflow(world: MemoryCatalog) -> None:
    assert not intentions_apply(world.state, "other", "orders")
    registered(world, "other", "other-1")
    assert intentions_apply(world.state, "other", "orders") and intentions_apply(world.state, "web", "other")
    orders = Sidecar(world, "orders-2")
    assert orders.called_by("other") is None
    world.do(set_intention(stamp(), intention("other", "orders")))
    assert orders.called_by("other") == Edge(True, "other", "orders", "", V2, "dc1/n1/orders-2")


@pytest.mark.parametrize(
    ("reporter", "called", "credited"),
    [("out", "pay", "pay"), ("out", "orders", "out"), ("out", "", "out"), ("orders-1", "pay", "orders")],
)
def test_only_its_egress_gateway_reports_the_calls_to_a_linked_service(world, reporter, called, credited):
    world.register(service("pay"), service("out", kind=TERMINATING_GATEWAY))
    write(world, "terminating-gateway", Name="out", Services=[{"Name": "pay"}, {"Name": "orders"}])
    meter = LoadMeter(telemetry := Telemetry())
    telemetry.series(Direction.INBOUND, "web", called).ended[OUTCOME[200] - 1] += 1
    row = read_instance(world.state, f"dc1/n1/{reporter}").rows
    ((edge, _),) = Reporter(CatalogCache(True), row).accepted_calls(world.state, meter.collect())
    assert edge[:3] == (True, "web", credited)


def test_plaintext_caller_counts_for_a_canary_only_while_permissive(world: MemoryCatalog) -> None:
    reporter = Reporter(CatalogCache(True), read_instance(world.state, "dc1/n1/orders-2").rows)
    (node,) = world.state[NODES].values()
    known, stranger = (Edge(True, f"(plaintext {it})", "orders") for it in (node.address, "192.0.2.99"))
    assert reporter.attribute_edge(world.state, known) is None
    write(world, "service-defaults", MutualTLSMode="permissive")
    evidence = stranger._replace(target=V2, reporter="dc1/n1/orders-2")
    assert reporter.attribute_edge(world.state, stranger) == evidence
    assert reporter.attribute_edge(world.state, known) == evidence._replace(source="(plaintext n1)")
    assert not intentions_apply(world.state, stranger.source, "orders")
