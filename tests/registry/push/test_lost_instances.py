"""A deny beats "unknown is not dead": which callers stop using an instance on a lost node."""

from dataclasses import replace

import pytest

from registry.catalog.tables.checks import NODE_ALIVE_ID
from registry.mesh.compile import ProxyCompiler, Settings
from registry.push.lost_instances import GRACE_S, NO_RECORD_GRACE_S, LostInstances
from tests.registry.mesh.cluster_catalogs import HOME, ClusterCatalog
from tests.support.control_plane.catalog import check
from tests.support.control_plane.proxy_world import KEY

ALLOW, DENY = {"Action": "allow"}, {"Action": "deny"}
BOTH, OTHER = ["orders-1", "orders-2"], ["orders-2"]


def only(prefix):
    return {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": prefix}}]}


class Scene:
    """Web calls orders. The sidecar of orders-1 has confirmed the first intentions, and its node is lost."""

    def __init__(self, **sources):
        self.site, self.lost, self.now = ClusterCatalog("east"), LostInstances(default_allow=False), 0.0
        self.site.put("service-defaults", Protocol="http")
        self.intend(**sources)
        self.confirmed = self.site.world.state.index
        self.mark_node("critical")

    def mark_node(self, status):
        self.site.world.register(replace(check(NODE_ALIVE_ID, "", status), node="orders1"), on="orders1")

    def intend(self, **sources):
        rows = [{"Name": name.replace("anybody", "*"), **rule} for name, rule in sources.items()]
        self.site.put("service-intentions", Sources=rows)

    def ask(self, after_s=0.0):
        self.now += after_s
        state = self.site.world.state
        self.lost.record(state, dict.fromkeys(self.lost.doubts(state), self.confirmed), self.now)

    def settle(self):
        self.ask()
        self.ask(GRACE_S)
        return self.used()

    def used(self):
        state = self.site.world.state
        resources = self.lost.withhold(state, ProxyCompiler(Settings(False)).resources(state, KEY))
        return [it.service_id for it in resources[f"endpoints/{HOME}"].endpoints.endpoints]


@pytest.mark.parametrize(
    ("before", "after", "used"),
    [
        ({"web": ALLOW}, {"web": DENY}, OTHER),
        ({"web": ALLOW, "audit": ALLOW}, {"audit": ALLOW}, OTHER),
        ({"web": ALLOW}, {"web": only("/a")}, OTHER),
        ({"web": only("/")}, {"web": only("/a")}, OTHER),
        ({"anybody": only("/a"), "web": ALLOW}, {"anybody": only("/a")}, OTHER),
        ({"web": ALLOW, "audit": ALLOW}, {"web": ALLOW, "audit": DENY}, BOTH),
        ({"web": only("/a"), "audit": ALLOW}, {"web": only("/a"), "audit": DENY}, BOTH),
        ({"anybody": only("/a")}, {"anybody": only("/a"), "audit": DENY}, BOTH),
        ({"web": only("/a")}, {"web": ALLOW}, BOTH),
    ],
)
def test_only_a_narrowed_caller_avoids_the_instance_and_only_until_it_confirms(before, after, used):
    scene = Scene(**before)
    assert scene.settle() == BOTH
    scene.intend(**after)
    assert scene.settle() == used
    scene.confirmed = scene.site.world.state.index
    scene.ask()
    assert scene.used() == BOTH


def test_a_new_authoriser_narrows_every_caller():
    scene = Scene(web=ALLOW)
    scene.site.put("service-defaults", Protocol="http", ExtAuthz={"Service": "audit"})
    assert scene.settle() == OTHER


def test_a_deny_waits_for_no_answer_and_spares_a_sidecar_that_merely_lags():
    scene = Scene(web=ALLOW)
    scene.intend(web=DENY)
    assert scene.used() == OTHER
    scene.mark_node("passing")
    assert scene.used() == BOTH


@pytest.mark.parametrize(("is_known", "grace_s"), [(True, GRACE_S), (False, NO_RECORD_GRACE_S)])
def test_a_caller_that_keeps_some_access_gives_the_sidecar_time_to_confirm(is_known, grace_s):
    scene = Scene(web=ALLOW)
    scene.confirmed *= is_known
    scene.intend(web=only("/a"))
    scene.ask()
    scene.ask(grace_s - 0.5)
    assert scene.used() == BOTH
    scene.ask(0.5)
    assert scene.used() == OTHER
