"""The mesh compiler: what one proxy must do, and when that must be worked out again."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.catalog.cross_table.registrations import (
    deregister_check,
    deregister_node,
    deregister_services,
    register,
)
from registry.catalog.tables.checks import NODE_MAINTENANCE, SERVICE_MAINTENANCE, Check, update_check
from registry.catalog.tables.credentials import mint_credential, record_leaf, revoke_credential
from registry.catalog.tables.intentions import delete_intention, set_intention
from registry.catalog.tables.services import Upstream
from registry.discovery_chain.chain import TargetRef
from registry.errors import NotFound
from registry.mesh.compile import ProxyCompiler, Settings, proxy_watch_keys
from sidecar.policy.compile import compile_snapshot
from tests.support.control_plane.catalog import (
    CLUSTER,
    MemoryCatalog,
    check,
    compile_proxy,
    digest,
    intention,
    node,
    proxy,
    root,
    service,
    set_roots,
    stamp,
)
from tests.support.control_plane.proxy_world import self_signed
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.mesh.v1 import mesh_pb2 as pb

KEY = "dc1/n1/web-1"
DENY = Settings(default_allow=False)
TARGET = "orders.default.default.dc1"
ORDERS = Upstream(
    "orders", 9191, config_json=b'{"balance":"round_robin","limits":{"max_pending_requests":7}}'
)


@pytest.fixture
def world() -> MemoryCatalog:
    world = MemoryCatalog.set_up()
    world.do(set_roots(stamp(), [root(certificate_der=self_signed())], 0))
    world.register(service("web-1", "web"), proxy("web-1", "web", upstreams=(ORDERS,)))
    for number in (2, 1):
        world.do(
            register(
                stamp(),
                node(f"n{number}", address=f"10.0.0.{number}"),
                [
                    service(f"orders-{number}", "orders", f"n{number}"),
                    proxy(f"orders-{number}", "orders", f"n{number}"),
                ],
                [check(f"app{number}", f"orders-{number}", on=f"n{number}")],
            )
        )
    return world


def _compiled(world: MemoryCatalog, key: str = KEY) -> dict[str, pb.Resource]:
    return compile_proxy(world.state, key, DENY)


def _health(world: MemoryCatalog) -> list[tuple[str, bool, int]]:
    found = _compiled(world)[f"endpoints/{TARGET}"].endpoints.endpoints
    return [(it.service_id, it.healthy, it.weight) for it in found]


def test_proxy_compiles_to_expected_resources(world: MemoryCatalog) -> None:
    found = _compiled(world)
    assert sorted(found) == [
        f"bundle/{CLUSTER.trust_domain}",
        f"endpoints/{TARGET}",
        "intentions",
        "proxy",
        "revocations",
        f"target/{TARGET}",
        "upstream/orders",
    ]
    assert all(resource.name == name and len(resource.version) == 16 for name, resource in found.items())
    proxied = found["proxy"].proxy
    assert (proxied.instance_key, proxied.service, proxied.service_id) == (KEY, "web", "web-1")
    assert proxied.spiffe_id == f"spiffe://{CLUSTER.trust_domain}/ns/default/dc/dc1/svc/web"
    assert (proxied.public_address, proxied.public_port) == ("10.0.0.1", 21000)
    assert (proxied.app_address, proxied.app_port, proxied.protocol) == ("127.0.0.1", 8080, "grpc")
    upstream = found["upstream/orders"].upstream
    assert (upstream.bind_address, upstream.bind_port) == ("127.0.0.1", 9191)
    target = found[f"target/{TARGET}"].target
    assert target.ejection.consecutive_failures == 5
    assert [(split.weight, split.target) for split in upstream.routes[0].splits] == [(10_000, TARGET)]
    assert (upstream.default_target, target.id) == (TARGET, TARGET)
    assert upstream.protocol == pb.PROTOCOL_UNSPECIFIED
    assert (target.service, target.spiffe_id[-11:]) == ("orders", "/svc/orders")
    assert (target.balance, target.max_pending_requests) == (pb.Target.BALANCE_ROUND_ROBIN, 7)


def test_sidecar_accepts_compiled_resources(world: MemoryCatalog) -> None:
    """Both sides of the contract, with an upstream on a socket and a bare application."""
    socket = Upstream("cache", local_bind_socket_path="/run/cache.sock", local_bind_socket_mode="0660")
    world.register(proxy("web-1", "web", upstreams=(ORDERS, socket)))
    world.do(set_intention(stamp(), intention("*", "web")))
    world.do(mint_credential(stamp(), KEY, digest("s")))
    world.do(record_leaf(stamp(), KEY, digest("s"), 2**100, 10**9))
    world.do(revoke_credential(stamp(), KEY))
    snapshot = compile_snapshot(_compiled(world), world.state.index)
    assert [it.service_id for it in snapshot.targets[TARGET].instances] == ["orders-1", "orders-2"]
    assert snapshot.upstreams["cache"].listen.mode == 0o660
    assert snapshot.revoked == {(CLUSTER.trust_domain, 2**100)}
    assert [rule.source for rule in snapshot.inbound.rules] == ["*"]


def test_dotted_service_name_does_not_collide_with_subset() -> None:
    assert TargetRef("v2.orders", "", "dc1").id != TargetRef("orders", "v2", "dc1").id


def test_service_id_and_its_proxy_id_compile_to_same_resources(world: MemoryCatalog) -> None:
    by_proxy = _compiled(world, f"{KEY}-sidecar-proxy")
    by_application = _compiled(world)
    assert {name: it.version for name, it in by_proxy.items() if name != "proxy"} == {
        name: it.version for name, it in by_application.items() if name != "proxy"
    }
    assert by_proxy["proxy"].proxy.spiffe_id == by_application["proxy"].proxy.spiffe_id


@pytest.mark.parametrize("key", ["dc1/n1/nope", "dc2/n1/web-1", "dc1/n1/bare", "", "/"])
def test_instance_without_sidecar_raises_not_found(world: MemoryCatalog, key: str) -> None:
    world.register(service("bare"))
    with pytest.raises(NotFound):
        _compiled(world, key)


def test_endpoints_are_in_a_stable_order_with_their_addresses(world: MemoryCatalog) -> None:
    found = _compiled(world)[f"endpoints/{TARGET}"].endpoints.endpoints
    assert [(it.instance_key, it.address, it.port) for it in found] == [
        ("dc1/n1/orders-1-sidecar-proxy", "10.0.0.1", 21000),
        ("dc1/n2/orders-2-sidecar-proxy", "10.0.0.2", 21000),
    ]


@pytest.mark.invariant("ejection")
def test_a_dead_application_behind_a_live_sidecar_is_unhealthy(world: MemoryCatalog) -> None:
    assert _health(world) == [("orders-1", True, 1), ("orders-2", True, 1)]
    world.do(update_check(stamp(), "n1", "app1", "critical", "refused"))
    assert _health(world) == [("orders-1", False, 1), ("orders-2", True, 1)]


@pytest.mark.parametrize(
    ("row", "healthy"),
    [
        (check("disk", status="critical", on="n2"), False),
        (check("p", "orders-2-sidecar-proxy", "critical", on="n2"), False),
        (check("own", "orders-2", "critical", on="n2"), False),
        (check("own", "orders-2", "warning", on="n2"), True),
    ],
)
def test_health_is_the_worst_of_node_proxy_and_application(
    world: MemoryCatalog, row: object, healthy: bool
) -> None:
    world.register(row, on="n2")  # type: ignore[arg-type]
    assert _health(world) == [("orders-1", True, 1), ("orders-2", healthy, 1)]


@pytest.mark.parametrize(
    "row",
    [
        check(NODE_MAINTENANCE, status="critical", on="n2"),
        check(SERVICE_MAINTENANCE + "orders-2", "orders-2", "critical", on="n2"),
        check(SERVICE_MAINTENANCE + "orders-2-sidecar-proxy", "orders-2-sidecar-proxy", "critical", on="n2"),
    ],
)
def test_instance_in_maintenance_is_omitted_from_endpoints(world: MemoryCatalog, row: Check) -> None:
    """Not listed as unhealthy: callers then let open streams end, and never fall back to it."""
    world.register(row, on="n2")
    assert _health(world) == [("orders-1", True, 1)]
    world.do(deregister_check(stamp(), "n2", row.id))
    assert _health(world) == [("orders-1", True, 1), ("orders-2", True, 1)]


def test_maintenance_sets_proxy_draining_flag(world: MemoryCatalog) -> None:
    own = "web-1-sidecar-proxy"
    assert not _compiled(world)["proxy"].proxy.draining
    world.register(check(SERVICE_MAINTENANCE + own, own, "critical"))
    assert _compiled(world)["proxy"].proxy.draining
    world.do(deregister_check(stamp(), "n1", SERVICE_MAINTENANCE + own))
    world.register(check(SERVICE_MAINTENANCE + own, "orders-1", "critical"))  # in another's name
    assert not _compiled(world)["proxy"].proxy.draining


def test_warning_status_uses_warning_weight(world: MemoryCatalog) -> None:
    sidecar = replace(proxy("orders-2", "orders", "n2"), weight_passing=9, weight_warning=0)
    world.register(sidecar, on="n2")
    assert _health(world)[1] == ("orders-2", True, 9)
    world.do(update_check(stamp(), "n2", "app2", "warning", ""))
    assert _health(world)[1] == ("orders-2", False, 0)


def test_intentions_are_ordered_by_precedence_and_include_default(world: MemoryCatalog) -> None:
    for source, destination, allow in (
        ("*", "*", True),
        ("api", "web", False),
        ("*", "web", True),
        ("x", "db", True),
    ):
        world.do(set_intention(stamp(), intention(source, destination, allow)))
    found = _compiled(world)["intentions"].intentions
    assert [(it.source, it.allow, it.precedence) for it in found.rules] == [
        ("api", False, 9), ("*", True, 8), ("*", True, 5),
    ]  # fmt: skip
    assert {it.source_trust_domain for it in found.rules} == {CLUSTER.trust_domain}
    assert found.default_allow is False
    assert compile_proxy(world.state, KEY, Settings(default_allow=True))[
        "intentions"
    ].intentions.default_allow


@pytest.mark.invariant("revocation")
def test_revoked_leaves_reach_every_proxy(world: MemoryCatalog) -> None:
    world.do(mint_credential(stamp(), "dc1/n1/orders-1", digest("s")))
    world.do(record_leaf(stamp(), "dc1/n1/orders-1", digest("s"), 0xABCD, 5_500))
    world.do(deregister_services(stamp(), "n1", ["orders-1"]))
    for key in (KEY, "dc1/n2/orders-2"):
        [leaf] = _compiled(world, key)["revocations"].revocations.leaves
        assert (leaf.serial, leaf.trust_domain, leaf.not_after_unix_s) == (
            b"\xab\xcd", CLUSTER.trust_domain, 6,
        )  # fmt: skip


def test_proxy_with_hostname_address_binds_all_interfaces(world: MemoryCatalog) -> None:
    world.do(register(stamp(), node(address="host.example")))
    assert _compiled(world)["proxy"].proxy.public_address == "0.0.0.0"
    bound = proxy("web-1", "web", config_json=b'{"bind_address":"127.0.0.7","bind_port":4000}')
    world.register(bound)
    proxied = _compiled(world)["proxy"].proxy
    assert (proxied.public_address, proxied.public_port) == ("127.0.0.7", 4000)


def test_resource_version_depends_only_on_content(world: MemoryCatalog) -> None:
    before = {name: it.version for name, it in _compiled(world).items()}
    world.do(update_check(stamp(), "n1", "app1", "critical", ""))
    changed = {name: it.version for name, it in _compiled(world).items()}
    assert {name for name in before if before[name] != changed[name]} == {
        f"endpoints/{TARGET}",
    }
    world.do(update_check(stamp(), "n1", "app1", "passing", "other output"))
    assert {name: it.version for name, it in _compiled(world).items()} == before


_ids = st.sampled_from(["web-1", "orders-1", "orders-2", "other"])
_services = st.sampled_from(["web", "orders", "*", "other"])
_nodes = st.sampled_from(["n1", "n2"])
_steps = st.one_of(
    st.builds(lambda it, on: deregister_services(stamp(), on, [it]), _ids, _nodes),
    st.builds(lambda it, on: deregister_services(stamp(), on, [f"{it}-sidecar-proxy"]), _ids, _nodes),
    st.builds(lambda on: deregister_node(stamp(), on), _nodes),
    st.builds(
        lambda on, port: register(stamp(), node(on, address=f"10.1.1.{port}")),
        _nodes,
        st.integers(1, 3),
    ),
    st.builds(
        lambda it, name, on: register(stamp(), node(on), [service(it, name, on), proxy(it, name, on)]),
        _ids,
        st.sampled_from(["web", "orders", "other"]),
        _nodes,
    ),
    st.builds(
        lambda it, on, to: register(stamp(), node(on), [], [check("c" + it, it, to, on)]),
        st.one_of(_ids, st.just("")),
        _nodes,
        st.sampled_from(["passing", "critical"]),
    ),
    st.builds(
        lambda it, of, on: register(
            stamp(), node(on), [], [check(SERVICE_MAINTENANCE + it, of, "critical", on)]
        ),
        st.one_of(_ids, st.builds("{}-sidecar-proxy".format, _ids)),
        st.one_of(_ids, st.builds("{}-sidecar-proxy".format, _ids)),
        _nodes,
    ),
    st.builds(lambda a, b: set_intention(stamp(), intention(a, b)), _services, _services),
    st.builds(lambda a, b: delete_intention(stamp(), a, b), _services, _services),
    st.builds(lambda it: mint_credential(stamp(), f"dc1/n1/{it}", digest(it)), _ids),
    st.builds(
        lambda it, serial: record_leaf(stamp(), f"dc1/n1/{it}", digest(it), serial, 10**9),
        _ids,
        st.integers(1, 9),
    ),
    st.builds(lambda it: revoke_credential(stamp(), f"dc1/n1/{it}"), _ids),
)


def _app_port(world: MemoryCatalog) -> int:
    return _compiled(world)["proxy"].proxy.app_port


def test_sidecar_local_service_port_defaults_to_instance_port(world: MemoryCatalog) -> None:
    row = proxy("web-1", "web")
    assert row.proxy is not None
    silent = replace(row, proxy=replace(row.proxy, local_port=0))
    world.register(replace(service("web-1", "web"), port=7001), silent)
    assert _app_port(world) == 7001
    keys = proxy_watch_keys(world.state, KEY)
    assert world.register(replace(service("web-1", "web"), port=7002)) & keys
    assert _app_port(world) == 7002
    world.register(replace(service("web-1", "web"), port=0, socket_path="/run/app.sock"))
    assert _compiled(world)["proxy"].proxy.app_socket_path == "/run/app.sock"
    world.register(row)
    assert _app_port(world) == 8080
    world.register(replace(row, proxy=replace(silent.proxy, local_socket_path="/run/web.sock")))
    assert _app_port(world) == 0


def _versions(world: MemoryCatalog, key: str) -> dict[str, str] | None:
    try:
        return {name: it.version for name, it in _compiled(world, key).items()}
    except NotFound:
        return None


@settings(max_examples=80, deadline=None)
@given(st.lists(_steps, max_size=15))
@pytest.mark.system
def test_proxy_config_changes_only_when_a_watched_dependency_changes(steps: list[Command]) -> None:
    """So that a proxy none of whose keys moved need not be compiled again."""
    world = MemoryCatalog.set_up()
    world.do(set_roots(stamp(), [root()], 0))
    for it in ("web-1", "orders-1"):
        world.register(service(it, it[:-2]), proxy(it, it[:-2], upstreams=(Upstream("orders", 1),)))
    lasting = ProxyCompiler(DENY)
    for step in steps:
        for key in (KEY, f"{KEY}-sidecar-proxy"):
            before, keys = _versions(world, key), proxy_watch_keys(world.state, key)
            assert lasting.watch_keys(world.state, key) == keys  # with what it has kept
            trial = MemoryCatalog(world.state)
            touched = trial.attempt(step).touched
            if not touched & keys:
                assert _versions(trial, key) == before
                assert proxy_watch_keys(trial.state, key) == keys
        world.attempt(step)


def test_shared_resources_are_compiled_once() -> None:
    world = MemoryCatalog.set_up()
    world.do(set_roots(stamp(), [root()], 0))
    for it in ("web-1", "web-2"):
        world.register(service(it, "web"), proxy(it, "web", upstreams=(Upstream("orders", 1),)))
    compiler, keys = ProxyCompiler(DENY), ("dc1/n1/web-1", "dc1/n1/web-2")
    first, second = (compiler.resources(world.state, key) for key in keys)
    shared = {name for name in first if first[name] is second[name]}
    bundle = f"bundle/{CLUSTER.trust_domain}"
    assert shared == {
        "intentions",
        "revocations",
        bundle,
        "upstream/orders",
        f"target/{TARGET}",
        f"endpoints/{TARGET}",
    }
    world.do(set_intention(stamp(), intention("*", "*", False)))
    after = compiler.resources(world.state, keys[0])
    assert {name for name in after if after[name] is not first[name]} == {"intentions"}
    assert after == compile_proxy(world.state, keys[0], DENY)
    assert compiler.resources(world.state, keys[1])["intentions"] is after["intentions"]


@pytest.mark.invariant("caches")
@settings(max_examples=60, deadline=None)
@given(st.lists(_steps, max_size=15))
@pytest.mark.system
def test_cached_compile_equals_fresh_compile(steps: list[Command]) -> None:
    world, compiler = MemoryCatalog.set_up(), ProxyCompiler(DENY)
    world.do(set_roots(stamp(), [root()], 0))
    for it in ("web-1", "orders-1"):
        world.register(service(it, it[:-2]), proxy(it, it[:-2], upstreams=(Upstream("orders", 1),)))
    for step in steps:
        world.attempt(step)
        for key in (KEY, f"{KEY}-sidecar-proxy"):
            if _versions(world, key) is not None:
                assert compiler.resources(world.state, key) == compile_proxy(world.state, key, DENY)
