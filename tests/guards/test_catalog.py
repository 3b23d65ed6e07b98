"""Guards and time-outs in the log, in snapshots, and in what is compiled from them."""

import pytest

from registry.catalog.old_logs import Since
from registry.catalog.tables.intentions import delete_intention
from registry.changes.effects import changed_effects
from registry.changes.ignored import ignored_settings
from registry.changes.learn import learn
from registry.config_entries.kinds import entry_from_json
from tests.guards.draws import CHECK, JWT
from tests.registry.mesh.cluster_catalogs import ClusterCatalog, Gateway
from tests.sidecar.gateways.jwt_rules import PROVIDER
from tests.support.control_plane.catalog import proxy, service, stamp
from tests.support.data_plane.ingress import gateway, listener, route
from weft.kernel.steps import run_steps


@pytest.mark.parametrize("is_old", [False, True])
def test_only_an_old_delete_of_the_last_intention_ends_the_jwt_requirement(is_old):
    site = ClusterCatalog("east")
    site.put("jwt-provider", "idp", **PROVIDER)
    site.put("service-intentions", "web", Sources=[{"Name": "a", "Action": "allow"}], **JWT)
    assert site.sidecar().inbound.admission.jwt
    command = delete_intention(stamp(), "a", "web")
    if is_old:
        command.version = Since.JWT_WITHOUT_SOURCES - 1
    site.world.do(command)
    assert bool(site.sidecar().inbound.admission.jwt) is not is_old


def test_most_specific_local_request_timeout_wins():
    site = ClusterCatalog("east")
    site.put(
        "proxy-defaults", "global", Config={"local_request_timeout_ms": 1000, "local_connect_timeout_ms": "x"}
    )
    assert site.sidecar().inbound.app_policy.request_timeout_s == 1
    site.put("service-defaults", "web", LocalRequestTimeoutMs=2000)
    assert site.sidecar().inbound.app_policy.request_timeout_s == 2
    site.world.register(proxy("web-1", "web", config_json=b'{"local_request_timeout_ms":0}'))
    assert site.sidecar().inbound.app_policy.request_timeout_s == 0


def test_registration_overrides_method_metrics_of_proxy_defaults():
    site = ClusterCatalog("east")
    assert not site.sidecar().telemetry.method_metrics
    site.put("proxy-defaults", "global", Config={"method_metrics": True})
    assert site.sidecar().telemetry.method_metrics
    site.world.register(proxy("web-1", "web", config_json=b'{"method_metrics":false}'))
    assert not site.sidecar().telemetry.method_metrics


def test_egress_gateway_with_ext_authz_denies_all():
    site = ClusterCatalog("east")
    site.world.register(service("out", kind="terminating-gateway"), service("far"))
    site.put("terminating-gateway", "out", Services=[{"Name": "far"}])
    site.put("service-intentions", "far", Sources=[{"Name": "web", "Action": "allow"}])
    egress = Gateway(site, "out")
    for settings in {}, CHECK:
        site.put("service-defaults", "out", **settings)
        assert [len(it.inbound.rules) for it in egress.role().services.values()] == [0 if settings else 1]


def test_l7_intention_narrowing_wildcard_allow_is_not_reported_as_unused():
    site = ClusterCatalog("east")
    site.put(
        "service-intentions",
        Sources=[{"Name": it, "Permissions": [{"Action": "allow", "Port": "http"}]} for it in "ab"],
    )
    site.put("service-intentions", "*", Sources=[{"Name": "a", "Action": "allow"}])
    assert [it.source for it in run_steps(learn(site.world.state, "orders", False)).unused] == ["b"]


def test_unknown_port_warning_requires_service_read():
    entry, state = (
        entry_from_json(route({"Services": [{"Name": "web", "Port": "gprc"}]})),
        ClusterCatalog("east").world.state,
    )
    assert dict(ignored_settings(state, entry, lambda _: True)).keys() == {"Rules[0].Services[0]"}
    assert not dict(ignored_settings(state, entry, lambda _: False))


def test_gateway_change_summary_lists_only_added_and_removed_behavior():
    old, new = (
        entry_from_json(gateway(listener(80, RedirectToHTTPS=True), **it))
        for it in (CHECK, {"ProxyProtocolFrom": ["10.0.0.5"]})
    )
    assert [text for _, text in changed_effects(old, new)] == [
        "from now on, only 10.0.0.5 may connect, and must send a PROXY header",
        "no longer true: a client cannot send X-User",
    ]
