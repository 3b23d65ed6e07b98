"""Named ports in the catalog, in DNS, and in the configuration of transparent and old proxies."""

from dataclasses import replace

import orjson
import pytest

from registry.api.agent.authorize import decide
from registry.catalog.named_ports import NamedPort
from registry.catalog.tables.services import Upstream, validate_service
from registry.catalog.tables.virtual_addresses import enable_addresses, virtual_address
from registry.local_services.service_definition import NodeRef, parse_service
from registry.mesh.compile import ProxyCompiler, Settings
from registry.mesh.dead_ends import RouteCheck
from tests.support.control_plane.catalog import proxy, service, stamp
from tests.support.control_plane.proxy_world import KEY, put
from tests.support.control_plane.proxy_world import world as world
from weft.identity.spiffe import SpiffeId
from weft.kernel.errors import WeftError
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.filters import authorizer_headers, authorizers_of

TO_GRPC = Upstream("api", 9191, destination_port="grpc")


def add_api(world, number=1, **ports):
    named = tuple(map(NamedPort._make, ports.items()))
    world.register(
        service(f"api-{number}", "api", port=named[0].port, ports=named), proxy(f"api-{number}", "api")
    )


def resources(world):
    return ProxyCompiler(Settings(True)).resources(world.state, KEY)


def dialled(world):
    """Maps `:PORT` of api's virtual address, or "" for all other ports, to the name of a port."""
    address = virtual_address(world.state, "api")
    upstreams = (
        resource.upstream for resource in resources(world).values() if resource.upstream.name == "api"
    )
    return {at.removeprefix(address): it.port for it in upstreams for at in it.original_destinations}


def test_transparent_proxy_selects_named_port_by_dialled_port(world):
    add_api(world, http=8080, grpc=9090)
    world.register(proxy("web-1", "web", mode="transparent"))
    world.do(enable_addresses(stamp()))
    assert dialled(world) == {":80": "", ":8080": "", ":9090": "grpc"}
    add_api(world, 2, http=9090, grpc=9091)
    assert dialled(world) == {":80": "", ":8080": "", ":9091": "grpc"}, "9090 has two names"
    put(world, "service-defaults", "api", Ports=[{"Name": "grpc", "VirtualPort": 50051}])
    assert dialled(world) == {":80": "", ":8080": "", ":9090": "", ":50051": "grpc"}


def test_service_without_instances_uses_ports_of_failover_target(world):
    ports = NamedPort("http", 8080), NamedPort("grpc", 9090)
    world.register(service("spare-1", "spare", port=8080, ports=ports), proxy("spare-1", "spare"))
    put(world, "service-resolver", "api", Failover={"*": {"Service": "spare"}})
    world.register(proxy("web-1", "web", mode="transparent"))
    world.do(enable_addresses(stamp()))
    assert dialled(world) == {":80": "", ":8080": "", ":9090": "grpc"}


def test_service_protocol_applies_only_to_default_port(world):
    add_api(world, http=8080, grpc=9090)
    put(world, "service-defaults", "api", Protocol="http")
    world.register(proxy("web-1", "web", upstreams=(TO_GRPC,)))
    called = ProxyCompiler(Settings(True)).resources(world.state, KEY.replace("web", "api"))["proxy"].proxy
    assert [bool(it.protocol) for it in called.ports] == [True, False]
    assert resources(world)["upstream/api:grpc"].upstream.protocol == pb.PROTOCOL_UNSPECIFIED


def test_per_port_ext_authz_fails_closed_on_data_planes_without_support(world):
    check = {"Service": "auth", "AllowedResponseHeaders": ["X-User"]}
    put(world, "service-defaults", "web", Ports=[{"Name": "admin", "ExtAuthz": check}])
    rules = resources(world)["intentions"].intentions
    assert (authorizers_of(rules), authorizer_headers(rules)) == ({"auth"}, {b"x-user"})
    native = SpiffeId(world.state.cluster.trust_domain, "dc1", "a")
    assert not decide(world.state, native, "web", default_allow=True)[0]


def test_proxy_denies_when_its_named_port_is_ambiguous(world):
    def of(row):
        return ProxyCompiler(Settings(True)).resources(world.state, row.instance_key)

    denied = [{"Name": "web", "Permissions": [{"Action": "deny", "Port": "admin"}]}]
    put(world, "service-intentions", "db", Sources=denied)
    put(world, "terminating-gateway", "out", Services=[{"Name": "db"}])
    ports, out = (NamedPort("http", 80), NamedPort("admin", 90)), service("out", kind="terminating-gateway")
    world.register(out, *(service(f"db-{it}", "db", port=it, ports=ports) for it in (80, 90)))
    linked = of(out)["terminating-gateway"].terminating_gateway.services
    assert [it.intentions.default_allow for it in linked] == [False, True, True]
    row = proxy("db-1", "db")
    world.register(replace(row, proxy=replace(row.proxy, local_port=90)))
    assert not of(row)["intentions"].intentions.default_allow
    world.register(service("db-1", "db", port=80, ports=ports))
    assert (of(row)["intentions"].intentions.default_allow, of(row)["proxy"].proxy.app_port) == (True, 80)


def test_route_reachability_check_reports_named_port_that_no_instance_has(world):
    add_api(world, http=8080)
    world.register(proxy("web-1", "web", upstreams=(TO_GRPC,)))
    (end,) = RouteCheck(world.state, True).find_dead_ends("api")
    assert (end.port, end.callers, end.fails_calls) == ("grpc", ("web",), True)
    add_api(world, 2, http=8081, grpc=9090)
    assert not list(RouteCheck(world.state, True).find_dead_ends("api"))


def test_named_port_endpoints_are_filtered_by_port(world):
    add_api(world, http=8080, grpc=9090)
    add_api(world, 2, http=8081)
    world.register(proxy("web-1", "web", upstreams=(TO_GRPC,)))
    name = "endpoints/api.default.default.dc1:grpc"
    assert [it.service_id for it in resources(world)[name].endpoints.endpoints] == ["api-1"]


@pytest.mark.parametrize(
    ("second", "error"),
    [
        ({"Name": "HTTP", "Port": 81}, "'HTTP' is there twice"),
        ({"Name": "admin", "Port": 80}, "80 is there twice"),
        ({"Name": "81", "Port": 81}, "begin a port's name with a letter"),
        ({"Name": "admin"}, "Port: missing"),
        ({"Name": "admin", "Port": 81, "Default": True}, "only one as Default"),
    ],
)
def test_ambiguous_ports_are_rejected(second, error):
    body = orjson.dumps({"Name": "api", "Ports": [{"Name": "http", "Port": 80, "Default": True}, second]})
    with pytest.raises(WeftError, match=error):
        validate_service(parse_service(body, NodeRef("n1", "dc1")).service)
