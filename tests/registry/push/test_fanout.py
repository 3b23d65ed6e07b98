"""Deltas give what a whole compile gives, at a cost in proportion to the change, and in a safe order."""

from random import Random

import pytest

from registry.catalog.cross_table.registrations import deregister_services, register
from registry.catalog.tables.checks import SERVICE_MAINTENANCE, CheckDefinition, update_check
from registry.catalog.tables.credentials import mint_credential, record_leaf
from registry.catalog.tables.intentions import set_intention
from registry.catalog.tables.services import NamedPort, Upstream
from registry.catalog.tables.virtual_addresses import enable_reuse_delay
from registry.mesh import outbound
from registry.mesh.compile import Settings
from registry.push.shedding import count_to_shed
from tests.support.control_plane.catalog import (
    MemoryCatalog,
    check,
    digest,
    intention,
    node,
    proxy,
    root,
    service,
    set_roots,
    stamp,
)
from tests.support.control_plane.delta_subscribers import Followers
from tests.support.control_plane.proxy_world import add_instance, put
from tests.support.plugins.tiers import first_seeds
from weft.protocol.features import ON_DEMAND, ROWS, SIDECAR_FEATURES
from weft.proxy_rules.budget import Cost

NAMES = ("orders", "stock", "mail")
UPSTREAMS = tuple(Upstream(it, port) for port, it in enumerate(NAMES, 9000))
SUBSETS = {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")}


@pytest.fixture
def world():
    world = MemoryCatalog.set_up()
    world.do(set_roots(stamp(), [root()], 0))
    world.do(enable_reuse_delay(stamp()))
    world.register(service("web-1", "web"), proxy("web-1", "web", upstreams=UPSTREAMS))
    world.register(service("job-1", "job", "n2"), proxy("job-1", "job", "n2", mode="transparent"), on="n2")
    for number in range(8):
        add_instance(world, "orders", number, meta={"version": "v1"})
    return world


def set_health(world, name, number, status):
    world.attempt(update_check(stamp(), f"{name}{number}", f"app-{name}-{number}", status, ""))


def stop(world, name, number):
    on, own = f"{name}{number}", f"{name}-{number}"
    world.attempt(mint_credential(stamp(), f"dc1/{on}/{own}", digest(own)))
    world.attempt(record_leaf(stamp(), f"dc1/{on}/{own}", digest(own), world.state.index, 10**9 - number))
    world.attempt(deregister_services(stamp(), on, [own, f"{own}-sidecar-proxy"]))


def change(world, chance):
    name, number, version = (
        chance.choice((*NAMES, "orders")),
        chance.randrange(9),
        chance.choice(("v1", "v2")),
    )
    status, own = chance.choice(("passing", "warning", "critical")), "web-1-sidecar-proxy"
    match chance.randrange(12):
        case 0 | 1 | 2:
            add_instance(world, name, number, meta={"version": version})
        case 3 | 4:
            set_health(world, name, number, status)
        case 5 | 6:
            stop(world, name, number)
        case 7:
            world.do(
                register(stamp(), node(f"{name}{number}"), [], [check("node", "", status, f"{name}{number}")])
            )
        case 8:
            put(world, "service-resolver", name, Subsets=SUBSETS, DefaultSubset=version)
        case 9:
            world.do(set_intention(stamp(), intention("job", name, number % 2 == 0)))
        case 10:
            world.register(check(SERVICE_MAINTENANCE + own, own, "critical"))
        case 11:
            world.register(
                service("web-1", "web"), proxy("web-1", "web", upstreams=UPSTREAMS[: 1 + number % 3])
            )


@pytest.mark.parametrize("seed", first_seeds(4, of=12))
def test_incremental_deltas_match_full_recompilation(world, monkeypatch, seed):
    if seed % 3 == 0:  # upstreams stop fitting, and fit again
        monkeypatch.setattr(outbound, "PROXY_BUDGET", Cost(1900, 100, 100))
    chance, followers = Random(seed), Followers(world.state, Settings(True))
    for key in ("dc1/n1/web-1", "dc1/n2/job-1-sidecar-proxy"):
        for features in (SIDECAR_FEATURES, (), SIDECAR_FEATURES | {ROWS}):
            followers.add(key, features)
    for _ in range(25):
        for _ in range(chance.randint(1, 4)):
            change(world, chance)
            followers.advance(world.state)
            followers.push(chance.randrange(3))
        followers.check(world.state)


@pytest.mark.parametrize(
    ("expression", "changed"),
    [
        (
            "Service.Proxy.MeshGateway.Mode == local",
            proxy("orders-1", "orders", "orders1", rest_json=b'{"MeshGateway":{"Mode":"local"}}'),
        ),
        (
            "Service.Proxy.Upstreams.DestinationName == mail",
            proxy("orders-1", "orders", "orders1", upstreams=UPSTREAMS[2:]),
        ),
        (
            "Checks.Interval == 5s",
            check("disk", on="orders1", definition=CheckDefinition(interval_ms=5000, tcp="10.1.0.1:80")),
        ),
    ],
)
def test_subset_is_pushed_again_when_a_field_of_its_filter_changes(world, expression, changed):
    put(world, "service-resolver", "orders", Subsets={"x": {"Filter": expression}}, DefaultSubset="x")
    followers = Followers(world.state, Settings(True))
    web = followers.add("dc1/n1/web-1", SIDECAR_FEATURES)

    def pushed():
        followers.check(world.state)
        return [it.service_id for each in followers.held[web].values() for it in each.endpoints.endpoints]

    assert pushed() == []
    world.register(changed, on="orders1")
    assert pushed() == ["orders-1"]


def test_health_change_and_stop_send_small_deltas_without_recompiling(world):
    for number in range(8, 100):
        add_instance(world, "orders", number)
        if number % 2:
            stop(world, "orders", number)
    followers = Followers(world.state, Settings(True))
    web = followers.add("dc1/n1/web-1", SIDECAR_FEATURES)
    followers.push()
    set_health(world, "orders", 1, "critical")
    stop(world, "orders", 2)
    followers.advance(world.state)
    sent = followers.push()
    assert sent[web].ByteSize() < 350
    assert followers.fanout.compilations == 1


def test_deny_sends_only_the_caller_that_changed(world):
    for number in range(100):
        world.do(set_intention(stamp(), intention(f"caller-{number}", "web", True)))
    followers = Followers(world.state, Settings(True))
    web = followers.add("dc1/n1/web-1", SIDECAR_FEATURES)
    followers.push()
    world.do(set_intention(stamp(), intention("caller-7", "web", False)))
    followers.advance(world.state)
    sent = followers.push()
    assert sent[web].ByteSize() < 250
    followers.check(world.state)


def test_transparent_proxy_gets_updates_only_for_upstreams_it_called(world):
    followers = Followers(world.state, Settings(True))
    job = followers.add("dc1/n2/job-1", SIDECAR_FEATURES | {ON_DEMAND})
    followers.check(world.state)
    set_health(world, "orders", 1, "critical")
    followers.advance(world.state)
    assert not followers.fanout.queue
    job.called = frozenset(["orders"])
    assert followers.fanout.resources(job) != followers.held[job]
    set_health(world, "orders", 2, "critical")
    followers.check(world.state)


def test_proxy_with_rows_has_current_endpoints_for_each_port(world):
    ports = (NamedPort("http", 80), NamedPort("grpc", 90))
    for number in range(4):
        add_instance(world, "mail", number)
        world.register(
            service(f"mail-{number}", "mail", f"mail{number}", port=80, ports=ports), on=f"mail{number}"
        )
    followers = Followers(world.state, Settings(True))
    web = followers.add("dc1/n1/web-1", SIDECAR_FEATURES | {ON_DEMAND, ROWS})
    followers.check(world.state)
    assert "upstream/mail:grpc" in followers.held[web]
    set_health(world, "mail", 1, "critical")
    followers.check(world.state)


def test_unused_upstreams_endpoints_are_refreshed_once_most_are_unhealthy(world):
    followers = Followers(world.state, Settings(True))
    followers.add("dc1/n2/job-1", SIDECAR_FEATURES | {ON_DEMAND})
    followers.check(world.state)
    for number in range(5):
        assert not followers.fanout.queue
        set_health(world, "orders", number, "critical")
        followers.advance(world.state)
    followers.check(world.state)
    assert followers.fanout.compilations == 1


@pytest.mark.parametrize("news", ["deny", "revocation"])
def test_security_updates_bypass_push_queue_and_high_fanout_updates_are_batched(world, news):
    add_instance(world, "batch", 1)
    world.do(set_intention(stamp(), intention("batch", "job")))
    followers = Followers(world.state, Settings(False))
    crowd = [followers.add("dc1/n1/web-1", SIDECAR_FEATURES) for _ in range(100)]
    job = followers.add("dc1/n2/job-1", SIDECAR_FEATURES)
    followers.push()
    set_health(world, "orders", 1, "critical")
    followers.advance(world.state, 10.0)
    assert len(followers.fanout.queue) == len(crowd), "a lone change goes at once"
    if news == "deny":
        world.do(set_intention(stamp(), intention("batch", "job", False)))
    else:
        stop(world, "batch", 1)
    followers.advance(world.state, 11.0)
    assert job in list(followers.push())[:2]
    counts = []
    for number in range(2, 6):
        set_health(world, "orders", number, "critical")
        followers.advance(world.state, 20 + number * 0.09)
        counts.append(len(followers.push()))
    assert counts == [100, 0, 0, 100]


@pytest.mark.parametrize(
    ("here", "everywhere", "servers", "shed"),
    [(1327, 2000, 3, 13), (720, 2000, 3, 0), (30, 30, 3, 0), (900, 900, 1, 0)],
)
def test_server_sheds_proxies_slowly_and_only_when_clearly_imbalanced(here, everywhere, servers, shed):
    assert count_to_shed(here, everywhere, servers) == shed
