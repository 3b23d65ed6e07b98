"""Intentions that name a sameness group: who decides, what proxies are told, and what is stored."""

from itertools import product

import pytest

from registry.catalog import snapshot
from registry.catalog.cross_table.entries import delete_config_entry, set_config_entry
from registry.catalog.tables.group_intentions import GROUP_INTENTIONS
from registry.catalog.tables.intentions import INTENTIONS, delete_intention, set_intention
from registry.catalog.tables.services import TERMINATING_GATEWAY
from registry.catalog.tables.virtual_addresses import enable_reuse_delay
from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.errors import InvalidCommand
from registry.intentions.match import check, match_source
from registry.measurements.preview import Change, apply_change, predict_effects
from registry.measurements.reporter import CatalogCache
from registry.mesh.dead_ends import RouteCheck
from registry.mesh.origins import inbound_origins
from registry.peering.status import export_mismatches
from sidecar.policy.authorize import Authorizer
from tests.registry.mesh.cluster_catalogs import ClusterCatalog, Gateway
from tests.support.control_plane.catalog import intention, proxy, service, stamp
from weft.identity.spiffe import SpiffeId
from weft.kernel.steps import run_steps
from weft.protocol.peers import qualified, split_source

SAYS = {
    "allow": {"Action": "allow"},
    "deny": {"Action": "deny"},
    "get": {"Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]},
    "put": {"Permissions": [{"Action": "allow", "HTTP": {"Methods": ["PUT"]}}]},
}


def source(rule: str) -> dict:
    """Of a rule such as `cart@group:a allow`."""
    key, says = rule.split()
    return dict(zip(("Name", "Peer", "SamenessGroup"), split_source(key), strict=True)) | SAYS[says]


def intend(site: ClusterCatalog, destination: str, *rules: str) -> None:
    site.put("service-intentions", destination, Sources=list(map(source, rules)))


def group(site: ClusterCatalog, name: str, *peers: str, **more) -> None:
    members = [{"Peer": it} if it else {"Partition": "default"} for it in peers]
    site.put("sameness-group", name, Members=members, **more)


@pytest.fixture
def east() -> ClusterCatalog:
    """It exports web to west and north. The group a has both, and b has west. Its default is allow."""
    site = ClusterCatalog("east")
    for peer in ("west", "north"):
        site.sync(ClusterCatalog(peer))
    group(site, "a", "west", "north")
    group(site, "b", "west")
    consumers = [{"Peer": "west"}, {"Peer": "north"}]
    site.put("exported-services", "default", Services=[{"Name": "*", "Consumers": consumers}])
    site.sidecar()
    return site


def verdicts(site: ClusterCatalog, name: str = "cart") -> str:
    """On calls to web from this cluster, west and north. The sidecar and the registry must agree."""
    inbound, found = site.sidecar().inbound, []
    for peer in ("", "west", "north"):
        caller = SpiffeId(f"{peer}.consul" if peer else site.domain, "dc1", name)
        verdict = Authorizer(inbound.rules, inbound.default_allow).decide(caller, peer)
        found.append("asks" if verdict.per_request else "allow" if verdict.allowed else "deny")
        allowed, row = check(site.world.state, qualified(name, peer), "web", default_allow=True).rows
        assert found[-1] == ("asks" if row and row.permissions else "allow" if allowed else "deny")
        assert row is None or f"intention {row.source} => {row.destination} " in verdict.reason
    return " ".join(found)


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        (["cart@group:a allow"], "allow allow allow"),
        (["other@group:a allow"], "allow deny deny"),
        (["*@group:b get"], "allow asks deny"),
        (["cart@group:a deny", "cart@west allow"], "allow allow deny"),
        (["cart@group:a allow", "cart@west deny"], "allow deny allow"),
        (["cart@group:a allow", "*@west deny"], "allow allow allow"),
        (["cart@group:b deny", "*@west allow", "*@north allow"], "allow deny allow"),
        (["cart@group:a allow", "cart@group:b deny"], "allow deny allow"),
        (["cart@group:a deny", "cart@group:b allow"], "allow deny deny"),
        (["cart@group:a get", "cart@group:b deny"], "allow deny asks"),
        (["cart@group:a allow", "cart@group:b get"], "allow asks allow"),
        (["cart@group:a get", "cart@group:b get"], "allow asks asks"),
        (["cart@group:a get", "cart@group:b put"], "allow deny asks"),
        (["cart@group:a get", "cart@group:b put", "cart@west get"], "allow asks asks"),
        (["cart@group:missing allow", "* deny"], "deny deny deny"),
    ],
)
def test_intentions_rank_by_precedence_then_non_group_source_then_strictness(east, rules, expected):
    intend(east, "web", *rules)
    assert verdicts(east) == expected


def test_sidecar_and_registry_agree_for_exact_and_wildcard_destinations(east):
    group(east, "b", "west", "")
    sources = ("cart@group:a", "*@group:b", "cart@west", "*")
    seen = set()
    for own, of_all, (first, second) in product(sources, sources, (("allow", "deny"), ("deny", "allow"))):
        intend(east, "web", f"{own} {first}")
        intend(east, "*", f"{of_all} {second}")
        seen.add(verdicts(east))
    assert len(seen) == 8


def test_sidecar_rules_track_sameness_group_and_export_changes(east):
    intend(east, "web", "cart@group:new allow", "* deny")
    assert verdicts(east) == "deny deny deny"
    group(east, "new", "north", Services=["orders"])
    assert verdicts(east) == "deny deny allow"
    group(east, "new", "west", IncludeLocal=True)
    assert verdicts(east) == "allow allow deny"
    east.export("orders", to="west")
    assert [it.trust_domain for it in east.sidecar().inbound.rules if it.allow] == [east.domain]
    east.world.do(delete_config_entry(stamp(), "sameness-group", "new"))
    assert verdicts(east) == "deny deny deny"


def test_sameness_group_intention_applies_to_member_only_after_peering():
    east = ClusterCatalog("east")
    group(east, "a", "west")
    east.export("web", to="west")
    intend(east, "web", "cart@group:a allow")
    assert not east.sidecar().inbound.rules
    east.sync(ClusterCatalog("west"))
    assert verdicts(east) == "allow allow deny"


def test_sameness_group_intention_applies_to_local_member_without_peering():
    site = ClusterCatalog("east")
    site.world.register(service("out", kind=TERMINATING_GATEWAY), service("pay", address="api.pay.example"))
    site.put("terminating-gateway", "out", Services=[{"Name": "pay"}])
    group(site, "a", "west")
    intend(site, "*", "cart@group:a deny")
    gateway = Gateway(site, "out")
    for members, denied in ((["west"], []), (["west", ""], ["cart"]), (["west"], [])):
        group(site, "a", *members)
        (linked,) = gateway.role().services.values()
        for inbound in (linked.inbound, site.sidecar().inbound, site.sidecar(frozenset()).inbound):
            assert [it.source for it in inbound.rules if not it.allow] == denied


def test_transparent_proxy_infers_upstreams_from_sameness_group_intentions():
    site = ClusterCatalog("east")
    site.world.do(enable_reuse_delay(stamp()))
    site.world.register(proxy("web-1", "web", mode="transparent"))
    intend(site, "*", "* deny")
    intend(site, "orders", "web@group:a allow")
    group(site, "a", "west")
    assert not site.sidecar().upstreams
    group(site, "a", "west", IncludeLocal=True)
    assert set(site.sidecar().upstreams) == {"orders"}
    intend(site, "audit", "*@group:a get")
    assert set(site.sidecar().upstreams) == {"orders", "audit"}


def test_intention_match_by_source_includes_and_watches_sameness_groups(east):
    intend(east, "web", "cart@group:a allow", "cart@group:b deny", "cart@west allow", "*@group:b allow")
    before = match_source(east.world.state, "cart@west")
    assert [it.source for it in before.rows] == ["cart@west", "cart@group:b", "cart@group:a", "*@group:b"]
    assert not match_source(east.world.state, "cart").rows
    checked = check(east.world.state, "cart@north", "web", default_allow=True)
    group(east, "b", "north")
    assert all(east.world.state.has_changed(it.keys, it.index) for it in (before, checked))


def test_explanation_names_both_sameness_groups_with_conflicting_permissions(east):
    intend(east, "web", "cart@group:a get", "cart@group:b put")
    (rule,) = (it for it in east.sidecar().inbound.rules if it.source == "cart" and not it.permissions)
    (said,) = inbound_origins(east.world.state, "web")[f"intention/{rule.id}"]
    assert said.startswith("intention cart@group:a => web, precedence 9: cart@group:b has other permissions")


def test_peering_status_accounts_for_group_intentions(east):
    east.export("web", "orders", to="west")
    intend(east, "web", "cart@group:a allow")
    intend(east, "orders", "cart@group:a allow", "cart@group:b deny")
    intend(east, "audit", "*@group:b get")
    assert export_mismatches(east.world.state, "west", ["web", "orders"]) == (["orders"], ["audit"])


def test_route_reachability_check_accepts_caller_allowed_via_sameness_group(east):
    east.put("service-resolver", "shop", Redirect={"Service": "audit"})
    intend(east, "shop", "web@group:b allow")
    intend(east, "*", "* deny")
    group(east, "b", "west", "")
    assert [it.callers for it in RouteCheck(east.world.state, True).find_dead_ends("shop")] == [("web",)]
    intend(east, "audit", "web@group:b allow")
    assert not list(RouteCheck(east.world.state, True).find_dead_ends("shop"))


def test_call_report_authorization_tracks_sameness_group_membership(east):
    rules = CatalogCache(default_allow=True)
    intend(east, "web", "cart@group:b allow")
    assert not rules.may_call(east.world.state, "cart@north", "web")
    group(east, "b", "north")
    assert rules.may_call(east.world.state, "cart@north", "web")


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (("cart@group:b", "deny"), {"cart@west": "deny"}),
        (("cart@group:a", "delete"), {"cart@west": "deny"}),
        (("cart@north", "delete"), {}),
        (("*@west", "deny"), {}),
    ],
)
def test_intention_preview_accounts_for_groups(east, change, expected):
    intend(east, "web", "cart@group:a allow", "cart@north allow")
    totals = {(it, "web"): (5, 0) for it in ("cart", "cart@west", "cart@north")}
    after = apply_change(east.world.state, Change(change[0], "web", change[1]))
    found = run_steps(predict_effects(east.world.state, after, totals, {}, True))
    assert {it.source: it.action for it in found} == expected


@pytest.mark.parametrize("says", ["deny", "get"])
def test_restrictive_intention_requires_its_sameness_group_to_exist(east, says):
    with pytest.raises(InvalidCommand, match="'missing' does not exist"):
        intend(east, "web", f"cart@group:missing {says}")
    intend(east, "web", f"cart@group:b {says}")
    with pytest.raises(InvalidCommand, match="cart@group:b => web denies calls"):
        east.world.do(delete_config_entry(stamp(), "sameness-group", "b"))
    intend(east, "web", "cart@group:b allow")
    east.world.do(delete_config_entry(stamp(), "sameness-group", "b"))


@pytest.mark.parametrize(
    ("more", "said"),
    [
        ([{"Peer": "west", "SamenessGroup": "a"}], "conflicts with Peer"),
        ([{"SamenessGroup": "*"}], "no group name"),
        ([{"Peer": "group:a"}], "no peer name"),
        ([{"SamenessGroup": "a"}] * 2, "listed twice"),
    ],
)
def test_invalid_sameness_group_sources_are_rejected(more, said):
    sources = [{"Name": "cart", "Action": "allow"} | it for it in more]
    with pytest.raises(InvalidEntry, match=said):
        entry_from_json({"Kind": "service-intentions", "Name": "web", "Sources": sources})


def test_old_command_version_rejects_sameness_group_in_peer_field(east):
    command = set_intention(stamp(), intention("cart@west", "web"))
    command.set_intention.intention.source_peer = "group:a"
    with pytest.raises(InvalidCommand, match="no peer name"):
        east.world.do(command)


def test_sameness_group_intentions_survive_a_snapshot():
    entry = entry_from_json(
        {"Kind": "service-intentions", "Name": "web", "Sources": [source("a@group:a allow")]}
    )
    commands = (
        set_config_entry(stamp(), encode_entry(entry)),
        set_intention(stamp(), intention("b@group:a", "web")),
        *(delete_intention(stamp(), it, "web") for it in ("a@group:a", "b@group:a")),
    )
    site = ClusterCatalog("east")
    for command in commands:
        site.world.do(command)
        again = snapshot.decode(snapshot.encode(site.world.state))
        for table in (INTENTIONS, GROUP_INTENTIONS):
            assert list(again[table].items()) == list(site.world.state[table].items())
