"""The launcher as a harness uses it: files and flags in, a process that answers as `consul agent` does."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import consul
import pytest

from registry import CONSUL_VERSION
from registry.compat.__main__ import main
from registry.compat.arguments import UnsupportedSetting, apply_flags, build_parser, plan_launch
from registry.local_services.consul_keys import TOKEN, UnknownKey, classify_keys, flatten
from tests.support.plugins.own_network import outside
from tests.support.processes import Child, Processes, free_port, wait_for_port
from tests.support.waiting import eventually
from weft.api_client.client import ApiClient
from weft_cli.commands import dev

pytestmark = pytest.mark.system

MANAGEMENT = "6d1f0f60-8a5c-4a3b-9d0b-0c1de5a1f0aa"


def flags(*arguments: str) -> Any:
    return build_parser().parse_args(["agent", *arguments])


def option(arguments: list[str], name: str) -> str:
    return arguments[arguments.index(name) + 1]


def test_flags_accept_one_or_two_dashes_and_override_files() -> None:
    given = flags("-config-file", "a.json", "--config-file=b.hcl", "-node", "n9", "-http-port=8555", "-dev")
    assert given.config_file == ["a.json", "b.hcl"]
    plan = plan_launch(apply_flags({"node_name": "n1", "datacenter": "east"}, given), dev=given.dev)
    assert option(plan.arguments, "--node-name") == "n9"
    assert option(plan.arguments, "--datacenter") == "east"
    assert option(plan.arguments, "--http-port") == "8555"


def test_config_of_go_test_harness_is_translated() -> None:
    written: Any = {
        "node_name": "node-1",
        "node_id": "x",
        "performance": {"raft_multiplier": 1},
        "bootstrap": True,
        "server": True,
        "data_dir": "/tmp/x",
        "bind_addr": "127.0.0.1",
        "ports": {"dns": -1, "http": 7, "https": 9, "serf_lan": 1, "serf_wan": 2, "server": 3, "grpc": 4},
        "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": MANAGEMENT, "agent": "y"}},
        "connect": {"enabled": True, "ca_config": {"cluster_id": "z"}},
        "peering": {"enabled": True},
        "skip_leave_on_interrupt": True,
    }
    taken, without_effect = classify_keys(flatten(written), "x.json")
    assert taken[TOKEN] == MANAGEMENT
    assert "acl.tokens.agent" in without_effect
    plan = plan_launch(taken, dev=False)
    assert (plan.token, option(plan.arguments, "--acl-default-policy")) == (MANAGEMENT, "deny")
    assert option(plan.arguments, "--dns-port") == "-1"
    assert option(plan.arguments, "--grpc-port") == "4"
    assert MANAGEMENT not in plan.arguments


def test_consul_limits_settings_are_translated() -> None:
    rates = {"mode": "enforcing", "read_rate": 200.5, "write_rate": -1}
    written: Any = {"limits": {"http_max_conns_per_client": 100, "request_limits": rates, "rpc_rate": 5}}
    taken, without_effect = classify_keys(flatten(written), "x.json")
    assert without_effect == ["limits.rpc_rate"]
    arguments = plan_launch(taken, dev=True).arguments
    assert option(arguments, "--request-limits-mode") == "enforcing"
    assert option(arguments, "--request-limits-read-rate") == "200.5"
    assert option(arguments, "--http-max-conns-per-client") == "100"
    assert "--request-limits-write-rate" not in arguments  # Consul's -1 is no limit
    dev.command.make_context("dev", arguments[1:])


def test_unix_socket_path_mode_and_owner_settings_are_translated() -> None:
    config = {
        "addresses": {"http": "unix:///run/c.sock 127.0.0.2"},
        "unix_sockets": {"mode": "666", "group": "7"},
    }
    arguments = plan_launch(classify_keys(flatten(config), "f.json")[0], dev=True).arguments
    given = dev.command.make_context("dev", arguments[1:]).params
    keys = ("http_socket", "http_socket_mode", "http_socket_owner", "client_address")
    assert [str(given[it]) for it in keys] == ["/run/c.sock", "666", ":7", "127.0.0.2"]


def test_unknown_config_keys_give_one_line_error() -> None:
    with pytest.raises(UnknownKey, match=r"^f.json: invalid config keys acl.colour, flavour$"):
        classify_keys(flatten({"acl": {"colour": 1}, "flavour": 2, "node_name": "x"}), "f.json")


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({"bootstrap_expect": 3}, "one server"),
        ({"client_addr": "10.0.0.1"}, "127.0.0.1 only"),
        ({"ports.http": -1}, "cannot be turned off"),
        ({"ports.http": "x"}, "must be a number"),
        ({"node_name": 7}, "must be a string"),
        ({"acl.enabled": "yes"}, "must be true or false"),
        ({"acl.enabled": True, "acl.default_policy": "x"}, "must be allow or deny"),
        ({"limits.request_limits.mode": "x"}, "one of disabled, permissive, enforcing"),
        ({"limits.request_limits.read_rate": "many"}, "requests per second"),
    ],
)
def test_unsupported_setting_is_rejected(config: Any, message: str) -> None:
    with pytest.raises(UnsupportedSetting, match=message):
        plan_launch(config, dev=False)


@contextmanager
def harness(tmp_path: Path, **more: object) -> Iterator[tuple[Child, int]]:
    """A process made from a file, as harnesses do."""
    port = free_port()
    config = {
        "node_name": "h1",
        "data_dir": str(tmp_path / "data"),
        "ports": {"http": port, "dns": -1},
        **more,
    }
    file = tmp_path / "config.json"
    file.write_text(json.dumps(config))
    pid = tmp_path / "pid"
    with Processes(tmp_path) as running:
        child = running.start_python(
            "consul", "registry.compat", "agent", "-config-file", str(file), "-pid-file", str(pid), "-server"
        )
        wait_for_port(child, port)
        assert int(pid.read_text()) > 0
        yield child, port


def test_py_consul_works_against_launcher(tmp_path: Path) -> None:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": MANAGEMENT}}
    with harness(tmp_path, acl=acl) as (_, port):
        anonymous = consul.Consul(port=port)
        assert anonymous.status.leader()
        with pytest.raises(consul.ACLPermissionDenied):
            anonymous.kv.get("a")
        client = consul.Consul(port=port, token=MANAGEMENT)
        index, nodes = client.catalog.nodes()
        assert int(index) >= 2
        assert [node["Node"] for node in nodes] == ["h1"]
        assert client.kv.put("a", "b")
        assert client.agent.maintenance(True, "why")
        assert client.agent.checks()["_node_maintenance"]["Notes"] == "why"


def test_invalid_config_file_exits_with_one_line_error(tmp_path: Path) -> None:
    file = tmp_path / "c.json"
    file.write_text('{"flavour": 1}')
    done = subprocess.run(
        [sys.executable, "-m", "registry.compat", "agent", "-config-file", str(file)],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert (done.returncode, done.stderr) == (1, f"==> {file}: invalid config key flavour\n")


def test_services_in_a_file_are_registered(tmp_path: Path) -> None:
    web: Any = {"name": "web", "port": 80, "check": {"id": "c", "args": ["true"], "interval": "1s"}}
    with harness(tmp_path, service=web, enable_local_script_checks=True) as (_, port):
        client = consul.Consul(port=port)
        eventually(lambda: "web" in client.agent.services(), "the service of the file")
        assert client.agent.services()["web"]["Port"] == 80
        assert client.agent.checks()["c"]["Type"] == "script"


def test_definition_file_requires_known_extension(tmp_path: Path) -> None:
    file = tmp_path / "definitions"
    file.write_text('service { name = "web" }')
    done = subprocess.run(
        [sys.executable, "-m", "registry.compat", "agent", "-config-file", str(file)],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 1
    assert "must end in" in done.stderr


SCRIPT = """
const Consul = require("consul");
(async () => {
  const consul = new Consul({host: "127.0.0.1", port: Number(process.env.PORT)});
  await consul.agent.service.register({name: "web", port: 80, check: {ttl: "1h"}});
  await consul.agent.check.pass("service:web");
  const health = await consul.health.service({service: "web", passing: true});
  await consul.kv.set("a", "b");
  const read = await consul.kv.get("a");
  await consul.agent.maintenance({enable: true});
  const down = await consul.health.service({service: "web", passing: true});
  console.log(JSON.stringify([health.length, read.Value, down.length]));
})();
"""


def test_node_consul_works_against_launcher(tmp_path: Path) -> None:
    npm, node = shutil.which("npm"), shutil.which("node")
    if not npm or not node:
        pytest.skip("npm and node are not installed")
    with outside():
        made = subprocess.run(
            [npm, "install", "--silent", "--no-audit", "--no-fund", "consul"],
            cwd=tmp_path,
            capture_output=True,
            check=False,
            timeout=120,
        )
    if made.returncode:
        pytest.skip("npm cannot install consul here")
    with harness(tmp_path) as (_, port):
        done = subprocess.run(
            [node, "-e", SCRIPT],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
            env=os.environ | {"PORT": str(port)},
        )
    assert (done.stderr, json.loads(done.stdout or "null")) == ("", [1, "b", 0])


def test_log_level_is_normalized_and_validated():
    assert option(plan_launch({"log_level": "DEBUG "}, dev=True).arguments, "--log-level") == "debug"
    with pytest.raises(UnsupportedSetting, match="log_level 'loud'"):
        plan_launch({"log_level": "loud"}, dev=True)


def test_version_supports_json_format(capsys):
    main(["version", "-format=json"])
    assert json.loads(capsys.readouterr().out)["Version"] == CONSUL_VERSION


def test_node_settings_pid_file_and_reload_take_effect(tmp_path):
    port, ours, pid = free_port(), tmp_path / "services.json", tmp_path / "run" / "pid"
    config = {
        "node_id": MANAGEMENT,
        "node_meta": {"Rack": "7"},
        "connect": {"ca_config": {"cluster_id": MANAGEMENT}},
        "acl": {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": "root"}},
        "ports": {"http": port, "dns": -1},
        "segments": None,
        "version": "1.22.0",
    }
    (tmp_path / "agent.json").write_text(json.dumps(config))
    ours.touch()
    words = (f"-config-file={tmp_path / 'agent.json'}", f"-config-file={ours}", f"-pid-file={pid}")
    with Processes(tmp_path) as processes:
        wait_for_port(processes.start_python("consul", "registry.compat", "agent", *words), port)
        api = ApiClient(f"127.0.0.1:{port}", "root")
        assert api.call("PUT", "/v1/kv/first", raw=b"write")
        (node,) = api.get("/v1/catalog/nodes")
        assert (node["ID"], node["Meta"]) == (MANAGEMENT, {"Rack": "7"})
        assert api.get("/v1/agent/members")[0]["Tags"]["id"] == MANAGEMENT
        assert api.get("/v1/connect/ca/roots")["TrustDomain"] == f"{MANAGEMENT}.consul"
        ours.write_text('{"service": {"name": "late"}}')
        api.call("PUT", "/v1/agent/reload")
        assert list(api.get("/v1/agent/services")) == ["late"]
        assert pid.exists()
