"""The mesh's tracing beside an application that uses OpenTelemetry itself."""

import json
import os
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import contextmanager, suppress

import pytest

from tests.support.forking import WEFT
from tests.support.processes import Child, children, command_line, free_port, has_ended, sidecar_port_flag
from tests.support.protocols.otlp import PARENT, TRACE, http_collector
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

HEADERS = "OTEL_EXPORTER_OTLP_HEADERS"
OWN_HEADERS = f"WEFT_SIDECAR_ENV_{HEADERS}"
WARNING = "sidecar ignores environment variables"


@pytest.fixture
def dev():
    with running_dev() as dev:
        dev.intention("web", "orders", "allow")
        yield dev


def trace_to(dev, collector, percent):
    tracing = {"OTLPEndpoint": collector.endpoint, "SamplePercent": percent}
    dev.ok("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Tracing": tracing})


@contextmanager
def orders(dev, folder, **variables):
    port = str(free_port())
    flags = "--http-addr", dev.http, "--service", "orders", "--port", port, sidecar_port_flag()
    command = [*WEFT, "run", *flags, "--", sys.executable, "-m", "tests.e2e.traced_app", port]
    with Child(command, folder / "orders.log", env=os.environ | variables) as process:
        eventually(lambda: dev.passing("orders"), "orders is in service", child=process)
        yield process


@contextmanager
def web(dev, folder, **variables):
    """A sidecar as `weft-service@` starts it. Yields a function that calls orders; None is an error."""
    port = free_port()

    def call(**headers):
        request = urllib.request.Request(f"http://127.0.0.1:{port}", headers=headers)
        with suppress(OSError):
            try:
                with urllib.request.urlopen(request, timeout=30) as answer:
                    return json.load(answer)
            except urllib.error.HTTPError as refusal:
                refusal.close()

    flags = "--http-addr", dev.http, "--service", "web", f"--upstream=orders={port}", sidecar_port_flag()
    command = [*WEFT, "sidecar", *flags, "--state-dir", str(folder / "web")]
    with Child(command, folder / "web.log", env=os.environ | variables) as process:
        eventually(call, "web reaches orders", child=process)
        yield call


def test_sidecars_send_only_their_own_key_to_the_collector(dev, tmp_path):
    def await_key(key):
        collector.api_keys.clear()
        eventually(lambda: call() and key in collector.api_keys, f"the collector gets {key}")
        assert "vendor" not in collector.api_keys

    shared = {HEADERS: "x-api-key=vendor"}
    with (
        http_collector() as collector,
        orders(dev, tmp_path, **shared, **{OWN_HEADERS: "x-api-key=orders"}) as supervisor,
        web(dev, tmp_path, **shared) as call,
    ):
        trace_to(dev, collector, 100)
        await_key(None)
        await_key("orders")
        assert call()["variables"] == shared

        (sidecar,) = (it for it in children(supervisor.pid) if "sidecar" in command_line(it))
        os.kill(sidecar, signal.SIGKILL)
        eventually(lambda: has_ended(sidecar), "the first sidecar is gone")
        await_key("orders")

        command = [*WEFT, "unit", "reload", str(tmp_path / "web")]
        subprocess.run(
            command, env=os.environ | shared | {OWN_HEADERS: "x-api-key=web"}, check=True, timeout=120
        )
        lines = (tmp_path / "web.log").read_text().splitlines()
        (successor,) = (json.loads(it)["pid"] for it in lines if "hot restart started" in it)
        try:
            await_key("web")
        finally:
            os.kill(successor, signal.SIGTERM)
            eventually(lambda: has_ended(successor), "the successor ends")
    said = (tmp_path / "web.log").read_text()
    assert said.count(WARNING) == 1 and "vendor" not in said
    assert WARNING not in (tmp_path / "orders.log").read_text()


@pytest.mark.parametrize("percent", [0, 10])
def test_naming_a_collector_does_not_lower_what_the_application_records(dev, tmp_path, percent):
    def recorded():
        return sum(call()["recorded"] for _ in range(300))

    def both_export():
        call(traceparent=f"00-{TRACE}-{PARENT}-01")
        return len({span.kind for span in collector.spans()}) == 2

    with http_collector() as collector, orders(dev, tmp_path), web(dev, tmp_path) as call:
        before = recorded()
        trace_to(dev, collector, percent)
        eventually(both_export, "both sidecars trace")
        assert (before, recorded()) == (300, 300)
