"""The API refuses what no proxy can obey. What was stored before fails alone, and within a budget."""

import base64
import itertools
import json
from dataclasses import replace

import pytest
from hypothesis import settings

from registry.catalog.tables.services import Upstream
from registry.errors import CommandRefused
from registry.mesh.compile import Settings
from registry.mesh.exports import export_service
from registry.mesh.validation import check_instance
from sidecar.policy.compile import compile_snapshot
from tests.registry.mesh.cluster_catalogs import HOME, ClusterCatalog, joined, route
from tests.registry.xds.random_entries import random_view, write
from tests.support.control_plane.catalog import compile_proxy, proxy
from tests.support.control_plane.odd_entries import HARMLESS, UNUSABLE, resolver, router
from tests.support.control_plane.proxy_world import KEY
from tests.support.identity.tokens import jwks
from weft.proxy_rules.budget import PROXY_BUDGET


@pytest.fixture
def site():
    return ClusterCatalog("east")


def provider(keys):
    local = {"JWKS": base64.b64encode(keys.encode()).decode()}
    return {
        "Kind": "jwt-provider",
        "Name": "idp",
        "JSONWebKeySet": {"Local": local},
        "Forwarding": {"HeaderName": "X-Claims"},
    }


def store(site, body):
    """As an older server did."""
    site.put(body["Kind"], body["Name"], **{key: body[key] for key in body.keys() - {"Kind", "Name"}})


def new_sidecar(site):
    return compile_snapshot(compile_proxy(site.world.state, KEY, Settings(True)), 1)


@pytest.mark.parametrize(("body", "holds"), HARMLESS.values(), ids=HARMLESS)
def test_valid_config_entry_is_accepted_and_reaches_sidecar(site, body, holds):
    write(site.world, body)
    snapshot = site.sidecar()
    assert holds(snapshot.upstreams["orders"].routes[0], snapshot.targets[HOME])


@pytest.mark.parametrize("field", UNUSABLE)
def test_unusable_entry_is_rejected_and_does_not_break_proxy_if_already_stored(site, field):
    with pytest.raises(CommandRefused) as refused:
        write(site.world, UNUSABLE[field])
    assert str(refused.value).startswith(f"{field}: ")
    store(site, UNUSABLE[field])
    snapshot = new_sidecar(site)
    assert snapshot.upstreams["orders"].routes[-1].splits[0].target == HOME
    assert len(snapshot.targets[HOME].instances) == 2
    assert "orders" in snapshot.problems[0]
    assert "secret" not in f"{refused.value} {snapshot.problems}"


def test_jwks_without_usable_key_is_rejected(site):
    with pytest.raises(CommandRefused, match="no public key"):
        write(site.world, provider(json.dumps({"keys": [{"kty": "EC"}]})))


@pytest.mark.parametrize("name", ["X-Forwarded-For", "x_real_ip", "X_Forwarded_Client_Cert", "x_claims"])
def test_routes_cannot_edit_trusted_identity_headers(site, name):
    write(site.world, provider(jwks("p256")))
    for edit in ({"Set": {name: "1"}}, {"Add": {name: "1"}}, {"Remove": [name]}):
        splits = [{"Weight": 100, "RequestHeaders": edit}]
        for body in (
            router(RequestHeaders=edit),
            {"Kind": "service-splitter", "Name": "a", "Splits": splits},
        ):
            with pytest.raises(CommandRefused, match="is a trusted header"):
                write(site.world, body)
    write(site.world, router(ResponseHeaders={"Set": {name: "1"}}))


def doubling(levels):
    """Splitters from `orders` down, each of which leads to both of the next level."""
    names = [["orders"], *([f"a{it}", f"b{it}"] for it in range(levels))]
    return [
        {"Kind": "service-splitter", "Name": name, "Splits": [{"Weight": 50, "Service": it} for it in below]}
        for above, below in itertools.pairwise(names)
        for name in above
    ]


@pytest.mark.parametrize("order", [list, reversed])
def test_nested_splitters_over_split_limit_are_rejected(site, order):
    with pytest.raises(CommandRefused, match="over 256 splits"):
        for body in order(doubling(30)):
            write(site.world, body)
    site.sidecar()


def test_stored_splitters_over_split_limit_break_only_their_upstream(site):
    for body in reversed(doubling(30)):
        store(site, body)
    snapshot = new_sidecar(site)
    assert [len(it.splits) for it in snapshot.upstreams["orders"].routes] == [1]
    assert "over 256 splits" in snapshot.problems[0]
    write(site.world, {"Kind": "service-defaults", "Name": "a0", "Protocol": "http"})


def large(name, routes):
    """26 KB for each route."""
    edits = {"Set": {f"x-{it}": "a" * 500 for it in range(52)}}
    return (
        {"Kind": "service-splitter", "Name": name, "Splits": [{"Weight": 100, "RequestHeaders": edits}]},
        {"Kind": "service-router", "Name": name, "Routes": [route(f"/{it}/") for it in range(routes)]},
    )


def calling(site, upstreams):
    site.world.register(proxy("web-1", "web", upstreams=tuple(upstreams)))


def test_service_config_over_size_budget_is_rejected(site):
    splitter, too_many = large("orders", 100)
    write(site.world, splitter)
    with pytest.raises(CommandRefused, match="exceeds the limit of 2,048 KiB"):
        write(site.world, too_many)


def test_largest_upstreams_are_dropped_when_proxy_config_exceeds_size_limit(site):
    sizes = {"orders": 0, "large": 250, "larger": 256}
    for name, routes in sizes.items():
        for body in large(name, routes):
            store(site, body)
    calling(site, (Upstream(name, 9000 + at) for at, name in enumerate(reversed(sizes))))
    snapshot = site.sidecar()
    assert set(snapshot.upstreams) == {"orders", "large"}
    assert snapshot.problems[0].startswith("upstream/larger: ")
    assert sum(it.ByteSize() for it in snapshot.source.values()) < PROXY_BUDGET.size_bytes


def test_oversized_export_is_replaced_by_failing_target(site):
    splitter, many = large("orders", 256)
    splitter["Splits"] = [{**splitter["Splits"][0], "Weight": 50, "Service": it} for it in ("a", "b")]
    store(site, splitter)
    store(site, many)
    site.export("orders", to="west")
    assert export_service(site.world.state, "west", "orders").rows.default_target.startswith("not_exported.")
    assert "orders" not in site.sidecar().upstreams


@pytest.mark.system
def test_oversized_imports_are_dropped_and_reported():
    east, west = joined()
    names = [f"big{it}" for it in range(7)]
    for body in (it for name in names for it in large(name, 100)):
        store(west, body)
    west.export(*names)
    east.sync(west)
    imported = (Upstream(name, 9000 + at, destination_peer="west") for at, name in enumerate(names))
    calling(east, (Upstream("orders", 9191), *imported))
    snapshot = east.sidecar()
    assert [len(it.routes) for it in snapshot.upstreams.values()] == [1, 101, 101, 1, 1, 1, 1, 1]
    assert len(snapshot.problems) == 5 and "upstream/big2@west: imports do not fit" in snapshot.problems[0]


def test_registration_that_sidecar_could_not_apply_is_rejected():
    config = json.dumps({"health_check": {"GRPC": {"Service": "a" * 128}}}).encode()
    row = proxy("web-1", "web", upstreams=(Upstream("orders", 9191),))
    check_instance(row, "127.0.0.1")
    for bad, why in (
        (replace(row, port=9191), "another listener"),
        (replace(row, id="a" * 240, node="n" * 240, datacenter="d" * 63), "512 bytes"),
        (proxy("web-1", "web", upstreams=(Upstream("orders", 9191, config_json=config),)), "over 127"),
    ):
        with pytest.raises(CommandRefused, match=why):
            check_instance(bad, "127.0.0.1")


@pytest.mark.invariant("isolation")
@pytest.mark.parametrize("seed", range(settings().max_examples // 3))
@pytest.mark.system
def test_sidecar_accepts_every_config_that_api_accepts(seed):
    """`xds/test_validate.py` gives the same configurations, and more, to Envoy."""
    assert compile_snapshot({it.name: it for it in random_view(seed)}, 1).problems == ()


def test_total_hash_ring_size_per_service_is_limited(site):
    subsets = {f"s{it}": {"Filter": f"Service.Meta.v == {it}"} for it in range(16)}
    ring = {"Policy": "ring_hash", "RingHashConfig": {"MinimumRingSize": 8_388_608}}
    write(site.world, resolver(Subsets=subsets, LoadBalancer=ring))
    splits = [{"Weight": 6.25, "ServiceSubset": it} for it in subsets]
    with pytest.raises(CommandRefused, match="lower MinimumRingSize"):
        write(site.world, {"Kind": "service-splitter", "Name": "orders", "Splits": splits})
