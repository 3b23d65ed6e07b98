"""`dig`, the page about DNS as it is typed, and its recipes: all against a real `weft dev`."""

import re
import shlex
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path
from threading import Thread
from typing import Any
from wsgiref.simple_server import make_server

import pytest

from tests.support.plugins import external_programs
from tests.support.processes import Child, free_port, wait_for_port
from tests.support.real_processes.dev import Dev, running_dev
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

DEADLINE_S = 30
PAGE = (PROJECT / "docs" / "reference" / "dns.md").read_text()
INSTANCES = [
    {"ID": "web-1", "Name": "web", "Port": 80, "Address": "10.1.0.1", "Tags": ["v1"]},
    {"ID": "web-2", "Name": "web", "Port": 81, "Address": "10.1.0.2", "Tags": ["v2"], "Check": {"TTL": "1h"}},
    {"ID": "web-3", "Name": "web", "Port": 82, "Tags": ["v1"], "Check": {"TTL": "1h"}},
    {"ID": "orders-1", "Name": "orders", "Port": 50051, "Address": "10.1.1.1"},
    {"ID": "orders-2", "Name": "orders", "Port": 50052, "Address": "10.1.1.2"},
    {"ID": "six", "Name": "six", "Port": 83, "Address": "2001:db8::1"},
]


@pytest.fixture(scope="module")
def dev() -> Iterator[Dev]:
    with running_dev("--node-name", "n1") as found:
        for body in INSTANCES:
            found.register(body)
        found.ok("PUT", "/v1/agent/check/warn/service:web-2")
        yield found


def dig(dev: Dev, *words: str) -> list[str]:
    """What it prints, sorted, without empty lines."""
    host, _, port = dev.dns.rpartition(":")
    command = [external_programs.require("dig"), f"@{host}", "-p", port, "+tries=1", "+time=10", *words]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=True)
    return sorted(filter(None, ran.stdout.splitlines()))


def told(dev: Dev, path: str) -> list[dict[str, Any]]:
    """Instances that the HTTP API tells and whose worst status is not critical."""
    rows: list[dict[str, Any]] = dev.ok("GET", path)
    return [row for row in rows if all(check["Status"] != "critical" for check in row["Checks"])]


def address(row: dict[str, Any]) -> str:
    found: str = row["Service"]["Address"] or row["Node"]["Address"]
    return found


@pytest.mark.peer("dig")
@pytest.mark.parametrize("how", [(), ("+tcp",), ("+noedns",), ("+bufsize=512",)])
def test_dig_results_match_health_api(dev: Dev, how: tuple[str, ...]) -> None:
    rows = told(dev, "/v1/health/service/web")
    assert {row["Service"]["ID"] for row in rows} == {"web-1", "web-2"}
    assert dig(dev, "web.service.consul", "+short", *how) == sorted(map(address, rows))
    (tagged,) = told(dev, "/v1/health/service/web?tag=v2")
    assert dig(dev, "v2.web.service.weft", "+short", *how) == [address(tagged)]
    ports = sorted(line.split()[2] for line in dig(dev, "web.service.consul", "SRV", "+short", *how))
    assert ports == sorted(str(row["Service"]["Port"]) for row in rows)


@pytest.mark.peer("dig")
def test_dig_reads_every_kind_of_record(dev: Dev) -> None:
    assert dig(dev, "six.service.consul", "AAAA", "+short") == ["2001:db8::1"]
    assert dig(dev, "n1.node.consul", "+short") == ["127.0.0.1"]
    assert dig(dev, "-x", "10.1.0.1", "+short") == ["web.service.dc1.consul."]
    assert dig(dev, "-x", "127.0.0.1", "+short") == ["n1.node.dc1.consul."]
    assert dig(dev, "-x", "2001:db8::1", "+short") == ["six.service.dc1.consul."]
    assert dig(dev, "consul", "NS", "+short") == ["n1.node.dc1.consul."]
    assert dig(dev, "consul", "SOA", "+short")[0].startswith("ns.consul. hostmaster.consul. ")
    for words, status in (
        (("nobody.service.consul",), "NXDOMAIN"),
        (("six.service.consul", "A"), "NOERROR"),
        (("example.com",), "REFUSED"),
        (("consul", "AXFR", "+onesoa"), ""),
    ):
        said = "\n".join(dig(dev, *words))
        assert f"status: {status}" in said if status else "Transfer failed" in said
        assert "malformed" not in said


@pytest.mark.peer("dig")
def test_dig_resolves_prepared_queries(dev: Dev) -> None:
    """What the query answers over HTTP; a template takes whatever name begins so."""
    dev.ok("POST", "/v1/query", {"Name": "v1-web", "Service": {"Service": "web", "Tags": ["v1"]}})
    template = {"Type": "name_prefix_match", "Regexp": "^geo-(.+)$"}
    dev.ok("POST", "/v1/query", {"Name": "geo-", "Template": template, "Service": {"Service": "${match(1)}"}})
    for query in ("v1-web", "geo-web", "geo-orders"):
        rows = dev.ok("GET", f"/v1/query/{query}/execute")["Nodes"]
        assert dig(dev, f"{query}.query.consul", "+short") == sorted(map(address, rows)), query
    assert "status: NXDOMAIN" in "\n".join(dig(dev, "geo-nobody.query.consul"))
    srv = dig(dev, "geo-orders.query.consul", "SRV", "+short")
    assert sorted(line.split()[2] for line in srv) == ["50051", "50052"]


@pytest.mark.peer("dig")
def test_documented_dns_commands_print_documented_output(tmp_path: Path) -> None:
    match = re.search(r"^```bash\n(.*?)^```\n\nprints\n\n```\n(.*?)^```", PAGE, re.M | re.S)
    assert match
    typed, printed = match[1], match[2]
    with running_dev("--datacenter", "dc1") as dev:
        typed = typed.replace("8600", dev.dns.rpartition(":")[2])
        typed = re.sub(
            "^weft (.*)$", rf"{shlex.quote(sys.executable)} -m weft \1 >/dev/null", typed, flags=re.M
        )
        ran = subprocess.run(
            ["bash", "-euc", typed],
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            cwd=tmp_path,
            env={"PATH": "/usr/bin:/bin", "PYTHONPATH": str(PROJECT), "WEFT_HTTP_ADDR": dev.http},
        )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert re.sub(r"id: \d+", "id: …", ran.stdout) == printed


def recipe(beginning, dev):
    """The page's block that begins so, with the port of this registry."""
    (block,) = re.findall(rf"^```\n({beginning}.*?)^```", PAGE, re.M | re.S)
    return block.replace("8600", dev.dns.rpartition(":")[2])


HAPROXY = """
defaults
    mode http
    timeout connect 5s
    timeout client 5s
    timeout server 5s
listen front
    bind 127.0.0.1:{port}
    use_backend orders
"""


@pytest.mark.peer("haproxy")
@pytest.mark.parametrize("address", ["", "127.0.0.1", "n1.node.consul"])
def test_documented_haproxy_config_reaches_all_instances_of_a_machine(tmp_path, address):
    port = free_port()
    reached = set()

    def reaches_all():
        with closing(HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)) as connection:
            connection.request("GET", "/")
            with connection.getresponse() as answer:
                if answer.status == 200:
                    reached.add(int(answer.read()))
        return reached == ports

    with running_dev("--node-name", "n1") as dev, ExitStack() as stack:
        ports = {stack.enter_context(application()) for _ in range(5)}
        for number in ports:
            dev.register({"ID": f"orders-{number}", "Name": "orders", "Port": number, "Address": address})
        config = tmp_path / "haproxy.cfg"
        config.write_text(HAPROXY.format(port=port) + recipe("resolvers weft", dev))
        with Child([external_programs.require("haproxy"), "-db", "-f", config], tmp_path / "log") as haproxy:
            eventually(reaches_all, "each instance gets a call", DEADLINE_S, child=haproxy, despite=OSError)


@contextmanager
def application():
    """Yields its port, which is also its answer."""

    def answer(environ, start_response):
        start_response("200 OK", [])
        return [environ["SERVER_PORT"].encode()]

    with make_server("127.0.0.1", 0, answer) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


@pytest.mark.peer("dnsmasq", "dig")
def test_documented_dnsmasq_config_forwards_both_domains(dev, tmp_path):
    """dnsmasq has no other server, so it asks nobody else."""
    port = free_port()
    config = tmp_path / "dnsmasq.conf"
    config.write_text(recipe("server=", dev))
    alone = ("--no-daemon", "--no-resolv", "--no-hosts", "--bind-interfaces", "--listen-address=127.0.0.1")
    command = [external_programs.require("dnsmasq"), *alone, f"--port={port}", f"--conf-file={config}"]
    through = replace(dev, dns=f"127.0.0.1:{port}")
    with Child(command, tmp_path / "log") as dnsmasq:
        wait_for_port(dnsmasq, port)
        for domain in ("consul", "weft"):
            assert dig(through, f"orders.service.{domain}", "+short") == ["10.1.1.1", "10.1.1.2"]
            assert len(dig(through, f"_orders._tcp.service.{domain}", "SRV", "+short")) == 2
        assert "status: NXDOMAIN" in "\n".join(dig(through, "late.service.consul"))
        dev.register({"Name": "late", "Address": "10.1.2.1"})
        assert dig(through, "late.service.consul", "+short") == ["10.1.2.1"]


@pytest.mark.peer("dig")
def test_dns_token_policy_limits_answers(tmp_path: Path) -> None:
    """Until it exists everything is refused; then its policy counts, at once when it changes."""
    secret, file = str(uuid.uuid4()), tmp_path / "dns.token"
    file.write_text(secret)
    file.chmod(0o600)
    with running_dev("--acl", "--node-name", "n1", "--dns-token-file", str(file)) as dev:
        management = dev.ok("PUT", "/v1/acl/bootstrap")["SecretID"]

        def call(path: str, body: object) -> Any:
            return dev.ok("PUT", f"{path}{'&' if '?' in path else '?'}token={management}", body)

        call("/v1/agent/service/register", INSTANCES[0])
        assert "status: REFUSED" in "\n".join(dig(dev, "web.service.consul"))
        rules = 'service "web" { policy = "read" }'
        policy = call("/v1/acl/policy", {"Name": "dns", "Rules": rules})["ID"]
        call("/v1/acl/token", {"SecretID": secret, "Policies": [{"ID": policy}]})
        assert "status: NXDOMAIN" in "\n".join(dig(dev, "web.service.consul"))
        rules += ' node "n1" { policy = "read" }'
        call(f"/v1/acl/policy/{policy}", {"Name": "dns", "Rules": rules})
        assert dig(dev, "web.service.consul", "+short") == ["10.1.0.1"]
        assert dig(dev, "consul.service.consul", "+short") == []


def test_negative_dns_port_disables_dns() -> None:
    with running_dev("--dns-port", "-1") as dev:
        assert dev.dns == ""
