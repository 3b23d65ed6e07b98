"""A bad part of a configuration fails alone. Intentions, roots and revocations always apply."""

from copy import deepcopy

import pytest
from google.protobuf.json_format import ParseDict
from hypothesis import given
from hypothesis import strategies as st

from registry.xds.compile import compile_xds
from registry.xds.names import PUBLIC_LISTENER, ROUTE
from sidecar.policy.authorize import Authorizer
from sidecar.policy.compile import compile_snapshot
from tests.support.data_plane import resources as make
from tests.support.identity.tokens import jwks
from tests.support.protocols.protobuf_fuzz import scramble
from weft.guards.kinds import has_denial
from weft.identity.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3.rbac_filter_pb2 import RBACPerRoute
from weft.pb.vendor.envoy.v3.route_pb2 import RouteConfiguration
from weft.protocol.data_planes import Plane
from weft.proxy_rules.usable import validate_config

ORDERS, STOCK = make.target_id("orders"), make.target_id("stock")
BAD = {"request_headers": {"set": {"x-site": "Zürich"}}}
JWT = {"providers": [{"name": "idp"}]}


def resource(name, **body):
    return ParseDict({"name": name, "version": "1", **body}, pb.Resource())


def route(prefix, target=ORDERS, name="", **more):
    splits = [{"weight": 10_000, "target": target}]
    return {"name": name or prefix, "match": {"path_prefix": prefix}, "splits": splits, **more}


def routed(*routes):
    found = make.all_resources()
    if any(it["splits"][0]["target"] == STOCK for it in routes):
        found |= make.by_name(make.target("stock"), make.endpoints("stock"))
    for at, it in enumerate(routes):
        found["upstream/orders"].upstream.routes.insert(at, ParseDict(it, pb.Route()))
    return found


def ways(snapshot):
    routes = snapshot.upstreams["orders"].routes[:-1]
    return [(it.match.path, snapshot.targets[it.splits[0].target].service) for it in routes]


def allows(snapshot, source):
    inbound = snapshot.inbound
    authorizer = Authorizer(inbound.rules, inbound.default_allow, inbound.admission)
    return authorizer.decide(SpiffeId(make.TRUST_DOMAIN, "dc1", source)).allowed


def test_invalid_route_falls_back_to_last_valid_route_and_target():
    good = compile_snapshot(routed(route("/a", STOCK, "0"), route("/b", name="1")), 1)
    changed = routed(route("/new", name="0"), route("/a", name="1", **BAD))
    snapshot = compile_snapshot(changed, 2, good)
    assert ways(snapshot) == [("/new", "orders"), ("/a", "stock")]
    assert snapshot.problems == (
        "upstream/orders: route '1': the value of header 'x-site' contains an invalid character: "
        "use printable ASCII "
        "(the last good version stays)",
    )
    assert ways(compile_snapshot(changed, 3, snapshot)) == ways(snapshot)
    assert ways(compile_snapshot(snapshot.source, 3)) == ways(snapshot), "as a worker or the cache gets it"
    assert snapshot.source["upstream/orders"].version != changed["upstream/orders"].version


def test_invalid_route_without_earlier_valid_version_is_dropped():
    assert ways(compile_snapshot(routed(route("/a", **BAD), route("/b", STOCK)), 1)) == [("/b", "stock")]


def test_invalid_target_keeps_last_good_settings_but_updates_endpoints():
    found = make.all_resources()
    found[f"target/{ORDERS}"].target.connect_timeout_ms = 250
    good, found = compile_snapshot(found, 1), deepcopy(found) | make.by_name(make.endpoints(ports=(0, 7)))
    found[f"target/{ORDERS}"].target.balance = 99
    target = compile_snapshot(found, 2, good).targets[ORDERS]
    assert (target.connect_timeout_s, [it.address.port for it in target.instances]) == (0.25, [7])


@pytest.mark.parametrize(
    "permission", [{"match": {"path_regex": "("}}, {"jwt": JWT}, {"jwt": {"providers": [{"name": "gone"}]}}]
)
def test_an_intention_that_cannot_be_compiled_denies(permission):
    found = make.all_resources()
    found["jwt-provider/idp"] = resource(
        "jwt-provider/idp", jwt_provider={"name": "idp", "jwks": "{}", "forward_header": "x-claims"}
    )
    rule = make.rule("shop", True)
    rule.permissions.extend(ParseDict(it, pb.Permission()) for it in (permission, {"allow": True}))
    found["intentions"] = make.intentions(rule, default_allow=True)
    snapshot = compile_snapshot(found, 2, compile_snapshot(make.all_resources(), 1))
    assert (allows(snapshot, "shop"), allows(snapshot, "other")) == (False, True)
    assert snapshot.inbound.admission.providers["idp"].forward_header == "x-claims"


def ingress(*rules):
    port = {"port": 80, "listeners": [{"host": "*", "rules": [{"hosts": ["*"], **it} for it in rules]}]}
    provider = resource("jwt-provider/idp", jwt_provider={"name": "idp", "jwks": jwks("p256")})
    return make.full_resources() | make.by_name(provider, resource("ingress", ingress={"ports": [port]}))


def test_invalid_route_with_auth_filter_denies_matching_requests():
    good = compile_snapshot(ingress({"route": route("/admin", "orders")}), 1)
    unreadable = {"path_prefix": "/x", "headers": [{"name": "a", "regex": "("}]}
    found = ingress(
        {"route": route("/admin", "orders", **BAD), "jwt": [JWT]},
        {"route": route("/x", "orders", match=unreadable), "jwt": [JWT]},
        {"route": route("/open", "orders", **BAD)},
        {"route": route("/lost", "gone")},
        {"route": route("/", "orders")},
    )
    (listener,) = compile_snapshot(found, 2, good).role.ports[0].listeners
    made = [(it.route.match.path, has_denial(it.guards)) for it in listener.rules]
    assert made == [("/admin", True), ("/x", True), ("/lost", True), ("/", False)]


def sidecar():
    found = make.full_resources()
    found["proxy"].proxy.rate_limits.add(name="a", requests_per_second=1)
    egress = {"bind_address": "127.0.0.1", "bind_port": 15001, "rules": [{"name": "a", "host": "a.test"}]}
    provider = resource("jwt-provider/idp", jwt_provider={"name": "idp", "jwks": jwks("p256")})
    return found | make.by_name(resource("egress", egress=egress), provider, make.bundle(trust_domain="west"))


def egress_gateway():
    linked = pb.TerminatingGateway.Service(sni="a", target=make.target().target)
    linked.endpoints.extend(make.endpoints().endpoints.endpoints)
    linked.intentions.rules.append(make.rule("shop", True))
    role = pb.Resource(name="terminating-gateway", terminating_gateway={"services": [linked]})
    return make.all_resources() | make.by_name(role)


def mesh_gateway():
    peer = {"name": "west", "sni_suffix": "west", "gateways": [{"address": "10.0.0.1", "port": 1}]}
    role = resource(
        "mesh-gateway", mesh_gateway={"outside_address": "::", "outside_port": 1, "peers": [peer]}
    )
    routes = resource("sni-routes/a", sni_routes={"routes": [{"sni": "a.b", "address": "a", "port": 1}]})
    return make.all_resources() | make.by_name(role, routes)


PROXIES = (
    sidecar(),
    ingress({"route": route("/", "orders"), "jwt": [JWT]}),
    egress_gateway(),
    mesh_gateway(),
)


@pytest.mark.invariant("isolation")
@given(st.data())
def test_denies_and_revocations_apply_even_if_other_resources_are_invalid(data):
    before = data.draw(st.sampled_from(PROXIES)) | {"intentions": make.intentions(make.rule("shop", True))}
    last, found = compile_snapshot(before, 1), deepcopy(before)
    for name in data.draw(st.lists(st.sampled_from(sorted(found)), min_size=1, max_size=4, unique=True)):
        scramble(data.draw, getattr(found[name], found[name].WhichOneof("body")))
        if data.draw(st.integers(0, 9)) == 9 and name not in ("intentions", "revocations"):
            del found[name]
    found["intentions"].intentions.rules.insert(0, make.rule("shop", False, 2**32 - 1))
    found["revocations"].revocations.leaves.extend(make.revocations(99).revocations.leaves)
    snapshot = compile_snapshot(found, 2, last)
    assert not allows(snapshot, "shop")
    assert (make.TRUST_DOMAIN, 99) in snapshot.revoked
    assert snapshot.bundles[snapshot.identity.trust_domain]
    for plane in () if last.role else Plane:
        view = validate_config(found, last.source).resources.values()
        routes = compile_xds(
            view, plane, now_unix_ms=0, listeners=["grpc/server?xds.resource.listening_address=a:1"]
        )
        filters = RouteConfiguration.FromString(routes.resources[ROUTE][PUBLIC_LISTENER]).virtual_hosts[0]
        configs = {name: it.value for name, it in filters.typed_per_filter_config.items()}
        policies = RBACPerRoute.FromString(configs.get("envoy.filters.http.rbac", b"")).rbac.rules.policies
        assert not [it for it in policies if "intention shop ->" in it]
        assert plane is not Plane.ENVOY or b"63" in configs["envoy.filters.http.rbac/revocations"]
