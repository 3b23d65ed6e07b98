"""`weft connect`: Consul's flags, and one line for each bad input."""

import asyncio
import json
import re

import pytest

from weft_cli.program import run


@pytest.fixture
def connect(site, token, command_output):
    async def typed(line):
        plane, *flags = line.split()
        api = "-http-addr", site.client.registry.http, "-token", token["SecretID"]
        command_output.readouterr()
        return await asyncio.to_thread(run, ["connect", plane, *api, *flags]), *command_output.readouterr()

    return typed


def bootstrap(out):
    return json.JSONDecoder().raw_decode(out, out.index("{\n"))[0]


async def test_envoy_bootstrap_discovers_xds_port_with_service_token(site, token, connect, monkeypatch):
    monkeypatch.setenv("CONNECT_SIDECAR_FOR", "web")
    code, out, _ = await connect("envoy -bootstrap=true -node-name n1")
    assert code == 0 and bootstrap(out)["node"] == {"id": "web-sidecar-proxy", "cluster": "web"}
    assert f'"port_value": {site.client.registry.xds.port}' in out and token["SecretID"] in out


async def test_envoy_bootstrap_accepts_nomad_flags(connect):
    flags = (
        "-grpc-addr unix://alloc/tmp/consul_grpc.sock -admin-bind 127.0.0.2:19001 -address 127.0.0.1:19101"
    )
    _, out, _ = await connect(f"envoy {flags} -proxy-id web-sidecar-proxy -bootstrap")
    assert '"path": "alloc/tmp/consul_grpc.sock"' in out
    assert bootstrap(out)["admin"]["address"]["socket_address"] == {
        "address": "127.0.0.2",
        "port_value": 19001,
    }


async def test_envoy_bootstrap_uses_settings_from_proxy_defaults(site, connect):
    config = {"envoy_prometheus_bind_addr": "127.0.0.1:9102", "envoy_statsd_url": "udp://localhost:8125"}
    await site.told("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": config})
    line = "envoy -sidecar-for web -bootstrap"
    _, out, err = await connect(f"{line} -prometheus-scrape-path /scrape -prometheus-backend-port 20100")
    assert all(it in out for it in ("9102", "/scrape", "20100")) and "ignoring envoy_statsd_url" in err
    _, out, _ = await connect(f"{line} -no-central-config")
    assert bootstrap(out)["static_resources"]["listeners"] == []


async def test_sidecar_token_can_read_proxy_defaults_without_mesh_read(site, token):
    entry = {"Kind": "proxy-defaults", "Name": "global"}
    await site.told("PUT", "/v1/config", entry)
    await site.told("PUT", "/v1/config", {"Kind": "mesh"})
    await site.told("PUT", "/v1/acl/policy", {"Name": "r", "Rules": 'service_prefix "" { policy = "read" }'})
    reader = await site.told("PUT", "/v1/acl/token", {"Policies": [{"Name": "r"}]})
    for holder, method, path, body, expected in (
        (token, "GET", "/v1/config/proxy-defaults/global", None, 200),
        (token, "GET", "/v1/config/mesh/mesh", None, 403),
        (token, "PUT", "/v1/config", entry, 403),
        (reader, "GET", "/v1/config/proxy-defaults/global", None, 403),
    ):
        status, _, _ = await site.client.call(method, path, body, X_Consul_Token=holder["SecretID"])
        assert status == expected, (method, path)


async def test_proxy_cannot_claim_instance_id_of_different_service(site, connect):
    proxy = {"DestinationServiceName": "orders", "DestinationServiceID": "web"}
    row = {"Name": "orders-sidecar-proxy", "ID": "a", "Kind": "connect-proxy", "Port": 2, "Proxy": proxy}
    await site.told("PUT", "/v1/agent/service/register", row)
    code, out, _ = await connect("envoy -sidecar-for web -bootstrap")
    assert code == 0 and bootstrap(out)["node"]["id"] == "web-sidecar-proxy"
    listed = (await site.told("GET", "/v1/mesh/proxies?service=orders"))["Proxies"]
    assert sorted(it["Instance"] for it in listed) == ["dc1/n1/a", "dc1/n1/orders"]


async def test_a_newer_envoy_gets_a_warning(connect):
    code, _, err = await connect("envoy -sidecar-for web -bootstrap -envoy-version 1.99.0")
    assert code == 0 and "1.99.0 is newer" in err


async def test_bad_input_prints_one_line_error_with_hint(connect):
    envoy = "envoy -bootstrap -no-central-config -sidecar-for"
    for line, expected in {
        f"{envoy} web -token=": "no token was given.*weft machine add n1 web",
        f"{envoy} web -token unknown": "ACL not found.*--service-identity",
        f"{envoy} orders": "'service:write' on \"orders\".*--service-identity",
        f"{envoy} nobody": "no sidecar for nobody: register",
        f"{envoy} web -proxy-id web": "not a sidecar: use --sidecar-for",
        f"{envoy} web -envoy-version 1.20.0": "not supported: install Envoy",
        f"{envoy} web -envoy-version banana": "not supported: install Envoy",
        f"{envoy} web -admin-bind 19000": "--admin-bind.*HOST:PORT",
        f"{envoy} web -node-name n2": "run this on n2",
        f"{envoy} web -grpc-addr https://127.0.0.1:1": "needs --grpc-ca-file",
        "envoy -sidecar-for web -envoy-binary ./missing": "install Envoy",
        "envoy -sidecar-for web -envoy-binary true": "shows no Envoy version",
        "envoy -gateway=mesh": "weft gateway",
        "envoy": "specify --sidecar-for",
        "grpc -service web -token=": "no token was given",
        "grpc -service orders": "'service:write' on \"orders\"",
    }.items():
        code, _, err = await connect(line)
        assert code and re.fullmatch(f"weft: .*{expected}.*\n", err), (line, err)
