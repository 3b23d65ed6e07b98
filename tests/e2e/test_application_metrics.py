"""A real Prometheus scrapes applications through their sidecars."""

import json
import sys
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlencode

import pytest

from tests.e2e.metrics_app import LARGE_SERIES
from tests.support.forking import WEFT
from tests.support.plugins import external_programs
from tests.support.processes import Child, free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually
from weft_instance.supervisor.updates import Update, UpdateOutcome, send

pytestmark = pytest.mark.peer("prometheus")

WAIT_S = 90
APP = (sys.executable, Path(__file__).with_name("metrics_app.py"))
CONFIG = """\
global: {{scrape_interval: {interval}, scrape_timeout: {interval}}}
scrape_configs:
  - job_name: weft
    http_sd_configs: [{{url: "http://{server}/v1/mesh/scrape-targets", refresh_interval: 1s}}]
"""


class Mesh:
    def __init__(self, stack, folder):
        self.dev = stack.enter_context(running_dev("--node-name=n1"))
        self._stack = stack
        self._folder = folder
        self._prometheus_port = free_port()

    def start(self, name, *command):
        self._stack.enter_context(Child(command, self._folder / f"{name}.log", graceful=False))

    def instance(self, verb, name, *arguments):
        """Starts the instance `name`, which is SERVICE-NUMBER."""
        flags = (f"--http-addr={self.dev.http}", f"--service={name.partition('-')[0]}", f"--id={name}")
        state = f"--state-dir={self._folder / name}"
        self.start(name, *WEFT, verb, *flags, state, sidecar_port_flag(), *arguments)

    def run(self, name, path, orders=0):
        port = free_port()
        flags = (f"--port={port}", f"--metrics-path={path}")
        self.instance("run", name, *flags, "--", *APP, str(port), str(orders))
        return port

    def start_prometheus(self, interval):
        config = self._folder / "prometheus.yml"
        config.write_text(CONFIG.format(server=self.dev.http, interval=interval))
        flags = (f"--config.file={config}", f"--storage.tsdb.path={self._folder / 'tsdb'}")
        listen = f"--web.listen-address=127.0.0.1:{self._prometheus_port}"
        self.start("prometheus", external_programs.require("prometheus"), *flags, listen)

    def values(self, query):
        """The query's values by instance id, or nothing while Prometheus starts."""
        url = f"http://127.0.0.1:{self._prometheus_port}/api/v1/query?{urlencode({'query': query})}"
        try:
            with urllib.request.urlopen(url, timeout=WAIT_S) as answer:
                rows = json.load(answer)["data"]["result"]
        except urllib.error.HTTPError as refusal:
            refusal.close()
            return {}
        except OSError:
            return {}
        return {row["metric"]["instance"].rpartition("/")[2]: float(row["value"][1]) for row in rows}

    def expect(self, query, values):
        eventually(lambda: self.values(query) == values, f"{query} is {values}", WAIT_S)

    def scrape(self, name):
        return self.dev.call("GET", f"/v1/agent/metrics/application?instance=dc1/n1/{name}")


@pytest.fixture
def mesh(tmp_path):
    with ExitStack() as stack:
        yield Mesh(stack, tmp_path)


def test_each_instance_has_its_own_series(mesh, tmp_path):
    port = mesh.run("orders-1", "/metrics", orders=1)
    mesh.run("orders-2", "/old", orders=2)
    apart = free_port()
    mesh.instance("sidecar", "orders-3", f"--port={port}", "--metrics-path=/", f"--metrics-port={apart}")
    mesh.instance("sidecar", "web-1")
    mesh.start_prometheus("2s")
    mesh.expect('up{job!~"weft-.+"}', {"orders-1": 1, "orders-2": 1, "orders-3": 0})
    assert b"Connection refused" in mesh.scrape("orders-3")[1]
    assert b"without --metrics-path" in mesh.scrape("web-1")[1]
    mesh.start("app", *APP, str(apart), "3")
    mesh.expect('orders_total{job="orders"}', {"orders-1": 1, "orders-2": 2, "orders-3": 3})

    same = {"WEFT_METRICS_PATH": "/", "WEFT_METRICS_PORT": str(apart)}
    assert send(tmp_path / "orders-3", Update(same, "")) is UpdateOutcome.UNCHANGED
    other = same | {"WEFT_METRICS_PATH": "/other"}
    assert send(tmp_path / "orders-3", Update(other, "")) is UpdateOutcome.NEEDS_RESTART


@pytest.mark.long
def test_large_page_arrives_and_hung_application_costs_only_its_own_target(mesh):
    mesh.run("stock-1", "/large")
    mesh.run("orders-1", "/slow")
    mesh.start_prometheus("10s")
    mesh.expect('count by (instance) (stock{job="stock"})', {"stock-1": LARGE_SERIES})
    mesh.expect('up{job="orders"} and scrape_duration_seconds > 6', {"orders-1": 0})
    mesh.expect('up{job="weft-sidecar"} and scrape_duration_seconds < 3', {"orders-1": 1, "stock-1": 1})
    assert b"did not answer within 7 s" in mesh.scrape("orders-1")[1]
