"""`weft consul`: Consul's command lines, and the program `consul` that Nomad starts."""

import asyncio
import json
import os
import re
import shlex
import subprocess

import click
import pytest

from registry import CONSUL_VERSION
from tests.support.control_plane.acl_registry import MANAGEMENT
from weft_cli.commands import consul as consul_command
from weft_cli.commands.consul_syntax import COMMANDS, translate_arguments
from weft_cli.program import run

NOMAD = (
    "connect envoy -grpc-addr unix://alloc/tmp/consul_grpc.sock -http-addr {http} -bootstrap -token {token} "
    "-admin-bind 127.0.0.2:19001 -address 127.0.0.1:19101 -proxy-id web-sidecar-proxy -grpc-ca-file ca.pem "
    "-client-cert cert.pem -client-key key.pem -namespace default"
)


@pytest.fixture
def consul(site, command_output, monkeypatch, tmp_path):
    monkeypatch.setenv("CONSUL_HTTP_ADDR", site.client.registry.http)
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", MANAGEMENT)
    monkeypatch.chdir(tmp_path)

    async def typed(line, code=0):
        command_output.readouterr()
        exited = await asyncio.to_thread(run, ["consul", "--", *shlex.split(line)])
        out, err = command_output.readouterr()
        assert exited == code, (line, err)
        return err if code == 1 else out

    return typed


async def test_agent_self_reports_xds_port_for_nomad(site):
    own = await site.told("GET", "/v1/agent/self")
    config, registry = own["DebugConfig"], site.client.registry
    assert (config["ConnectEnabled"], config["GRPCPort"], config["GRPCTLSPort"]) == (
        True,
        registry.xds.port,
        -1,
    )
    assert (config["DNSPort"], config["DNSAddrs"], own["Member"]["Tags"]["segment"]) == (-1, [], "")


async def test_agent_health_endpoint_lists_only_locally_registered_checks(site):
    await site.told(
        "PUT", "/v1/agent/service/register", {"Name": "db", "Check": {"TTL": "1h", "Status": "passing"}}
    )
    found = await site.told("GET", "/v1/agent/health/service/id/db")
    assert [it["CheckID"] for it in found["Checks"]] == ["service:db"]


async def test_consul_shim_runs_nomad_command_with_empty_environment(site, token, tmp_path):
    proxy = {
        "Config": {"bind_address": "0.0.0.0", "envoy_stats_tags": ["nomad.job=shop"]},
        "Expose": {"Paths": [{"ListenerPort": 21500, "LocalPathPort": 8080, "Path": "/health?deep"}]},
    }
    service = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {"Checks": [], "Proxy": proxy}}}
    await site.told("PUT", "/v1/agent/service/register", service)
    assert run(["consul", "--install", str(tmp_path / "bin")]) == 0
    words = NOMAD.format(http=site.client.registry.http, token=token["SecretID"]).split()
    out = await asyncio.to_thread(subprocess.check_output, [tmp_path / "bin/consul", *words], env={}, cwd="/")
    bootstrap = json.loads(out)
    assert bootstrap["stats_config"]["stats_tags"] == [{"tag_name": "nomad.job", "fixed_value": "shop"}]
    (listener,) = bootstrap["static_resources"]["listeners"]
    assert listener["address"]["socket_address"] == {"address": "0.0.0.0", "port_value": 21500}
    (host,) = listener["filter_chains"][0]["filters"][0]["typed_config"]["route_config"]["virtual_hosts"]
    assert [it["match"] for it in host["routes"]] == [{"path": "/health"}]


def test_installing_consul_shim_does_not_overwrite_or_shadow_real_consul(tmp_path, monkeypatch, capsys):
    first, real, last, own = (tmp_path / it for it in ("first", "real", "last", "own"))
    real.mkdir()
    (real / "consul").write_text("the real one")
    (real / "consul").chmod(0o755)
    monkeypatch.setenv("PATH", os.pathsep.join(map(str, (first, real, last))))
    for folder, is_done, said in (
        (real, False, "is not Weft's wrapper"),
        (first, False, "would shadow"),
        (last, True, "still runs"),
        (own, True, "still runs"),
        (own, True, "still runs"),
    ):
        assert (run(["consul", "--install", str(folder)]) == 0) == is_done
        assert said in capsys.readouterr().err
    assert (real / "consul").read_text() == "the real one" and not first.exists()
    assert (own / "consul").stat().st_mode & 0o777 == 0o755


def test_every_supported_command_has_help(capsys):
    for name in COMMANDS:
        assert run(["consul", *name.split(), "-h"]) == 0, name
    assert "connect" in consul_command.command.get_help(click.Context(consul_command.command))


async def test_output_and_exit_codes_match_consul(consul, tmp_path):
    (tmp_path / "db.hcl").write_text('service { name = "db" id = "db-1" tags = ["b", "a"] }')
    (tmp_path / "db.json").write_text('{"Kind": "service-defaults", "Name": "db"}')
    for line in (
        "kv put a/b -5",
        "kv put -flags=1 a/c/d 2",
        "services register db.hcl",
        "config write db.json",
    ):
        await consul(line)
    for line, expected in {
        "kv get -stale -datacenter dc1 /a/b": "-5\n",
        "kv get -recurse a/": "a/b:-5\na/c/d:2\n",
        "kv get --recurse=true -base64=false nothing/": "",
        "kv get -keys a/": "a/b\na/c/\n",
        "kv get -keys -separator= a/": "a/b\na/c/d\n",
        "catalog datacenters": "dc1\n",
        "config list -kind service-defaults": "db\n",
        "reload": "Configuration reload triggered\n",
    }.items():
        assert await consul(line) == expected, line
    assert (await consul("-v")).startswith(f"Consul v{CONSUL_VERSION} ")
    assert re.search(r"^db +a,b$", await consul("catalog services -node n1 -tags"), re.M)
    assert "n1" in await consul("catalog nodes -service db")
    await consul("services deregister db.hcl")
    assert (await consul("catalog services")).split()[:2] == ["consul", "orders"]
    await consul("intention create -deny web orders")
    await consul("intention check web orders", code=1)
    await consul("intention check -token=unknown web orders", code=2)
    await consul("intention check web", code=2)


async def test_acl_commands_accept_consul_flags(consul, tmp_path):
    (tmp_path / "rules.hcl").write_text('key "a" { policy = "read" }')
    policy = json.loads(await consul("acl policy create -name a -rules @rules.hcl -format=json"))
    assert 'key "a"' in await consul(f"acl policy read -id {policy['ID']} -format pretty")
    token = json.loads(await consul("acl token create -policy-name a -expires-ttl 1h -local -format json"))
    assert token["AccessorID"] in await consul(f"acl token read -self -token={token['SecretID']}")
    await consul(f"acl token delete -id {token['AccessorID']}")
    await consul("acl policy delete -name a")
    assert "ACL not found" in await consul(f"kv get -token {token['SecretID']} a", code=1)


async def test_unsupported_commands_print_one_line_error(consul):
    for line, expected in {
        "exec uptime": "runs no remote commands",
        "rtt n1": "no round-trip times",
        "leave": "not a command of Weft",
        "agent -config-dir /etc/consul.d": "weft agent",
        "acl token clone": "supports only: create, delete, list, read",
        "bogus": "weft consul --help",
        "kv put -bogus a b": "unsupported flag -bogus",
        "kv put -flags": "needs a value",
        "kv delete -recurse=maybe a": "true or false",
        "kv put -datacenter=west a b": "this cluster is dc1",
        "kv put -namespace=team a b": "only 'default'",
        "intention delete": "Missing argument",
        "connect envoy -gateway ingress -proxy-id web -bootstrap": "weft gateway",
    }.items():
        assert re.fullmatch(f"weft: .*{expected}.*\n", await consul(line, code=1)), line


def test_consul_http_ssl_turns_on_tls():
    def address(given):
        return translate_arguments(
            "members", [], {"--http-addr": False}, is_tls=True, address=given
        ).arguments[0]

    assert address("s1:8501") == "--http-addr=https://s1:8501"
    assert address("http://s1:8500") == "--http-addr=http://s1:8500"
