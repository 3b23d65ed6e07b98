"""What the compiler makes of cases that the matrix of tests/e2e/data_planes does not run."""

import pytest

from registry.catalog.tables.services import Upstream
from registry.xds.compile import compile_xds
from registry.xds.intentions import INTENTIONS
from registry.xds.names import CLUSTER, EXTENSION, LISTENER, PUBLIC_LISTENER, ROUTE, SERVER_LISTENER_TEMPLATE
from registry.xds.planes import UnsupportedProxy
from registry.xds.routes import routes_name
from tests.registry.mesh.cluster_catalogs import HOME, SUBSETS, WEST, joined
from tests.registry.xds.random_entries import KEYS, random_view
from tests.support.control_plane.catalog import proxy
from tests.support.control_plane.proxy_world import add_instance, compiled
from tests.support.control_plane.xds_resources import ASKED, dialled, endpoints_of, xds
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3.cluster_pb2 import Cluster
from weft.pb.vendor.envoy.v3.http_pb2 import HttpConnectionManager
from weft.pb.vendor.envoy.v3.listener_pb2 import Listener
from weft.pb.vendor.envoy.v3.rbac_filter_pb2 import RBACPerRoute
from weft.pb.vendor.envoy.v3.route_pb2 import RouteConfiguration
from weft.pb.vendor.envoy.v3.tcp_proxy_pb2 import TcpProxy
from weft.pb.vendor.envoy.v3.tls_pb2 import UpstreamTlsContext
from weft.pb.vendor.envoy.v3.upstream_http_pb2 import HttpProtocolOptions
from weft.protocol.data_planes import Plane

FAULT = {"Name": "f", "Percent": 5, "Abort": {"HTTPStatus": 503}, "EndsAt": "1970-01-01T00:01:00Z"}


@pytest.fixture
def east():
    return joined()[0]


def policies(made):
    (host,) = RouteConfiguration.FromString(made.resources[ROUTE][PUBLIC_LISTENER]).virtual_hosts
    return RBACPerRoute.FromString(host.typed_per_filter_config[INTENTIONS].value).rbac.rules.policies


def hosts(made, target):
    return [(priority, dialled(it)[0]) for priority, it in endpoints_of(made, target)]


def said(made):
    return "\n".join(map(str, made.gaps))


@pytest.mark.parametrize("seed", range(15))
@pytest.mark.system
def test_output_is_order_independent_and_every_route_has_its_clusters(seed):
    view = random_view(seed)
    for plane in Plane:
        made = compile_xds(view, plane, now_unix_ms=0, listeners=ASKED)
        assert made == compile_xds(reversed(view), plane, now_unix_ms=0, listeners=ASKED)
        (host,) = RouteConfiguration.FromString(made.resources[ROUTE]["upstream.orders"]).virtual_hosts
        named = {it.name for route in host.routes for it in route.route.weighted_clusters.clusters}
        assert set() < named <= set(made.resources[CLUSTER])


def test_changing_intentions_rate_limits_or_faults_updates_only_routes(east):
    before = xds(east).resources
    east.put("service-intentions", "web", Sources=[{"Name": "audit", "Action": "allow"}])
    east.put("service-rate-limits", "web", Limits=[{"Name": "all", "RequestsPerSecond": 1}])
    east.put("service-faults", "web", Faults=[FAULT])
    assert [kind for kind, found in xds(east).resources.items() if found != before[kind]] == [ROUTE]


def test_envoy_default_idle_and_concurrency_limits_are_overridden(east):
    east.put("service-defaults", "web", LocalKeepAliveMs=1500)
    made = xds(east).resources
    chains = Listener.FromString(made[LISTENER]["upstream.orders"]).filter_chains
    manager = HttpConnectionManager.FromString(chains[0].filters[0].typed_config.value)
    tunnel = TcpProxy.FromString(chains[1].filters[0].typed_config.value)
    assert tunnel.HasField("idle_timeout") and not tunnel.idle_timeout.ToSeconds()
    assert manager.http2_protocol_options.max_concurrent_streams.value >= 10_000
    for cluster in map(Cluster.FromString, made[CLUSTER].values()):
        assert cluster.upstream_connection_options.tcp_keepalive.keepalive_time.value
        assert cluster.circuit_breakers.thresholds[0].max_pending_requests.value >= 10_000
    (options,) = Cluster.FromString(made[CLUSTER]["local_app"]).typed_extension_protocol_options.values()
    common = HttpProtocolOptions.FromString(options.value).common_http_protocol_options
    assert common.idle_timeout.ToMilliseconds() == 1500


def test_grpc_go_gets_new_cluster_before_traffic_is_routed_to_it(east):
    def targets(made):
        (host,) = RouteConfiguration.FromString(made.resources[ROUTE]["upstream.orders"]).virtual_hosts
        return [it.route.weighted_clusters.clusters[0].name for it in host.routes]

    old = xds(east, Plane.GRPC_GO)
    east.put("service-resolver", DefaultSubset="v2", Subsets=SUBSETS)
    first = xds(east, Plane.GRPC_GO, previous=old)
    assert targets(first) == [HOME, f"v2.{HOME}"]
    assert hosts(first, HOME) == hosts(old, HOME)
    second = xds(east, Plane.GRPC_GO, first.expires_unix_ms, previous=first)
    assert (targets(second), second.expires_unix_ms) == ([f"v2.{HOME}"], None)


def test_fault_is_removed_at_expiry(east):
    before = xds(east)
    east.put("service-faults", "web", Faults=[FAULT])
    assert xds(east, now_unix_ms=59_999).expires_unix_ms == 60_000
    assert xds(east, now_unix_ms=60_000) == before


@pytest.mark.parametrize("action", ["allow", "deny"])
@pytest.mark.parametrize(
    ("plane", "match", "words"),
    [
        (Plane.ENVOY, {"HTTP": {"QueryParam": [{"Name": "a", "Present": True}]}}, "query"),
        (Plane.ENVOY, {"JWT": {"Providers": [{"Name": "far"}]}}, "remote key set of far"),
        (Plane.GRPC_CORE, {"JWT": {"Providers": [{"Name": "far"}]}}, "JWT"),
        (Plane.GRPC_GO, {"HTTP": {"PathRegex": r"\C*"}}, "pattern"),
        (Plane.GRPC_JAVA, {"HTTP": {"Header": [{"Name": "grpc-a", "Exact": "1", "Invert": True}]}}, "grpc-a"),
        (Plane.GRPC_JAVA, {"HTTP": {"Header": [{"Name": "Host", "Exact": "a"}]}}, "host"),
    ],
)
def test_permission_unsupported_by_data_plane_fails_closed(east, plane, match, words, action):
    east.put("jwt-provider", "far", JSONWebKeySet={"Remote": {"URI": "https://idp.invalid/keys"}})
    rest = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}] if action == "deny" else []
    audit = {"Name": "audit", "Permissions": [{"Action": action, **match}, *rest]}
    east.put("service-intentions", "web", Sources=[audit, {"Name": "*", "Action": "allow"}])
    made = xds(east, plane)
    (wildcard,) = policies(made).values()
    assert "/svc/audit" in str(wildcard.principals[0].and_ids.ids[1].not_id)
    gap = made.gaps[0]
    assert (gap.subject, gap.denies, words in gap.text) == ("intention audit -> web", True, True)


@pytest.mark.parametrize("protocol", ["http", "grpc"])
def test_envoy_reports_that_failure_mode_allow_covers_every_error(east, protocol):
    check = {"Service": "auth", "Protocol": protocol}
    east.put("service-defaults", "web", Protocol="http", ExtAuthz=check)
    before = xds(east)
    east.put("service-defaults", "web", Protocol="http", ExtAuthz={**check, "FailureModeAllow": True})
    (gap,) = set(xds(east).gaps) - set(before.gaps)
    assert (gap.subject, gap.denies, "FailureModeAllow" in gap.text) == ("authorizer auth", False, True)


def test_default_allow_applies_only_to_local_trust_domain(east):
    view = compiled(east.world)
    view["intentions"].intentions.default_allow = True
    (policy,) = policies(compile_xds(view.values(), Plane.ENVOY, now_unix_ms=0)).values()
    (caller,) = policy.principals[0].and_ids.ids
    assert caller.header.string_match.prefix == f"spiffe://{east.domain}/ns/"


def test_calls_from_peer_cluster_are_allowed_by_envoy_but_not_proxyless_grpc(east):
    east.export("web", to="west")
    east.put("service-intentions", "web", Sources=[{"Name": "audit", "Peer": "west", "Action": "allow"}])
    assert "spiffe://west.consul/ns/default/" in str(policies(xds(east)))
    assert not policies(made := xds(east, Plane.GRPC_GO))
    assert "intention audit@west -> web: gRPC trusts only this cluster's roots" in said(made)


def test_envoy_failover_to_peer_uses_peers_gateway_and_ca_roots():
    east, west = joined()
    west.gateway("10.2.0.1")
    east.sync(west)
    east.put("service-intentions", Sources=[{"Name": "web", "Action": "allow"}])
    east.put("service-resolver", Failover={"*": {"Targets": [{"Peer": "west"}]}})
    made = xds(east)
    assert hosts(made, HOME) == [(0, "10.1.0.1"), (0, "10.1.0.2"), (1, "10.2.0.1"), (1, "10.2.0.1")]
    (abroad,) = Cluster.FromString(made.resources[CLUSTER][HOME]).transport_socket_matches
    tls = UpstreamTlsContext.FromString(abroad.transport_socket.typed_config.value)
    validation = tls.common_tls_context.combined_validation_context
    (name,) = validation.default_validation_context.match_typed_subject_alt_names
    assert name.matcher.exact == "spiffe://west.consul/ns/default/dc/dc1/svc/orders"
    assert validation.validation_context_sds_secret_config.name == "roots/west.consul"
    names = {it.sni for it in compiled(east.world)[f"endpoints/{WEST}"].endpoints.endpoints}
    assert tls.auto_host_sni and {it.hostname for at, it in endpoints_of(made, HOME) if at} == names
    assert hosts(xds(east, Plane.GRPC_GO), HOME) == hosts(made, HOME)[:2]


def test_a_grpc_client_checks_the_identity_of_its_target(east):
    cluster = Cluster.FromString(xds(east, Plane.GRPC_CORE).resources[CLUSTER][HOME])
    tls = UpstreamTlsContext.FromString(cluster.transport_socket.typed_config.value)
    (name,) = tls.common_tls_context.validation_context.match_subject_alt_names
    assert name.exact == f"spiffe://{east.domain}/ns/default/dc/dc1/svc/orders"


def test_hostname_endpoint_uses_dns_in_envoy_and_is_omitted_for_grpc(east):
    add_instance(east.world, "orders", 9, address="orders.invalid")
    assert Cluster.FromString(xds(east).resources[CLUSTER][HOME]).type == Cluster.STRICT_DNS
    assert len(hosts(made := xds(east, Plane.GRPC_CORE), HOME)) == 2
    assert "register their IP addresses" in said(made)


def test_grpc_server_on_wrong_port_gets_warning_with_correct_port(east):
    name = SERVER_LISTENER_TEMPLATE % "0.0.0.0:8080"
    made = xds(east, Plane.GRPC_GO, listeners=[name])
    assert list(made.resources[LISTENER]) == [name]
    assert "listen on port 21000" in said(made)


def test_gateway_proxy_is_unsupported(east):
    view = [*compiled(east.world).values(), pb.Resource(name="ingress", ingress=pb.Ingress())]
    with pytest.raises(UnsupportedProxy, match="run `weft gateway`"):
        compile_xds(view, Plane.ENVOY, now_unix_ms=0)


def test_jwt_requirement_changes_no_listener(east):
    before = xds(east).resources
    east.put("jwt-provider", "idp", JSONWebKeySet={"Local": {"JWKS": KEYS[0]}})
    east.put("service-intentions", "web", JWT={"Providers": [{"Name": "idp"}]})
    assert {kind for kind, found in xds(east).resources.items() if found != before[kind]} == {
        ROUTE,
        EXTENSION,
    }


def test_a_splitter_divides_tunnels(east):
    east.put("service-splitter", "orders", Splits=[{"Weight": 90}, {"Weight": 10, "Service": "stock"}])
    chains = Listener.FromString(xds(east).resources[LISTENER]["upstream.orders"]).filter_chains
    tunnel = TcpProxy.FromString(chains[1].filters[0].typed_config.value)
    assert [cluster.weight for cluster in tunnel.weighted_clusters.clusters] == [9000, 1000]


def test_a_tunnel_to_one_instance_has_a_valid_authority(east):
    east.world.register(proxy("web-1", "web", upstreams=(Upstream("db", 5000, destination_instance="m1"),)))
    (chain,) = Listener.FromString(xds(east).resources[LISTENER][routes_name("db/m1")]).filter_chains
    assert TcpProxy.FromString(chain.filters[0].typed_config.value).tunneling_config.hostname == "db"
