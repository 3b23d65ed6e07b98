"""An instance starts, changes, moves and ends in a shared proxy, and its neighbours notice nothing."""

import json
import os
import re
import signal
import socket
import time
from pathlib import Path

import pytest

from bench import procfs
from tests.e2e.shared_proxy.machine import DEFAULTS, Echo, running_machine, statuses
from tests.support.processes import free_port, open_files
from tests.support.waiting import eventually
from weft_instance.supervisor.updates import Update, UpdateOutcome, send

PAIRS = ("web", "orders"), ("orders", "web")
NEIGHBOUR = "quiet", "quiet"


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    with running_machine(tmp_path_factory.mktemp("shared")) as made:
        made.define("web", ["orders", "db"], WEFT_ADMIN_ADDRESS=f"127.0.0.1:{free_port()}")
        made.define("orders", ["web"], WEFT_LOG_LEVEL="warning")
        made.define("quiet", ["quiet", "orders"])
        made.define("db", application=Echo)
        made.start("web", "orders", "quiet", "db")
        yield made


@pytest.fixture
def undisturbed(machine):
    proxy = machine.proxy_pid()
    with machine.calling(NEIGHBOUR) as counts:
        yield
        eventually(lambda: counts[NEIGHBOUR], "the neighbour has called")
    assert (statuses(counts), machine.proxy_pid()) == ({200}, proxy)


def listener(port):
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return [row[9] for row in rows if row[1].endswith(f":{port:04X}") and row[3] == "0A"]


def test_instances_share_a_process_and_a_connection_but_not_their_rules(machine):
    assert [len(unit.pids) for unit in machine.units.proxies.values()] == [1]
    assert {machine.greet(name).proxy for name in machine.units.services} == {"main"}
    machine.intention("quiet", "orders", "deny")
    machine.await_call("quiet", "orders", 403)
    assert [machine.call(caller, "orders") for caller in ("web", "quiet") * 5] == [200, 403] * 5
    server = f":{int(machine.server.told['grpc'].rpartition(':')[2]):04X}"
    rows = (
        line.split() for name in ("tcp", "tcp6") for line in Path("/proc/net", name).read_text().splitlines()
    )
    held = open_files(machine.proxy_pid())
    assert sum(row[2].endswith(server) and f"socket:[{row[9]}]" in held for row in rows) == 1


def test_each_unit_has_its_own_log_level_status_and_access_log(machine):
    stolen = machine.units.folder / "lib/weft-proxy/main/orders/access.log"
    logs = {"Enabled": True, "Type": "file", "Path": str(stolen)}
    machine.server.ok("PUT", "/v1/config", DEFAULTS | {"AccessLogs": logs})
    try:
        eventually(lambda: machine.call(*NEIGHBOUR) and '"source":"quiet"' in machine.log("quiet"), "a line")
    finally:
        machine.server.ok("PUT", "/v1/config", DEFAULTS)
    assert not stolen.exists() and "quiet" not in machine.log("web")
    assert '"in service"' in machine.log("web") and '"info"' not in machine.log("orders")
    assert machine.units.services["web"].status == "in service"


def test_reload_and_moves_fail_no_call_and_keep_connections(machine, undisturbed):
    state = machine.units.folder / "lib/weft-proxy/main/web"
    alone = machine.units.state_dir("web")
    with machine.calling(*PAIRS) as counts:
        for proxy in ("main", "", "other", "main"):
            echoes = machine.connect("web")
            machine.units.assign("web", proxy)
            machine.reload("web")
            assert machine.greet("web").proxy == proxy and echoes()
            for folder, is_used in (state, proxy == "main"), (alone, not proxy):
                files = [folder / name for name in ("credential", "svid.pem", "config")]
                eventually(lambda f=files, u=is_used: all(it.exists() == u for it in f), f"{folder} is right")
    assert statuses(counts) == {200}
    assert not (machine.units.folder / "lib/weft-proxy/other/web").exists()


def test_third_reload_ends_the_oldest_connections_and_the_second_does_not(machine):
    machine.units.restart("web")
    echoes = machine.connect("web")
    for _ in range(2):
        machine.reload("web")
        time.sleep(1.5)  # the old instance counts by polling, and then has its drain of 2 s
    assert echoes()
    machine.reload("web")
    eventually(lambda: not echoes(), "the connection ends")
    machine.await_call("orders", "web")


def test_failed_reload_changes_nothing(machine, undisturbed):
    unit = machine.units.services["web"]
    before = unit.pid, unit.variables
    unit.variables = unit.variables | {"WEFT_PORT": str(free_port())}
    try:
        assert "the hot restart failed" in machine.units.reload("web").stderr
    finally:
        unit.variables = before[1]
    assert "a hot restart keeps the id" in machine.log("web")
    assert (unit.pid, machine.call("web", "orders"), machine.greet("web").proxy) == (before[0], 200, "main")


def test_upstream_ports_outlast_a_restart_and_a_kill_but_not_a_stop(machine, undisturbed):
    port = machine.ports["web", "orders"]
    before = listener(port)
    for strike in (machine.units.restart, lambda name: machine.kill(machine.units.services[name])):
        strike("web")
        machine.await_call("web", "orders")
        assert listener(port) == before != []
    assert machine.units.stop("web") == 0
    assert not listener(port) and "web" not in " ".join(machine.agent.services())
    machine.start("web")
    machine.await_call("orders", "web")


def test_update_applies_in_place_unless_it_needs_a_path(machine, undisturbed):
    unit = machine.units.services["web"]
    usual, token = unit.variables["WEFT_UPSTREAM"], unit.variables["WEFT_HTTP_TOKEN"]

    def update(upstreams):
        return send(machine.units.state_dir("web"), Update({"WEFT_UPSTREAM": upstreams}, token))

    assert update(usual) is UpdateOutcome.UNCHANGED
    assert update(f"{usual} quiet={(port := free_port())}") is UpdateOutcome.APPLIED and listener(port)
    assert update(f"{usual} quiet=/tmp/quiet.sock") is UpdateOutcome.NEEDS_RESTART
    assert update(usual) is UpdateOutcome.APPLIED


def test_registration_cannot_lead_the_proxy_to_a_unix_socket(machine, undisturbed, tmp_path):
    unit = machine.units.services["web"]
    port = int(unit.variables["WEFT_PORT"])
    upstream = {"DestinationName": "orders", "LocalBindSocketPath": str(tmp_path / "s")}
    sidecar = {"Port": int(unit.variables["WEFT_SIDECAR_PORT"]), "Proxy": {"Upstreams": [upstream]}}
    definition = {"Name": "web", "ID": f"web-{port}", "Port": port, "Connect": {"SidecarService": sidecar}}
    machine.agent.ok("PUT", "/v1/agent/service/register", definition)
    eventually(lambda: "a shared proxy does not open" in machine.log("web"), "it refuses")
    assert not (tmp_path / "s").exists()
    machine.units.restart("web")
    machine.await_call("orders", "web")


@pytest.mark.parametrize(
    ("variable", "value", "reason"),
    [
        ("WEFT_LOG_FORMAT", "text", "it has --log-format text"),
        ("WEFT_SIDECAR_ENV_OTEL_EXPORTER_OTLP_HEADERS", "a=b", "it differs from the proxy in OTEL_EXPORTER"),
    ],
)
def test_instance_with_needs_of_its_own_runs_alone(machine, variable, value, reason):
    machine.define("own", application=None, **{variable: value})
    machine.units.start("own")
    reply = machine.greet("own")
    assert not reply.proxy and reply.obstacle.startswith(reason)
    machine.units.stop("own")
    machine.units.forget("own")


def test_error_ends_only_its_instance(machine, undisturbed):
    unit = machine.define("refused", application=None, WEFT_HTTP_TOKEN=machine.tokens["web"]["SecretID"])
    unit.launch()
    eventually(lambda: unit.exit_code is not None, "it ends")
    assert unit.exit_code == 1
    assert re.search("^weft: .*service:write", machine.log("refused"), re.M)
    machine.units.forget("refused")


def test_proxy_takes_no_instance_without_the_folder_of_its_unit(machine):
    with socket.socket(socket.AF_UNIX) as unit, unit.makefile("rb") as lines:
        unit.connect(str(machine.units.folder / "run/weft-proxy/main.sock"))
        assert json.loads(lines.readline())["build"]
        socket.send_fds(unit, [b"attach ../web\n"], [0] * 5)
        assert lines.read() == b""


def test_stopped_proxy_does_not_wait_for_the_connections_of_an_instance(machine):
    machine.units.services["db"].variables["WEFT_DRAIN_TIMEOUT"] = "1h"
    machine.reload("db")
    echoes = machine.connect("web")
    os.kill(pid := machine.proxy_pid(), signal.SIGTERM)
    eventually(lambda: not procfs.is_alive(pid), "it exits")
    assert not echoes()
    for pair in (*PAIRS, NEIGHBOUR):
        machine.await_call(*pair)


def test_killed_proxy_returns_with_all_instances_while_the_registry_is_down(machine):
    """Also one whose move has failed late, when the new process had begun to save its state."""
    eventually(lambda: all(map(machine.greet, machine.units.services)), "all answer")
    unit = machine.units.services["web"]
    usual = unit.variables
    unit.variables = usual | {"WEFT_PROXY_SOCKET": "", "WEFT_ADMIN_ADDRESS": machine.agent.told["http"]}
    assert (
        machine.units.reload("web").returncode == 1 and (machine.units.state_dir("web") / "svid.pem").exists()
    )
    unit.variables = usual
    before = listener(machine.ports["web", "orders"])
    machine.server.signal(signal.SIGSTOP)
    machine.agent.kill()
    try:
        machine.kill(machine.units.proxies["main"])
        for pair in (*PAIRS, NEIGHBOUR):
            machine.await_call(*pair)
        assert listener(machine.ports["web", "orders"]) == before
        assert machine.call("quiet", "orders") == 403
    finally:
        machine.server.signal(signal.SIGCONT)


def test_saved_state_follows_an_instance_while_the_registry_is_down(machine):
    places = {"main": "lib/weft-proxy/main", "other": "lib/weft-proxy/other", "": "lib/weft-service"}
    if machine.agent.running:
        machine.agent.kill()
    machine.server.kill()
    for change in (machine.units.restart, machine.reload):
        for proxy in ("", "other", "main"):
            machine.units.assign("quiet", proxy)
            change("quiet")
            machine.await_call("quiet", "orders", 403)
            keys = [machine.units.folder / place / "quiet/svid.pem" for place in places.values()]
            assert [key.exists() for key in keys] == [name == proxy for name in places]
