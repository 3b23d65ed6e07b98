"""Doctor names the machine and the cause of a half-dead process, once, and does not hang with it."""

import asyncio
import os
import socket
import threading

import pytest

from tests.support.processes import free_port
from tests.weft_doctor.test_queries import PROXY, levels, sound  # noqa: F401
from weft.api_client.client import ApiClient
from weft.kernel import deadline
from weft.kernel.troubles import Trouble
from weft.protocol.scraping import metrics_socket
from weft_cli.program import run
from weft_cli.units.state import UnitState
from weft_doctor import causes, local_proxies, machine, servers
from weft_doctor.cluster import Server
from weft_doctor.machine import Machine
from weft_doctor.own_process import OwnProcess, find_own_process
from weft_instance.supervisor import core, status
from weft_instance.supervisor.status import Status

pytestmark = pytest.mark.usefixtures("registry")
CRITICAL = {"Node": "vm1", "CheckID": "c", "Name": "tcp", "Status": "critical", "Output": "refused"}
CRITICAL |= {"ServiceID": "web", "ServiceName": "web", "Notes": ""}
MIRRORED = CRITICAL | {
    "CheckID": "alias",
    "ServiceID": "web-sidecar-proxy",
    "ServiceName": "web-sidecar-proxy",
}
LOST = CRITICAL | {"CheckID": "serfHealth", "ServiceID": "", "ServiceName": ""}
STALE = PROXY | {"State": "stale", "Server": "s1"}


@pytest.fixture
def registry(request):
    return request.getfixturevalue("sound")


def trouble(part, fault, node="s1", process="server", instance="", subject=""):
    where = {"Node": node, "Process": process, "Instance": instance}
    return where | {"Part": part, "Fault": fault, "Subject": subject}


def problems(capsys, *flags):
    code = run(["doctor", *flags])
    found = levels(capsys)["problem"]
    assert code in ((1,) if found else (0, 7))
    return found


@pytest.mark.parametrize(
    ("rows", "words"),
    [
        ([trouble("disk", "hung", subject="/data"), trouble("log", "hung")], "the disk of s1 hangs at /data"),
        ([trouble("disk", "full"), trouble("disk", "slow", process="sidecar")], "the disk of s1 is full"),
        ([trouble("disk", "slow")], "the disk of s1 is slow for the server, so its server lags"),
        ([], "the server s1 lags"),
    ],
)
def test_lagging_server_and_its_stale_sidecars_give_one_finding(registry, capsys, rows, words):
    registry.answers({"Troubles": [trouble("replica", "behind"), *rows]}, "/v1/agent/condition")
    registry.answers({"Proxies": [STALE], "Silent": []}, "/v1/mesh/proxies")
    (found,) = problems(capsys, "--token=t")
    assert found.startswith(words)
    assert "; on " in found


@pytest.mark.parametrize(
    ("row", "words"),
    [
        (
            trouble("log", "hung", "vm1", "sidecar", "dc1/vm1/web"),
            "log of the sidecar of web on vm1 is stuck",
        ),
        (trouble("resolver", "hung", "vm1", "agent", subject="s.test"), "the resolver of vm1 hangs"),
        (trouble("memory", "leaky"), "the server on s1 reports that its memory is leaky"),
        (trouble("disk", "burning"), "its disk is burning"),
        (trouble("disk", "slow"), None),
    ],
)
def test_trouble_is_named_with_its_machine(registry, capsys, row, words):
    registry.answers({"Troubles": [row, row]}, "/v1/agent/condition")
    assert [words in it for it in problems(capsys, "--token=t")] == ([True] if words else [])


@pytest.mark.parametrize(
    ("is_silent", "check", "words"),
    [
        (False, CRITICAL, "the sidecar of dc1/vm1/web is stale"),
        (True, CRITICAL, "the sidecar of web on vm1 has stopped answering"),
        (True, LOST, "vm1; its instances keep getting mesh calls"),
    ],
)
def test_stale_sidecar_gives_one_finding(registry, capsys, is_silent, check, words):
    rows = [trouble("process", "hung", "vm1", "sidecar", "dc1/vm1/web")] * is_silent
    registry.answers({"Troubles": rows}, "/v1/agent/condition")
    registry.answers({"Proxies": [STALE], "Silent": []}, "/v1/mesh/proxies")
    registry.answers([check], "/v1/health/state/critical")
    assert [words in it for it in problems(capsys, "--token=t")] == [True]


@pytest.mark.parametrize(
    ("checks", "words"),
    [
        ([], "calls from shop to web fail (12 recently)"),
        ([CRITICAL | {"CheckID": "_service_maintenance:web"}], "calls from shop to web fail"),
        ([CRITICAL | {"CheckID": "_service_maintenance:web"}, MIRRORED], "calls from shop to web fail"),
        ([CRITICAL], "web on vm1 is critical"),
        ([CRITICAL, MIRRORED], "web on vm1 is critical"),
        ([MIRRORED], "web-sidecar-proxy on vm1 is critical"),
    ],
)
def test_calls_that_find_no_instance_give_one_finding(registry, capsys, checks, words):
    unserved = {"Sources": ["shop"], "Destination": "web", "Errors": 12}
    registry.answers({"Services": [], "Unreachable": [], "Unserved": [unserved]}, "/v1/mesh/graph")
    registry.answers(checks, "/v1/health/state/critical")
    assert [words in it for it in problems(capsys, "--token=t")] == [True]


def test_list_that_acls_have_shortened_is_no_good_news(registry, capsys):
    registry.answers([], "/v1/health/state/critical", hides=True)
    assert run(["doctor", "--token=t"]) == 7
    good = " ".join(levels(capsys)["ok"])
    assert not [it for it in ("critical", "sidecars are", "each route", "recent call", "ACLs") if it in good]


QUERIES = {
    "/v1/health/state/critical": "checks",
    "/v1/mesh/proxies": "sidecars",
    "/v1/connect/ca/configuration": "the CA's rotation",
    "/v1/config/acme-certificate": "orders of certificates",
    "/v1/mesh/certificates": "the gateways' certificates",
    "/v1/acl/holdings": "credentials",
    "/v1/acl/policies": "tokens",
}


@pytest.mark.parametrize("path", QUERIES)
@pytest.mark.parametrize("code", [408, 429, 500, 502])
def test_failed_query_is_a_problem(registry, capsys, path, code):
    registry.answers(b"not now", path, status=code)
    assert problems(capsys, "--token=t") == [f"could not check {QUERIES[path]}: not now"]


@pytest.mark.parametrize("path", QUERIES)
@pytest.mark.parametrize("code", [400, 404])
def test_query_that_an_older_server_does_not_know_is_no_problem(registry, capsys, path, code):
    registry.answers(b"unknown", path, status=code)
    assert problems(capsys, "--token=t") == []


@pytest.mark.parametrize("path", QUERIES)
def test_query_that_the_token_may_not_send_is_no_success(registry, capsys, path):
    registry.answers(b"Permission denied", path, status=403)
    assert run(["doctor", "--token=t"]) == 7
    assert f"not checked: {QUERIES[path]}; Permission denied" in levels(capsys)["note"]


async def doctor_beside(registry, capsys, current):
    """Runs doctor without a token, beside a supervisor with this status."""
    registry.answers([], "/v1/catalog/nodes")
    address = status.socket_address(f"http://{registry.address}", "web", "web-1")
    serving = asyncio.create_task(status.serve(address, lambda: current))
    await asyncio.sleep(0)
    try:
        return await asyncio.to_thread(problems, capsys)
    finally:
        serving.cancel()
        await asyncio.gather(serving, return_exceptions=True)


@pytest.mark.parametrize(
    ("current", "words"),
    [
        (Status(core.IN_SERVICE), None),
        (Status(core.OUT_OF_SERVICE, "nothing listens"), "web-1 on vm1 is out of service: nothing listens"),
        (Status(core.STARTING), "web-1 on vm1 is starting"),
        (Status(core.CUT_OFF), "web-1 on vm1 is serving, but cut off"),
        (Status(core.OUT_OF_SERVICE, troubles=(Trouble("disk", "full"),)), "the disk of vm1 is full"),
    ],
)
async def test_supervisor_is_asked_without_a_token(registry, capsys, current, words):
    found = await doctor_beside(registry, capsys, current)
    assert [words in it for it in found] == ([True] if words else [])


@pytest.mark.parametrize("is_fault_of_mesh", [False, True])
async def test_application_is_blamed_only_for_its_own_check(registry, capsys, is_fault_of_mesh):
    current = Status(core.OUT_OF_SERVICE, "a reason", is_fault_of_mesh=is_fault_of_mesh)
    (found,) = await doctor_beside(registry, capsys, current)
    assert ("fix the application" in found) != is_fault_of_mesh


def listening(address):
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(address)
    listener.listen()
    return listener


def test_frozen_supervisor_is_named_with_its_pid(registry, capsys, monkeypatch):
    monkeypatch.setattr(local_proxies, "HUNG_S", 0.01)
    registry.answers([CRITICAL], "/v1/health/state/critical")
    with listening(status.socket_address(f"http://{registry.address}", "web", "web")):
        (found,) = problems(capsys, "--token=t")
    assert found.startswith("the proxy of web on vm1 is frozen")
    assert found.endswith(f"kill -CONT {os.getpid()}")


def test_frozen_sidecar_is_found(monkeypatch):
    monkeypatch.setattr(local_proxies, "HUNG_S", 0.01)
    address = metrics_socket(f"dc1/vm1/web-{os.getpid()}")
    with listening(address):
        found = local_proxies._ask_proxy(local_proxies.LocalProxy(address=address))
    assert (found.is_frozen, found.pid) == (True, os.getpid())
    assert not local_proxies._ask_proxy(local_proxies.LocalProxy(address=address)).is_frozen


async def test_only_failures_that_go_on_count_without_a_token(registry, capsys, monkeypatch):
    counts, ask = iter((3, 5)), local_proxies._exchange
    line = 'weft_errors_total{{direction="outbound",destination="{}",reason="no_instance"}} {:.1f}\n'.format

    def exchange(address, request):
        return (
            (1, (line("stock", 9) + line("orders", next(counts))).encode()) if request else ask(address, b"")
        )

    monkeypatch.setattr(local_proxies, "_exchange", exchange)
    monkeypatch.setattr(local_proxies, "RECOUNT_S", 0)
    (found,) = await doctor_beside(registry, capsys, Status(core.IN_SERVICE, "", "dc1/vm1/web-1"))
    assert found.startswith("calls from web to orders fail")


@pytest.fixture
def hang(monkeypatch):
    """A function that returns only when the test has ended."""
    ended = threading.Event()
    monkeypatch.setattr(deadline, "HUNG_S", 0.01)
    yield lambda *_, **__: ended.wait(60)
    ended.set()


def test_hung_disk_is_named_and_read_only_once(hang, capsys, monkeypatch):
    monkeypatch.setattr(machine.state, "weft_units", list)
    monkeypatch.setattr(machine, "_read_text", hang)
    monkeypatch.setattr(machine, "disk_space", lambda _: pytest.fail("the disk is asked again"))
    monkeypatch.setattr(causes, "lookup_hangs", lambda _: False)
    (found,) = problems(capsys, "--token=t")
    assert found.startswith("the disk of vm1 hangs at /etc/weft/server.toml")


def test_hanging_resolver_is_named(hang, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", hang)
    found = causes.run_checks(Machine("vm1"), ApiClient("weft.test:8500"), "", is_given=True)
    (text,) = (it.text for it in found if it.level == "problem")
    assert text.startswith("the resolver of vm1 hangs when the doctor looks up weft.test")
    assert servers.probe_servers(["weft.test:8501"], "", "")[0].reach.name == "UNRESOLVED"


def test_servers_are_asked_although_the_agent_is_frozen(monkeypatch):
    condition = {"HasOwnKeys": True, "LogTime": "2020-01-01T00:00:00Z", "Troubles": [trouble("log", "hung")]}
    s1 = Server("10.0.0.1:8501", "s1", leader="10.0.0.1:8300", voters=("10.0.0.1:8300",), condition=condition)
    monkeypatch.setattr(causes, "probe_servers", lambda addresses, *_: [s1] * len(addresses))
    monkeypatch.setattr(causes, "QUERY_TIMEOUT_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as agent:
        port = agent.getsockname()[1]
        units = {"weft-agent": UnitState("weft-agent", active="active")}
        here = Machine("vm1", units, {"http_port": port}, servers=(s1.address,))
        monkeypatch.setattr(causes, "probe_local_proxies", lambda *_, **__: [])
        found = causes.run_checks(here, ApiClient(f"127.0.0.1:{port}"), "", is_given=False)
    log, frozen = (it for it in found if it.level == "problem")
    assert log.text.startswith("the log of the server on s1 is stuck")
    assert frozen.text.startswith("the agent on vm1 is frozen")
    assert frozen.remedy[0].command == "systemctl restart weft-agent"


def test_process_without_a_unit_reveals_its_servers(tmp_path):
    (tmp_path / "membership.json").write_text('{"node": "vm7", "https_addresses": ["10.0.0.1:8501"]}')
    process = OwnProcess(os.getpid(), "agent", ("weft", "agent", f"--data-dir={tmp_path}"))
    found = machine.with_own_process(Machine("host"), process)
    assert (found.name, found.servers) == ("vm7", ("10.0.0.1:8501",))
    (tmp_path / "keys").mkdir()
    (tmp_path / "keys/servers.join").write_text('{"Servers": ["10.0.0.2:8502"]}')
    assert machine.with_own_process(found, process._replace(role="server")).servers == ("10.0.0.2:8501",)
    assert find_own_process("127.0.0.1", free_port()) is None


def test_sidecar_without_its_jwks_is_a_problem(registry, capsys):
    row = trouble("jwks", "failing", "vm1", "sidecar", "dc1/vm1/orders", "sso")
    registry.answers({"Troubles": [row]}, "/v1/agent/condition")
    (found,) = problems(capsys, "--token=t")
    assert "the sidecar of orders on vm1 cannot fetch the JWKS of the jwt-provider sso" in str(found)


def test_failing_task_is_a_problem_that_names_its_cause(registry, capsys):
    row = trouble("task", "failing", "vm1", "agent", "", "health checks: Too many open files")
    registry.answers({"Troubles": [row]}, "/v1/agent/condition")
    (found,) = problems(capsys, "--token=t")
    assert "the agent on vm1 has failed, and is being retried: health checks: Too many open files" in str(
        found
    )
