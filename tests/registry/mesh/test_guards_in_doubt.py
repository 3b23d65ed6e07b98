"""A deny holds for other spellings, at ports in doubt, and behind a fail-over into a peer."""

from dataclasses import replace

import pytest

from registry.catalog.named_ports import NamedPort
from registry.mesh.compile import ProxyCompiler, Settings
from sidecar.explain.decisions import explain_inbound
from sidecar.policy.compile import compile_snapshot
from tests.registry.mesh.cluster_catalogs import HOME, WEST, ClusterCatalog, joined
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks, bearing
from tests.support.control_plane.catalog import proxy, service
from weft.identity.spiffe import SpiffeId

ALLOW_ALL = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
BUT_ADMIN = [{"Action": "deny", "Port": "admin"}, {"Action": "allow", "Port": "*"}]


class Shop:
    def __init__(self, *names):
        self.east = ClusterCatalog("east")
        ports = tuple(NamedPort(name, 8080 + at) for at, name in enumerate(names))
        self.east.world.register(service("shop", ports=ports), proxy("shop", "shop"))

    def permit(self, *permissions):
        self.east.put("service-intentions", "shop", Sources=[{"Name": "web", "Permissions": [*permissions]}])

    def snapshot(self, port=""):
        own = compile_snapshot(
            ProxyCompiler(Settings(True)).resources(self.east.world.state, "dc1/n1/shop"), 1
        )
        return replace(own, inbound=own.inbound.for_port(port))

    def admitted(self, *paths, port="", **headers):
        snapshot = self.snapshot(port)
        caller = SpiffeId(self.east.domain, "dc1", "web")

        def passes(path):
            fields = {":method": "POST", ":scheme": "http", ":authority": "shop", ":path": path} | headers
            encoded = tuple((name.encode(), value.encode()) for name, value in fields.items())
            return not explain_inbound(snapshot, caller, encoded, 1.0).refused

        return list(filter(passes, paths))


@pytest.mark.parametrize(
    ("match", "denied", "allowed"),
    [
        ({"HTTP": {"PathPrefix": "/admin/"}}, ["/ADMIN/a", "/Admin", "/admin?a", "/aDmin;a/b"], ["/admins"]),
        ({"HTTP": {"PathExact": "/a"}}, ["/A", "/a/", "/A/"], ["/a/b"]),
        ({"HTTP": {"PathExact": "/a/"}}, ["/A/", "/a"], ["/ab"]),
        ({"HTTP": {"PathRegex": "^/a[0-9]$"}}, ["/A1", "/a1/"], ["/a"]),
        ({"HTTP": {"PathRegex": "/[^a-z]+"}}, ["/ABC", "/1/"], ["/abc"]),
        ({"HTTP": {"PathRegex": r"/\Qa.b"}}, ["/A.B"], ["/aab"]),
        ({"GRPC": {"Service": "a.B", "Method": "Cut"}}, ["/A.b/cut", "/a.B/Cut/"], ["/a.B/Get", "/aaB/Cut"]),
        ({"GRPC": {"Service": "a.B"}}, ["/a.b/Get"], ["/a.Bb/Get"]),
        ({"GRPC": {"Method": "Cut"}}, ["/a.B/CUT"], ["/a.B/Cuts"]),
        ({"HTTP": {"PathPrefix": "/a/", "Methods": ["GET"]}}, [], ["/A/b", "/a"]),
    ],
)
def test_deny_covers_other_case_and_final_slash(match, denied, allowed):
    shop = Shop()
    shop.permit({"Action": "deny", **match}, ALLOW_ALL)
    assert shop.admitted(*denied, *allowed) == allowed


def test_allow_stays_exact():
    shop = Shop()
    shop.permit({"Action": "deny", "HTTP": {"PathExact": "/b"}}, ALLOW_ALL | {"HTTP": {"PathPrefix": "/a/"}})
    assert shop.admitted("/a/b", "/A/b", "/a") == ["/a/b"]


def test_wider_allow_does_not_void_jwt_of_another_spelling():
    shop = Shop()
    shop.east.put("jwt-provider", "idp", JSONWebKeySet=PROVIDER["JSONWebKeySet"])
    guarded = {"Action": "allow", "HTTP": {"PathPrefix": "/admin/"}, "JWT": asks()}
    shop.permit({"Action": "deny", "HTTP": {"PathExact": "/b"}}, guarded, ALLOW_ALL)
    assert shop.admitted("/a", "/admin/a", "/ADMIN/a", "/admin") == ["/a"]
    assert shop.admitted("/admin/a", **bearing()) == ["/admin/a"]


def test_longest_list_of_denies_still_fits_a_proxy():
    shop = Shop()
    shop.permit(*({"Action": "deny", "HTTP": {"PathExact": f"/a{at}"}} for at in range(127)), ALLOW_ALL)
    assert shop.admitted("/A126/", "/b") == ["/b"]


@pytest.mark.parametrize(
    ("names", "more", "passes"),
    [
        ((), [], False),
        (("http",), [], False),
        (("http", "admin"), [], True),
        (("http",), [{"Action": "allow", "Port": "http"}], True),
    ],
)
def test_deny_of_port_covers_unnamed_ports_of_instance_that_lacks_it(names, more, passes):
    shop = Shop(*names)
    shop.permit(*more, *BUT_ADMIN)
    assert bool(shop.admitted("/")) == passes
    assert any("no port named admin" in problem for problem in shop.snapshot().problems) != passes


@pytest.mark.parametrize(
    ("names", "more", "asks_it"),
    [
        ((), [], True),
        (("http",), [], True),
        (("http", "admin"), [], False),
        (("http",), [{"Name": "http"}], False),
    ],
)
def test_authoriser_of_port_covers_unnamed_ports_of_instance_that_lacks_it(names, more, asks_it):
    shop = Shop(*names)
    shop.east.put("service-defaults", "shop", Ports=[{"Name": "admin", "ExtAuthz": {"Service": "a"}}, *more])
    assert bool(shop.snapshot().inbound.admission.ext_authz) == asks_it


def test_port_that_either_of_two_authorisers_may_guard_is_closed():
    shop = Shop()
    ports = [{"Name": "admin", "ExtAuthz": {"Service": "a"}}]
    shop.east.put("service-defaults", "shop", Ports=ports, ExtAuthz={"Service": "b"})
    assert not shop.admitted("/")


@pytest.mark.parametrize(
    ("destination", "source", "fails_over"),
    [
        ("orders", {"Name": "web", "Action": "deny"}, False),
        ("*", {"Name": "*", "Action": "deny"}, False),
        ("orders", {"Name": "web", "Permissions": BUT_ADMIN[:1]}, False),
        ("orders", {"Name": "jobs", "Action": "deny"}, True),
        ("orders", {"Name": "web", "Permissions": [ALLOW_ALL]}, True),
    ],
)
def test_denied_caller_does_not_fail_over_into_peer(destination, source, fails_over):
    east, _ = joined()
    east.put("service-resolver", Failover={"*": {"Targets": [{"Peer": "west"}]}})
    assert WEST in east.sidecar().targets[HOME].failover
    east.put("service-intentions", destination, Sources=[source])
    snapshot = east.sidecar()
    assert (WEST in snapshot.targets[HOME].failover) == fails_over
    assert snapshot.source[f"endpoints/{WEST}"].endpoints.endpoints  # for the upstream that names the peer


def test_denied_caller_is_not_redirected_into_peer_that_it_may_also_call_by_name():
    east, _ = joined()
    east.put("service-resolver", Redirect={"Peer": "west"})
    east.put("service-intentions", Sources=[{"Name": "web", "Action": "deny"}])
    source = east.sidecar().source

    def instances(upstream):
        return source[f"endpoints/{source[upstream].upstream.default_target}"].endpoints.endpoints

    assert not instances("upstream/orders")
    assert instances("upstream/orders@west")
