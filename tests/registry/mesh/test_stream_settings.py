"""The settings for long and large traffic, from a config entry to the snapshot of a proxy."""

from dataclasses import replace

import orjson
import pytest

from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import decode_entry, encode_entry, entry_from_json
from sidecar.config.ingress import ClientTimeouts
from tests.registry.mesh.cluster_catalogs import HOME, ClusterCatalog, Gateway
from tests.support.control_plane.catalog import service
from tests.support.data_plane.ingress import gateway, listener, route, rule

OFF = {"ClientTimeouts": {"Send": "0s"}}
INGRESS = {"Kind": "ingress-gateway", "Name": "edge"}


def port(number, **more):
    return {"Port": number, "Protocol": "http", "Services": [{"Name": "orders"}], **more}


def read(said):
    return entry_from_json(orjson.loads(orjson.dumps(said)))


def defaults(**fields):
    return {"Kind": "service-defaults", "Name": "web", **fields}


def test_service_defaults_stream_settings_reach_sidecar_config():
    site = ClusterCatalog("east")

    def settings():
        found = site.sidecar()
        app = found.inbound.app_policy
        return app.tcp_idle_s, app.keep_alive_s, found.held_bytes_max, found.inbound.connections_max

    assert settings() == (0, 0, 0, 0)
    assert site.sidecar().targets[HOME].pending_max >= 10_000, "WebSockets that connect at once"
    said = defaults(TCPIdleTimeout="1h", LocalKeepAliveMs=50, MaxBufferedMB=32, MaxInboundConnections=10**6)
    site.put("service-defaults", "web", **said)
    assert settings() == (3600, 0.05, 32 * 1024 * 1024, 10**6)
    assert site.sidecar().keep_alive_timeout_s == 30
    site.put("service-defaults", "web", KeepAliveTimeout="3s")
    assert site.sidecar().keep_alive_timeout_s == 3


@pytest.mark.invariant("isolation")
@pytest.mark.parametrize("said", [{"KeepAliveTimeout": "2s"}, {"MaxBufferedMB": 15}])
def test_stream_setting_below_minimum_is_rejected(said):
    with pytest.raises(InvalidEntry, match="must be at least"):
        read(defaults(**said))


@pytest.mark.parametrize("kind", ["ingress-gateway", "api-gateway"])
def test_a_listener_overrides_the_client_timeouts_of_its_gateway(kind):
    site = ClusterCatalog("east")
    site.world.register(service("edge", kind=kind))
    edge = Gateway(site, "edge")

    def timeouts(own, **wide):
        made = port if kind == "ingress-gateway" else lambda at, **more: listener(at, Name=f"l{at}", **more)
        site.put(kind, "edge", Listeners=[made(80), made(81, **own)], **wide)
        return [it.client_timeouts for it in edge.role().ports]

    assert timeouts({}) == [ClientTimeouts(10, 300, 120, 60, 0)] * 2
    said = {"RequestHeaders": "1s", "Idle": "2s", "RequestBody": "3s", "Send": "4s", "TunnelIdle": "5s"}
    wide = ClientTimeouts(1, 2, 3, 4, 5)
    assert timeouts(OFF, ClientTimeouts=said) == [wide, replace(wide, send_s=0)]


def test_listeners_sharing_port_must_have_same_client_timeouts():
    with pytest.raises(InvalidEntry, match="give both the same ClientTimeouts"):
        read(gateway(listener(80), listener(80, Name="other", Hostname="a.test", **OFF)))


def test_keep_slashes_setting_reaches_ingress_gateway_config():
    site = ClusterCatalog("east")
    site.world.register(service("edge", kind="ingress-gateway"))
    site.put("ingress-gateway", "edge", Listeners=[port(80)])
    edge = Gateway(site, "edge")
    for keeps in (False, True):
        site.put("service-defaults", KeepSlashes=keeps)
        assert edge.role().ports[0].listeners[0].rules[0].keep_slashes is keeps


@pytest.mark.parametrize(
    "said",
    [
        defaults(TCPIdleTimeout="1m"),
        defaults(LocalKeepAliveMs=1),
        defaults(MaxBufferedMB=16),
        defaults(KeepAliveTimeout="1m"),
        defaults(KeepSlashes=True),
        INGRESS | OFF,
        INGRESS | {"Listeners": [port(80, **OFF)]},
        gateway(listener(80), **OFF),
        gateway(listener(80, **OFF)),
        route(rule(KeepSlashes=True)),
    ],
)
def test_stream_fields_round_trip(said):
    entry = read(said)
    assert decode_entry(encode_entry(entry)) == entry
