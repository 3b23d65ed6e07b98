"""`weft run` and the registry: who holds an id, and when an instance is ready."""

import signal
import socket
import sys
from contextlib import closing
from dataclasses import replace

import pytest

from tests.e2e.supervised import behind, server, started
from tests.support.forking import WEFT
from tests.support.processes import free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually
from weft.api_client.client import ApiClient
from weft.kernel.errors import EnvironmentProblem
from weft_cli import program
from weft_instance.supervisor import claim as instance_claim
from weft_instance.supervisor.instance import Instance, Registration


@pytest.fixture(scope="module")
def dev():
    with running_dev() as dev:
        yield dev


def run(dev, service, program, *flags):
    ours = ("--http-addr", dev.http, "--service", service, "--drain-timeout=0", sidecar_port_flag())
    return [*WEFT, "run", *ours, *flags, "--", *program]


def refusal(command):
    with started(command) as (process, output):
        said = output.whole()
        assert process.wait(60) == 1, said
    return said.splitlines()


def greeting(port):
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        connection.sendall(b"\0\0\0\0")
        return connection.recv(100)


def ids(dev, service):
    return {it["ServiceID"] for it in dev.ok("GET", f"/v1/catalog/service/{service}")}


def test_concurrent_weft_runs_of_same_job_get_distinct_instance_ids(dev, tmp_path):
    def job():
        return started(run(dev, "job", server(), f"--state-dir={tmp_path}"))

    with job() as (_, first):
        first.expect("begun")
        credential = (tmp_path / "credential").read_bytes()
        with job() as (_, second):
            second.expect("begun")
            assert len(ids(dev, "job")) == 2
        assert ids(dev, "job") == {"job"}
        assert (tmp_path / "credential").read_bytes() == credential
    assert not ids(dev, "job")


def test_duplicate_service_instance_is_refused_until_first_is_killed(dev, tmp_path):
    port = free_port()
    lingers = f"trap 'until [ -e {tmp_path}/go ]; do sleep 0.1; done; exit' TERM; \"$@\" & wait"
    command = run(
        dev, "twice", behind(lingers, server("127.0.0.1", port)), f"--port={port}", "--stop-timeout=60"
    )
    with started(command) as (first, output):
        output.expect("in service")
        assert refusal(command) == [
            f"weft: twice-{port} already runs as process {first.pid}; stop it, or use another --id"
        ]
        assert ids(dev, "twice") == {f"twice-{port}"}
        first.kill()
        output.expect("stopped by SIGTERM")
        with started(command) as (_, again):
            again.expect("waiting for the application of a killed `weft run`")
            (tmp_path / "go").touch()
            again.expect("in service")


async def test_id_of_live_remote_instance_is_not_reused(dev, monkeypatch):
    """As one in another container, whose locks nobody here sees."""
    monkeypatch.setattr(instance_claim, "RELEASE_S", 0.0)
    monkeypatch.setattr(instance_claim, "EXPIRY_S", 0.0)
    instance = Instance("remote", "remote", free_port(), sidecar_port=free_port())
    first = Registration(ApiClient(dev.http), instance)

    async def id_of(second):
        registration = Registration(ApiClient(dev.http), second)
        with closing(instance_claim.Claim(registration)) as claim:
            await claim.acquire()
        return registration.instance.id

    with socket.create_server(("127.0.0.1", instance.sidecar_port)):
        first.register()
        first.report_health(True, "")
        eventually(first.seems_alive, "its checks pass")
        with pytest.raises(EnvironmentProblem, match="remote already runs elsewhere"):
            await id_of(instance)
        assert (await id_of(replace(instance, port=0))).startswith("remote-")
    eventually(lambda: not first.seems_alive(), "its sidecar is missed")
    assert await id_of(instance) == "remote"


def test_duplicate_gateway_is_refused_and_reload_signals_are_ignored(dev):
    command = [
        *WEFT,
        "gateway",
        "egress",
        "--http-addr",
        dev.http,
        f"--port={free_port()}",
        "--drain-timeout=0",
    ]
    with started(command) as (first, output):
        output.expect("in service")
        (line,) = refusal(command)
        assert "already runs" in line
        first.signal(signal.SIGHUP)
        first.signal(signal.SIGUSR2)
        output.expect("signal ignored")
        first.terminate()
        assert "sidecar exited" not in output.whole()
        assert first.wait(60) == 0


def test_weft_run_fails_with_clear_error_when_port_is_in_use(dev):
    with socket.create_server(("127.0.0.1", port := free_port())):
        (line,) = refusal(run(dev, "caller", ["true"], f"--upstream=db={port}"))
        assert f"--upstream db={port}: 127.0.0.1:{port} is taken" in line
        said = refusal(run(dev, "caller", ["true"], f"--sidecar-port={port}"))
        assert f"127.0.0.1:{port} is taken" in said[-1]
    assert not ids(dev, "caller")


def test_upstream_port_conflict_error_gives_pid_of_other_weft_run(dev):
    port = free_port()
    with started(run(dev, "db", server("127.0.0.1", port), f"--port={port}")):
        command = run(dev, "cron", server(), f"--upstream=db={free_port()}")
        with started(command) as (first, output):
            output.expect("begun")
            (line,) = refusal(command)
    assert f"cron already runs as process {first.pid}; start each run under `flock FILE`" in line


def test_unrelated_listener_on_port_does_not_make_instance_healthy(dev, tmp_path, capsys):
    port = free_port()
    late = behind(f'until [ -e {tmp_path}/go ]; do sleep 0.1; done; exec "$@"', server("127.0.0.1", port))

    def is_explained():
        assert program.run(["catalog", "instances", "late", "--http-addr", dev.http]) == 0
        return f"is critical: port {port} was taken" in capsys.readouterr().out

    with (
        socket.create_server(("127.0.0.1", port)) as stranger,
        started(run(dev, "late", late, f"--port={port}")) as (_, output),
    ):
        output.expect(f"port {port} was taken")
        eventually(is_explained, "the catalog gives the reason")
        assert not dev.passing("late")
        stranger.close()
        (tmp_path / "go").touch()
        output.expect("in service")


def test_weft_run_logs_when_application_never_listens_on_its_port(dev):
    port = free_port()
    impatient = "import weft.cli, weft_instance.supervisor.core as it; it.SILENT_S = 0; weft.cli.main()"
    words = run(dev, "silent", server(), f"--port={port}")[len(WEFT) :]
    with started([sys.executable, "-c", impatient, *words]) as (_, output):
        output.expect(f"nothing listens on port {port}")


def test_inherited_socket_counts_as_application_listener(dev):
    with socket.create_server(("127.0.0.1", port := free_port())) as listener:
        command = run(dev, "activated", ["sleep", "600"], f"--port={port}")
        with started(command, pass_fds=[listener.fileno()]) as (_, output):
            output.expect("in service")


def test_ipv6_loopback_application_is_reachable_and_gets_no_probe_connections(dev):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no ::1")
    port, upstream = free_port(), free_port()
    with started(run(dev, "six", server("::1", port), f"--port={port}", "--meta=team=a b")) as (
        process,
        output,
    ):
        output.expect("in service")
        before = output.text.count("connection\n")
        assert dev.passing("six")[0]["Service"]["Meta"] == {"team": "a b"}
        with started(run(dev, "client", server(), f"--upstream=six={upstream}")) as (_, client):
            client.expect("begun")
            assert greeting(upstream) == b"hello\n"
        process.terminate()
        assert output.whole().count("connection\n") == before + 1
        assert "sidecar exited" not in output.text


def test_an_http_check_decides_whether_the_instance_is_healthy(dev, tmp_path):
    port = free_port()
    program = [sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", str(tmp_path), str(port)]
    with started(run(dev, "checked", program, f"--port={port}", "--check-http=/ready")) as (_, output):
        output.expect("GET /ready: 404")
        assert not dev.passing("checked")
        (tmp_path / "ready").touch()
        eventually(lambda: dev.passing("checked"), "it is healthy")
        (tmp_path / "ready").unlink()
        eventually(lambda: not dev.passing("checked"), "it is not healthy")


def test_services_register_flags_set_checks_and_metadata(dev):
    flags = ("--name=plain", f"--port={free_port()}", "--meta=a=1", "--check-http=/ready", "--check-grpc")
    with started([*WEFT, "services", "register", "--http-addr", dev.http, *flags]) as (process, output):
        assert process.wait(60) == 0, output.whole()
    (found,) = dev.ok("GET", "/v1/health/service/plain")
    assert found["Service"]["Meta"] == {"a": "1"}
    assert {it["Type"] for it in found["Checks"] if it["ServiceID"]} == {"http", "grpc"}


def test_weft_run_reports_ready_only_after_sidecar_tcp_check_passes(dev):
    for number in range(3):
        port, name = free_port(), f"prompt-{number}"
        with started(run(dev, name, server("127.0.0.1", port), f"--port={port}")) as (_, output):
            output.expect("in service")
            checks = dev.ok("GET", f"/v1/health/checks/{name}-sidecar-proxy")
            assert [it["Status"] for it in checks if it["Type"] == "tcp"] == ["passing"]
