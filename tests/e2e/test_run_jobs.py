"""`weft run` without a port, as cron and CI start it: with no terminal, and with its output captured."""

import json
import os
import shlex
import socket
import subprocess
import sys
import time

import pytest

from tests.e2e.supervised import DEADLINE_S, server, shell_in_terminal, started
from tests.support.forking import STARTED
from tests.support.processes import free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually

CLIENT = """
import os, socket
with socket.create_connection((os.environ["PGHOST"], int(os.environ["PGPORT"]))) as connection:
    try:
        print(connection.recv(100).decode(), end="")
    except ConnectionError:
        raise SystemExit(2)
"""
CALL = ("--upstream=db=env:PGHOST:PGPORT", "--", sys.executable, "-ISc", CLIENT)
LOOK_UP = """
import json, os, urllib.request
for route in ("health/service/db?passing", "health/service/db", "catalog/service/db"):
    rows = json.load(urllib.request.urlopen(f"http://{os.environ['CONSUL_HTTP_ADDR']}/v1/{route}"))
    print(*(row.get("ServiceID") or row["Service"]["ID"] for row in rows))
"""


@pytest.fixture(scope="module")
def dev():
    port = free_port()
    with running_dev() as dev:
        flags = ("--id=db-1", f"--port={port}", "--drain-timeout=0", "--", *server("127.0.0.1", port))
        with started(command(dev.http, "db", *flags)) as (_, output):
            output.expect("in service")  # a service logs to a pipe too
            yield dev


def command(registry, service, *rest):
    return [*STARTED, "run", "--http-addr", registry, "--service", service, sidecar_port_flag(), *rest]


def captured(line, stderr=subprocess.PIPE, **variables):
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": stderr}
    return subprocess.run(
        line, **streams, text=True, env=os.environ | variables, start_new_session=True, timeout=DEADLINE_S
    )


def test_job_that_goes_well_prints_only_its_own_output(dev):
    line = command(dev.http, "report", *CALL)
    done = captured(line, PGHOST="db.example", OTEL_EXPORTER_OTLP_HEADERS="a=b", JOURNAL_STREAM="1:1")
    assert (done.returncode, done.stdout, done.stderr) == (0, "hello\n", "")


def test_job_logs_at_a_level_that_is_given(dev):
    done = captured(command(dev.http, "report", "--", "true"), WEFT_LOG_LEVEL="info")
    assert "application exited" in done.stderr


def test_job_logs_to_the_journal(dev, tmp_path):
    with (journal := tmp_path / "journal").open("w") as stream:
        named = f"{journal.stat().st_dev}:{journal.stat().st_ino}"
        captured(command(dev.http, "report", "--", "true"), stream, JOURNAL_STREAM=named)
    assert "application exited" in journal.read_text()


def test_job_logs_to_a_terminal(dev):
    with shell_in_terminal() as terminal:
        terminal.type(shlex.join(command(dev.http, "report", "--", "true")) + "\n")
        terminal.expect("application exited")
        terminal.expect("ready>")


def test_denied_job_prints_one_line_with_the_intention(dev):
    dev.intention("thief", "db", "deny")
    done = captured(command(dev.http, "thief", *CALL))
    (line,) = done.stderr.splitlines()
    assert (done.returncode, json.loads(line)["remedy"]) == (2, "weft intention create thief db")


def test_job_under_the_name_of_a_service_is_not_discovered(dev):
    line = command(dev.http, "db", "--mesh-discovery", "--", "sh", "-c", 'read go; exec "$@"', "sh")
    with started([*line, sys.executable, "-ISc", LOOK_UP], stdin=subprocess.PIPE) as (job, output):
        passing = "/v1/health/checks/db-sidecar-proxy?filter=Status==passing"
        eventually(lambda: len(dev.ok("GET", passing)) == 4, "both sidecars pass both checks")
        assert [row["Service"]["ID"] for row in dev.passing("db")] == ["db-1"]
        proxies = dev.ok("GET", "/v1/health/connect/db?passing")
        assert [row["Service"]["ID"] for row in proxies] == ["db-1-sidecar-proxy"]
        job.stdin.close()
        assert output.whole() == "db-1\n" * 3


@pytest.mark.parametrize(
    ("registry", "flags", "limit_s"),
    [
        ("down", (), 2),
        ("down", ("--pass-token",), 1),
        ("hung", (), 1),
        pytest.param("hung", (), 8, marks=pytest.mark.long),
    ],
)
def test_wait_for_the_registry_ends_at_its_limit(registry, flags, limit_s):
    port = free_port()
    with socket.create_server(("127.0.0.1", port if registry == "hung" else 0)):
        begun = time.monotonic()
        limit = f"--registry-timeout={limit_s}s"
        done = captured(command(f"127.0.0.1:{port}", "report", limit, *flags, "--", "echo", "ran"))
    assert time.monotonic() - begun >= limit_s
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.splitlines()[-1].startswith("weft: the instance has not joined the mesh")


def test_limit_does_not_end_a_job_that_has_started(dev):
    done = captured(command(dev.http, "report", "--registry-timeout=10s", "--", "sleep", "10"))
    assert (done.returncode, done.stderr) == (0, "")
