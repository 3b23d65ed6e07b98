"""The manual's short recipes for other programs, taken from their pages and run with those programs."""

import asyncio
import json
import re
import socket
import subprocess

import aiohttp
import pytest

from tests.support.data_plane.http1 import raw_app
from tests.support.data_plane.ingress import gateway, listener, route, rule, running_edge
from tests.support.plugins.external_programs import require
from tests.support.processes import Child, free_port, wait_for_port
from tests.support.sources import PROJECT
from tests.support.waiting import until

HAPROXY = """
listen replicas
  mode tcp
  timeout connect 9s
  timeout client 9s
  timeout server 9s
  bind fd@{front}
  log stdout format raw daemon
  log-format retries=%rc
  {option}
  server stopped 127.0.0.1:{stopped}
  server running 127.0.0.1:{running}
"""
NGINX = """
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
  access_log off;
  client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp;
  uwsgi_temp_path temp; scgi_temp_path temp;
  server {{ listen 127.0.0.1:{front}; location / {{ proxy_pass http://127.0.0.1:{port}; {directive}; }} }}
}}
"""


def from_page(page, pattern):
    (found,) = re.findall(pattern, (PROJECT / "docs" / page).read_text(), re.M | re.S)
    return found


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as found:
        yield found


@pytest.mark.peer("haproxy")
async def test_haproxy_passes_over_a_gateway_that_refuses_at_the_first_retry(edge, tmp_path):
    """Each connection begins at the other replica, so one of the two meets the stopped one."""
    option = from_page("operating/gateways.md", r"HAProxy: `(.*?)`")
    await edge.write(gateway(listener(edge.port)), route(rule()))
    config = tmp_path / "haproxy.cfg"
    log = tmp_path / "haproxy.log"
    with socket.create_server(("127.0.0.1", 0)) as front:
        config.write_text(
            HAPROXY.format(front=front.fileno(), option=option, stopped=free_port(), running=edge.port)
        )
        with Child([require("haproxy"), "-db", "-f", config], log, pass_fds=[front.fileno()]):
            for _ in range(2):
                reply = await edge.get(headers={"Connection": "close"}, port=front.getsockname()[1])
                assert reply.status == 200
            await until(lambda: log.read_text().count("retries=") >= 2)
    assert max(map(int, re.findall(r"retries=(\S+)", log.read_text()))) == 1


@pytest.mark.peer("nginx")
async def test_nginx_in_front_of_an_ingress_passes_a_cut_response_on_as_cut(edge, tmp_path):
    directive = from_page("guides/ingress.md", r"Give an nginx in front `(.*?)`")
    has_begun = asyncio.Event()

    async def dies_within_its_answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        body = bytes(0x10000)  # more than nginx holds back
        writer.write(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n10000\r\n%b\r\n" % body)
        await has_begun.wait()
        writer.close()

    front = free_port()
    (tmp_path / "nginx.conf").write_text(NGINX.format(front=front, port=edge.port, directive=directive))
    async with raw_app(dies_within_its_answer) as app:
        await edge.serve("dying", app.port)
        defaults = {"Kind": "service-defaults", "Name": "dying", "Protocol": "http"}
        await edge.write(defaults, gateway(listener(edge.port)), route(rule(service="dying")))
        with Child([require("nginx"), "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]) as nginx:
            wait_for_port(nginx, front)
            async with edge.http.get(f"http://127.0.0.1:{front}/") as response:
                assert response.status == 200
                has_begun.set()
                with pytest.raises(aiohttp.ClientPayloadError):
                    await response.read()


@pytest.mark.peer("promtool")
def test_prometheus_query_counts_the_first_burst_of_a_reason(tmp_path):
    query = from_page("reference/metrics.md", r"its first burst:\n\n```\n(.*?)\n```")
    case = {
        "interval": "1m",
        "input_series": [
            {"series": 'weft_errors_total{reason="old"}', "values": "0+1x10"},
            {"series": 'weft_errors_total{reason="new"}', "values": "_x8 7 7 7"},
        ],
        "promql_expr_test": [
            {
                "expr": f"sum by (reason) ({query})",
                "eval_time": "10m",
                "exp_samples": [
                    {"labels": '{reason="old"}', "value": 5},
                    {"labels": '{reason="new"}', "value": 7},
                ],
            }
        ],
    }
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"tests": [case]}))
    subprocess.run([require("promtool"), "test", "rules", file], check=True, timeout=120)


@pytest.mark.parametrize(
    ("page", "language", "file"),
    [
        ("guides/compose.md", "yaml", "examples/compose/compose.override.yaml"),
        ("guides/grpc.md", "json", "tests/interop/grpc_shop/main.go"),
        ("guides/procfile.md", "text", "examples/procfile/Procfile"),
    ],
)
def test_recipe_is_part_of_a_file_that_another_test_runs(page, language, file):
    assert from_page(page, rf"^```{language}\n(.*?)\n```") in (PROJECT / file).read_text()
