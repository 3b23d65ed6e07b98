"""`--mesh-discovery` with real processes: what its application sees, may do, and can rely on."""

import http.client
import json
import os
import signal
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from bench import procfs
from tests.e2e.supervised import started
from tests.support.forking import STARTED, WEFT
from tests.support.processes import children, command_line, free_port, listens, read_proc, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.real_processes.released import PROJECT, released_source
from tests.support.waiting import eventually
from weft.api_client.client import ApiClient
from weft_cli.program import run
from weft_instance.supervisor.instance import Instance, Registration
from weft_instance.supervisor.local_lock import holder_pid
from weft_instance.supervisor.other_instances import has_instance_outside
from weft_instance.supervisor.updates import Update, UpdateOutcome, send

MANAGEMENT = "5f0c2c0e-7d0b-4b55-9d6a-0c1f6f3f7a11"
REGISTER = "/v1/agent/service/register"
NAMED = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("content-length", str(len(sys.argv[1])))
        self.end_headers()
        self.wfile.write(sys.argv[1].encode())
    def log_message(*_): pass
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
"""


class Reply(NamedTuple):
    status: int
    body: bytes
    index_seen: int

    @property
    def json(self):
        assert self.status == 200, self.body
        return json.loads(self.body or "null")


def ask(address, path, body=None, *, method="", token="", **headers):
    data = body if body is None or isinstance(body, bytes) else json.dumps(body)
    headers |= {"X-Consul-Token": token} if token else {}
    with closing(http.client.HTTPConnection(address, timeout=120)) as connection:
        connection.request(method or ("GET" if body is None else "PUT"), path, data, headers)
        answer = connection.getresponse()
        return Reply(answer.status, answer.read(), int(answer.headers.get("X-Consul-Index", 0)))


def addresses(reply):
    return [f"{it['Service']['Address']}:{it['Service']['Port']}" for it in reply.json]


def find(view, service, query="", **how):
    """The one address of a service. A busy machine may take longer for a new upstream than the view waits."""

    def found():
        reply = ask(view, f"/v1/health/service/{service}?passing{query}", **how)
        return reply.status == 200 and addresses(reply)

    (address,) = eventually(found, f"the view names {service}")
    return address


def name_at(address):
    with suppress(ConnectionError):
        reply = ask(address, "/")
        return reply.body.decode() if reply.status == 200 else ""
    return ""


def named(name, port):
    return [sys.executable, "-ISc", NAMED, name, str(port)]


@contextmanager
def meshed(dev, name, *flags):
    port = free_port()
    ours = ("--http-addr", dev.http, "--service", name, f"--port={port}", sidecar_port_flag())
    with started([*WEFT, "run", *ours, "--drain-timeout=0", *flags, "--", *named(name, port)]) as both:
        both[1].expect("in service")
        yield both[0]


class Caller:
    """`weft sidecar --mesh-discovery`. The test is its application."""

    def __init__(self, dev, folder, name, *flags):
        self.view, self.state = f"127.0.0.1:{free_port()}", folder / name
        self._lock = f"http://{dev.http} {name}"
        ours = ("--service", name, "--id", name, "--http-addr", dev.http, f"--state-dir={self.state}")
        discovery = ("--mesh-discovery", "--discovery-addr", self.view)
        self.command = [
            *STARTED,
            "sidecar",
            *ours,
            sidecar_port_flag(),
            "--drain-timeout=0",
            *discovery,
            *flags,
        ]

    @property
    def pid(self):
        return holder_pid(self._lock)

    @contextmanager
    def running(self):
        with started(self.command) as (self.first, self.output):
            self.output.expect("in service")
            try:
                yield self
            finally:
                if (pid := self.pid) not in (0, self.first.pid):
                    os.kill(pid, signal.SIGTERM)
                    eventually(lambda: not self.pid, "the successor exits")


@pytest.fixture(scope="module")
def dev():
    with (
        running_dev("--default-intention=deny") as dev,
        meshed(dev, "orders", "--tag=v1"),
        meshed(dev, "billing"),
    ):
        dev.intention("*", "orders", "allow")
        yield dev


@pytest.fixture(scope="module")
def web(dev, tmp_path_factory):
    with Caller(dev, tmp_path_factory.mktemp("state"), "web").running() as caller:
        yield caller


def test_catalog_leads_through_the_sidecar_and_its_intentions(dev, web):
    orders = find(web.view, "orders")
    eventually(lambda: name_at(orders) == "orders", "an allowed call passes")
    eventually(lambda: ask(find(web.view, "billing"), "/").status == 403, "a denied one is refused")
    assert (
        orders
        == find(web.view, "ORDERS")
        == addresses(ask(web.view, "/v1/health/service/orders?cached&tag=v1"))[0]
    )
    assert ask(web.view, "/v1/health/service/orders?tag=v2").json == []
    (row,) = ask(web.view, "/v1/catalog/service/orders").json
    assert f"{row['ServiceAddress']}:{row['ServicePort']}" == orders
    assert row.keys() == dev.ok("GET", "/v1/catalog/service/orders")[0].keys()


def test_other_services_and_routes_pass_through(dev, web):
    ask(web.view, REGISTER, {"Name": "plain", "Address": "127.0.0.9", "Port": 1}).json  # noqa: B018
    for path in (
        "/v1/health/service/plain",
        "/v1/catalog/service/none",
        "/v1/health/service/plain?filter=(",
        "/x",
    ):
        assert ask(web.view, path)[:2] == dev.call("GET", path)
    value = os.urandom(400_000)
    assert ask(web.view, "/v1/kv/a%2Fb%20c%3F", value).json is True
    assert ask(web.view, "/v1/kv/a/b%20c%3F?raw").body == value
    assert (
        ask(web.view, REGISTER, b"{").status
        == ask(web.view, REGISTER, {"Name": "web", "Tags": 1}).status
        == 400
    )


@pytest.mark.parametrize(
    "header", [{"Host": "example.com"}, {"Origin": "http://example.com"}, {"Sec-Fetch-Site": "cross-site"}]
)
def test_web_pages_are_refused(web, header):
    assert ask(web.view, "/v1/status/leader", **header).status == 403


def test_blocking_query_follows_a_service_into_the_mesh_and_out(dev, web):
    def watch(reply, is_wanted):
        while not is_wanted(addresses(reply)):
            woken = ask(web.view, f"/v1/health/service/stock?passing&index={reply.index_seen}&wait=10m")
            reply = reply if woken.status == 503 else woken  # as in `find`
        return reply

    port = free_port()
    outside = [f"127.0.0.1:{port}"]
    dev.intention("web", "stock", "allow")
    dev.ok("PUT", REGISTER, {"Name": "stock", "ID": "outside", "Address": "127.0.0.1", "Port": port})
    before = ask(web.view, "/v1/health/service/stock?passing")
    assert addresses(before) == outside
    with ThreadPoolExecutor() as pool:
        joined = pool.submit(
            watch, before, lambda found: any(not address.startswith("127.0.0.1:") for address in found)
        )
        with meshed(dev, "stock", "--drain-timeout=60s") as stock:
            (upstream,) = {*addresses(joined.result())} - {*outside}
            eventually(lambda: name_at(upstream) == "stock", "the upstream leads to the instance")
            left = pool.submit(watch, joined.result(), lambda found: upstream not in found)
            stock.terminate()
            assert addresses(left.result()) == outside


def test_leaving_instance_warns_if_one_outside_the_mesh_passes(dev):
    registration = Registration(ApiClient(dev.http), Instance("old", "old", 1, sidecar_port=free_port()))
    registration.register()
    registration.report_health(True, "")
    assert not has_instance_outside(registration)
    dev.ok("PUT", REGISTER, {"Name": "old", "ID": "old-outside"})
    assert has_instance_outside(registration)
    registration.announce_leaving()
    for is_healthy, status in ((True, "warning"), (False, "critical")):
        registration.report_health(is_healthy, "")
        assert dev.ok("GET", "/v1/agent/checks")["service:old"]["Status"] == status


def test_change_of_only_the_sidecar_wakes_a_blocking_query(dev, web):
    dev.ok("PUT", REGISTER, {"Name": "late", "Address": "127.0.0.9", "Port": 1})
    before = ask(web.view, "/v1/health/service/late?passing")
    proxy = {"DestinationServiceName": "late", "DestinationServiceID": "late"}
    sidecar = {
        "Kind": "connect-proxy",
        "Name": "p",
        "Port": free_port(),
        "Proxy": proxy,
        "Check": {"TTL": "1h"},
    }
    with ThreadPoolExecutor() as pool:
        woken = pool.submit(
            ask, web.view, f"/v1/health/service/late?passing&index={before.index_seen}&wait=10m"
        )
        dev.ok("PUT", REGISTER, sidecar)
        assert (len(before.json), woken.result().json) == (1, [])
    assert woken.result().index_seen > before.index_seen


@pytest.mark.parametrize("own_id", ["0b9e2f6c", "shop"])
def test_own_registration_is_the_supervised_instance(dev, tmp_path, own_id):
    def is_passing():
        return bool(dev.ok("GET", "/v1/health/connect/shop?passing"))

    def register(instance_id):
        probe = {"HTTP": f"http://shop.invalid:{port}/", "Interval": "1s", "CheckID": "up"}
        own = {"id": instance_id, "name": "shop", "address": "shop.invalid", "port": port}
        return ask(
            view,
            REGISTER,
            own | {"tags": ["b"], "meta": {"k": "v"}, "check": {"ttl": "1h"}, "checks": [probe]},
        )

    port = free_port()
    caller = Caller(dev, tmp_path, "shop", f"--port={port}", "--tag=a")
    view = caller.view
    with started(named("shop", port)), caller.running():
        assert register("earlier run").status == register(own_id).status == 200
        for route, service in (("service", "shop"), ("connect", "shop-sidecar-proxy")):
            (row,) = dev.ok("GET", f"/v1/catalog/{route}/shop")
            assert (row["ServiceID"], row["ServiceTags"], row["ServiceMeta"]) == (
                service,
                ["a", "b"],
                {"k": "v"},
            )
        assert ask(view, f"/v1/agent/service/{own_id}").json["Port"] == port
        assert ask(view, "/v1/agent/services").json[own_id]["ID"] == own_id
        assert ask(view, "/v1/agent/checks").json["up"]["ServiceID"] == own_id
        assert not dev.passing("shop")
        assert ask(view, f"/v1/agent/check/pass/service:{own_id}:1", b"").status == 200
        eventually(is_passing, "its TTL check and its HTTP check pass")
        assert ask(view, f"/v1/agent/service/deregister/{own_id}", b"").status == 200
        assert not dev.passing("shop") and dev.ok("GET", "/v1/catalog/service/shop")
        assert ask(view, REGISTER, {"ID": own_id, "Name": "shop", "Check": {"TTL": "1h"}}).status == 200
        assert not dev.passing("shop")
        assert ask(view, f"/v1/agent/check/update/service:{own_id}", {"Status": "passing"}).status == 200
        eventually(is_passing, "it is back")


def test_ports_and_registration_outlive_crash_update_reload_and_restart(dev, tmp_path):
    def holds():
        eventually(lambda: name_at(orders) == "orders", "the cached port leads to orders")
        assert (find(caller.view, "orders"), find(caller.view, "billing")) == (orders, billing)
        eventually(lambda: ask(billing, "/").status == 403, "the other leads to billing")
        assert ask(caller.view, "/v1/agent/check/pass/service:x", b"").status == 200
        assert "own" in ask(caller.view, "/v1/agent/service/x").json["Tags"]

    caller = Caller(dev, tmp_path, "cart")
    with caller.running():
        orders, billing = find(caller.view, "orders"), find(caller.view, "billing")
        own = {"ID": "x", "Name": "cart", "Tags": ["own"], "Check": {"TTL": "1h"}}
        assert ask(caller.view, REGISTER, own).status == 200
        caller.first.kill()
    with caller.running():
        holds()
        same = {"WEFT_MESH_DISCOVERY": "1", "WEFT_DISCOVERY_ADDR": caller.view}
        assert send(caller.state, Update(same | {"WEFT_TAG": "new"}, "")) is UpdateOutcome.APPLIED
        assert send(caller.state, Update(dict.fromkeys(same, ""), "")) is UpdateOutcome.NEEDS_RESTART
        holds()
        (caller.state / "discovery.json").unlink()  # a hot restart needs no disk
        assert run(["unit", "reload", str(caller.state)]) == 0 and caller.first.wait(60) == 0
        holds()
        assert ask(caller.view, REGISTER, own).status == 200
    assert not dev.ok("GET", "/v1/catalog/service/cart")
    with caller.running():
        holds()


def test_ports_and_registration_outlive_the_proxy_of_a_runner(dev):
    view = f"127.0.0.1:{free_port()}"
    flags = ("--service=basket", f"--http-addr={dev.http}", "--mesh-discovery", f"--discovery-addr={view}")
    with started([*STARTED, "run", *flags, "--log-level=info", sidecar_port_flag(), "sleep", "600"]) as (
        runner,
        output,
    ):
        output.expect("in service")
        orders = find(view, "orders")
        own = {"ID": "x", "Name": "basket", "Tags": ["own"], "Check": {"TTL": "1h"}}
        assert ask(view, REGISTER, own).status == 200
        (proxy,) = (it for it in children(runner.pid) if "sidecar" in command_line(it))
        os.kill(proxy, signal.SIGKILL)
        output.expect("sidecar exited")
        assert name_at(orders) == "orders"  # the connection waits for the next proxy
        assert find(view, "orders") == orders
        assert "own" in ask(view, "/v1/agent/service/x").json["Tags"]


def test_address_and_checks_outlive_an_update_and_a_restart(dev, tmp_path):
    def listed():
        (entry,) = dev.ok("GET", "/v1/health/service/till")
        statuses = {it["CheckID"]: it["Status"] for it in entry["Checks"] if it["ServiceID"]}
        return entry["Service"]["Address"], statuses

    def is_warm():
        return listed()[1]["service:till"] == "passing"

    port = free_port()
    caller = Caller(dev, tmp_path, "till", f"--port={port}")
    checks = [{"CheckID": name, "TTL": "1h", "Status": "passing"} for name in ("well", "sick")]
    checks.append({"CheckID": "probe", "TCP": f"127.0.0.1:{free_port()}", "Interval": "1s"})
    own = {"ID": "x", "Name": "till", "Address": "till.invalid", "Checks": checks}
    statuses = {"service:till": "passing", "well": "passing", "sick": "critical", "probe": "critical"}
    with started(named("till", port)):
        with caller.running():
            if "has not registered itself" not in caller.output.text:  # it may come before "in service"
                caller.output.expect("has not registered itself")
            assert ask(caller.view, REGISTER, own | {"Address": "localhost"}).status == 200
            assert listed()[0] == dev.ok("GET", "/v1/catalog/service/till")[0]["Address"]
            assert ask(caller.view, REGISTER, own).status == 200
            assert ask(caller.view, "/v1/agent/check/fail/sick", b"").status == 200
            same = {"WEFT_MESH_DISCOVERY": "1", "WEFT_DISCOVERY_ADDR": caller.view}
            assert send(caller.state, Update(same | {"WEFT_TAG": "new"}, "")) is UpdateOutcome.APPLIED
            eventually(is_warm, "the supervisor's check passes")
            assert listed() == ("till.invalid", statuses)
        with caller.running():
            eventually(is_warm, "the supervisor's check passes")
            assert listed() == ("till.invalid", statuses)
            assert ask(caller.view, "/v1/agent/service/deregister/x", b"").status == 200
        with caller.running():
            eventually(is_warm, "the supervisor's check passes")
            assert listed()[1] == {"service:till": "passing", "service:till:deregistered": "critical"}
            assert "has not registered itself" not in caller.output.text
            assert ask(caller.view, REGISTER, {"ID": "x", "Name": "till"}).status == 200
            assert listed()[1] == {"service:till": "passing"}


def test_several_registrations_keep_their_ports_and_end_with_the_instance(dev, tmp_path):
    def passing():
        rows = (entry["Service"] for entry in dev.ok("GET", "/v1/health/service/duo?passing"))
        return {row["Port"]: (row["Tags"], row["Weights"]["Passing"]) for row in rows}

    ports = {"http": free_port(), "grpc": free_port()}
    caller = Caller(dev, tmp_path, "duo", *(f"--port={name}={port}" for name, port in ports.items()))
    both = {port: ([name], 3) for name, port in ports.items()}
    with started(named("duo", ports["http"])), started(named("duo", ports["grpc"])):
        with caller.running():
            for name, port in ports.items():
                own = {"ID": name, "Name": "duo", "Port": port, "Tags": [name], "Weights": {"Passing": 3}}
                assert ask(caller.view, REGISTER, own | {"Check": {"TTL": "1h"}}).status == 200
                assert ask(caller.view, f"/v1/agent/check/pass/service:{name}", b"").status == 200
            eventually(lambda: passing() == both, "both pass")
            assert not has_instance_outside(Registration(ApiClient(dev.http), Instance("duo", "duo")))
            for address, enable, is_passing in (
                (caller.view, True, False),
                (caller.view, False, True),
                (dev.http, True, False),
                (caller.view, False, False),  # the operator's stays
                (dev.http, False, True),
            ):
                assert ask(address, f"/v1/agent/service/maintenance/grpc?enable={enable}", b"").status == 200
                assert (ports["grpc"] in passing()) == is_passing and ports["http"] in passing()
        assert not dev.ok("GET", "/v1/catalog/service/duo")
        with caller.running():
            eventually(lambda: passing() == both, "both are restored")
            assert ask(caller.view, "/v1/agent/service/deregister/grpc", b"").status == 200
            assert [*passing()] == [ports["http"]]


def test_check_and_maintenance_belong_to_whoever_made_them(dev, tmp_path):
    def names():
        return {check["CheckID"] for check in dev.ok("GET", "/v1/health/checks/spring")} - {"service:spring"}

    def put(path, body=b""):
        assert ask(caller.view, path, body).status == 200

    caller = Caller(dev, tmp_path, "spring")
    own = {"ID": "x", "Name": "spring", "Check": {"TTL": "1h"}}
    with caller.running():
        put(REGISTER, own)
        put("/v1/agent/service/maintenance/x?enable=true")
        assert names() == {"service:x", "service:x:maintenance"}
        dev.ok("PUT", "/v1/agent/check/register", {"Name": "disk", "ServiceID": "spring", "TTL": "1h"})
        dev.ok("PUT", "/v1/agent/service/maintenance/spring?enable=true")
        operators = {"disk", "_service_maintenance:spring"}
        assert ask(caller.view, "/v1/agent/service/x").json["ID"] == "x"
        assert [*ask(caller.view, "/v1/agent/services?filter=ID==x").json] == ["x"]
        health = json.loads(ask(caller.view, "/v1/agent/health/service/id/x").body)
        assert {health["Service"]["ID"], *(check["ServiceID"] for check in health["Checks"])} == {"x"}
        assert ask(caller.view, "/v1/agent/health/service/id/x?format=text").body == b"maintenance"
        put("/v1/agent/service/deregister/x")
        assert ask(caller.view, "/v1/agent/service/x").status == 404
        put(f"{REGISTER}?replace-existing-checks=true", own)
        put("/v1/agent/service/maintenance/x?enable=false")
        assert names() == {"service:x", *operators}
    (caller.state / "discovery.json").unlink()
    with caller.running():
        assert names() == operators
    dev.ok("PUT", "/v1/agent/service/deregister/spring")


def test_run_names_the_view_and_takes_a_declared_upstream(dev):
    port = free_port()
    program = ["sh", "-c", 'echo "at $CONSUL_HTTP_ADDR ssl $CONSUL_HTTP_SSL."; exec sleep 600']
    flags = ("--http-addr", dev.http, "--service=job", f"--upstream=orders={port}", sidecar_port_flag())
    command = [*WEFT, "run", *flags, "--mesh-discovery", "--", *program]
    with started(command, env=os.environ | {"CONSUL_HTTP_SSL": "true"}) as (_, output):
        output.expect(" ssl false.")
        found = find(output.text.partition(" ssl false.")[0].split()[-1], "orders")
        assert name_at(found) == name_at(f"127.0.0.1:{port}") == "orders"


def test_each_worker_serves_the_rows(dev, tmp_path):
    with Caller(dev, tmp_path, "busy", "--workers=2").running() as caller:
        orders = find(caller.view, "orders")
        assert {name_at(orders) for _ in range(20)} == {"orders"}


def test_port_that_the_previous_release_has_named_outlives_its_hot_restart_and_a_restart(dev, tmp_path):
    (installed := tmp_path / "installed").symlink_to(released_source(tmp_path))
    start = f"import sys; sys.path.insert(0, {str(installed)!r}); from weft.cli import main; sys.exit(main())"
    caller = Caller(dev, tmp_path, "old-cart")
    caller.command[: len(STARTED)] = [sys.executable, "-c", start]
    with caller.running():
        old = find(caller.view, "orders")
        installed.unlink()
        installed.symlink_to(PROJECT)
        assert run(["unit", "reload", str(caller.state)]) == 0 and caller.first.wait(60) == 0
        assert name_at(old) == name_at(find(caller.view, "orders")) == "orders"
    with caller.running():
        assert name_at(old) == "orders"


def test_rows_of_a_peer_lead_there(dev, web):
    with running_dev("--datacenter=dc2", "--default-intention=deny") as west, meshed(west, "pay"):
        token = west.ok("POST", "/v1/peering/token", {"PeerName": "east"})["PeeringToken"]
        dev.ok("POST", "/v1/peering/establish", {"PeerName": "west", "PeeringToken": token})
        exported = [{"Name": "pay", "Consumers": [{"Peer": "east"}]}]
        west.ok("PUT", "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": exported})
        sources = [{"Name": "web", "Peer": "east", "Action": "allow"}]
        west.ok("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "pay", "Sources": sources})
        pay = find(web.view, "pay", "&peer=west")
        assert find(web.view, "pay", "&dc=west") == find(web.view, "pay", "&dc=west&cached") == pay
        eventually(lambda: name_at(pay) == "pay", "the row leads to the peer")
        assert ask(web.view, "/v1/health/service/pay?dc=north").status == 500
        assert ask(web.view, "/v1/health/service/pay?passing").json == []
        failover = {"*": {"Targets": [{"Peer": "west"}]}}
        dev.intention("web", "pay", "allow")
        dev.ok("PUT", "/v1/config", {"Kind": "service-resolver", "Name": "pay", "Failover": failover})
        eventually(lambda: name_at(find(web.view, "pay")) == "pay", "the fail-over's row leads there")
        with meshed(west, "pay"):
            eventually(lambda: len(ask(web.view, "/v1/health/service/pay?passing").json) == 2, "it has two")
            both = addresses(ask(web.view, "/v1/health/service/pay?peer=west"))
        eventually(lambda: [*map(name_at, both)] == ["pay"] * 2, "one stands in for the other")


@pytest.mark.long
def test_time_for_a_burst_of_look_ups_grows_linearly(tmp_path):
    def register(name):
        rows = []
        for number in range(20):
            own = f"{name}-{number}"
            proxy = {"DestinationServiceName": name, "DestinationServiceID": own}
            rows.append({"ID": own, "Service": name, "Port": 9000 + number, "Tags": ["v1"]})
            rows.append(
                {"ID": f"{own}-p", "Service": f"{name}-p", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
            )
        dev.ok(
            "PUT", "/v1/txn", [{"Service": {"Verb": "set", "Node": "far", "Service": row}} for row in rows]
        )

    def cpu_s_for(count):
        with Caller(dev, tmp_path, f"web{count}").running() as caller, ThreadPoolExecutor(count) as pool:
            pids = [caller.pid, *children(caller.pid)]
            cpu_s, memory_mb, began = (
                sum(map(procfs.cpu_s, pids)),
                sum(map(procfs.rss_mb, pids)),
                time.monotonic(),
            )
            replies = pool.map(
                lambda name: ask(caller.view, f"/v1/health/service/{name}?passing"), names[:count]
            )
            assert len({address for reply in replies for address in addresses(reply)}) == 20 * count
            cpu_s, memory_mb = sum(map(procfs.cpu_s, pids)) - cpu_s, sum(map(procfs.rss_mb, pids)) - memory_mb
            print(f"{count}: {time.monotonic() - began:.1f} s, {cpu_s:.2f} s of CPU, +{memory_mb:.0f} MB")
            return cpu_s

    names = [f"s{number}" for number in range(200)]
    with running_dev() as dev:
        dev.ok("PUT", "/v1/catalog/register", {"Node": "far", "Address": "127.0.0.9"})
        for name in names:
            register(name)
        few, _, many = map(cpu_s_for, (25, 100, 200))
    assert many < 3 * 8 * few  # a square would be 64 times as much


@pytest.mark.long
def test_services_come_and_go_beside_one_whose_address_is_held(dev, tmp_path):
    def look_up(name):
        proxy = {"DestinationServiceName": name, "DestinationServiceID": name}
        sidecar = {
            "ID": f"{name}-p",
            "Service": f"{name}-p",
            "Kind": "connect-proxy",
            "Port": 1,
            "Proxy": proxy,
        }
        for row in {"ID": name, "Service": name, "Port": 9000}, sidecar:
            dev.ok("PUT", "/v1/catalog/register", {"Node": "preview", "Address": "127.0.0.9", "Service": row})
        (address,) = addresses(ask(caller.view, f"/v1/health/service/{name}"))
        assert address.startswith("127.") and not address.startswith("127.0.")

    descriptors = []
    with Caller(dev, tmp_path, "router").running() as caller, ThreadPoolExecutor(8) as pool:
        held = find(caller.view, "orders")
        for wave in range(4):
            list(pool.map(look_up, (f"preview-{wave}-{number}" for number in range(150))))
            dev.ok("PUT", "/v1/catalog/deregister", {"Node": "preview"})
            descriptors.append(len([*Path(f"/proc/{caller.pid}/fd").iterdir()]))
        assert name_at(held) == "orders"
    assert descriptors[-1] < descriptors[1] + 100


def test_taken_address_is_refused(dev, web, tmp_path):
    with started([*Caller(dev, tmp_path, "second").command, f"--discovery-addr={web.view}"]) as (
        process,
        output,
    ):
        assert f"cannot listen on {web.view}" in output.whole() and process.wait(60) == 1


def test_without_the_flag_nothing_of_it_is_loaded(dev, web):
    with meshed(dev, "lean") as supervisor:
        assert "aiohttp" not in read_proc(supervisor.pid, "maps")
    assert "aiohttp" in read_proc(web.pid, "maps")


def test_application_has_only_the_rights_of_its_own_token_and_keeps_its_ports_in_an_outage(tmp_path):
    def token(rules):
        name = f"p{free_port()}"
        ask(dev.http, "/v1/acl/policy", {"Name": name, "Rules": rules}, token=MANAGEMENT).json  # noqa: B018
        return ask(dev.http, "/v1/acl/token", {"Policies": [{"Name": name}]}, token=MANAGEMENT).json[
            "SecretID"
        ]

    (secret := tmp_path / "token").touch(0o600)
    secret.write_text(MANAGEMENT)
    with ExitStack() as stack:
        flags = ("--acl", f"--management-token-file={secret}", "--default-intention=allow")
        dev = stack.enter_context(running_dev(*flags))
        stack.enter_context(meshed(dev, "orders", f"--token-file={secret}"))
        caller = stack.enter_context(Caller(dev, tmp_path, "web", f"--token-file={secret}").running())
        view = caller.view
        reader = token('service "orders" { policy = "read" } node_prefix "" { policy = "read" }')
        writer = token('service "web" { policy = "write" }')
        orders = find(view, "orders", token=reader)  # although it may not read the sidecar
        assert orders not in addresses(ask(dev.http, "/v1/health/service/orders", token=reader))
        assert addresses(ask(view, f"/v1/health/service/orders?token={reader}")) == [orders]
        assert ask(view, "/v1/health/service/orders").json == []
        own = {"ID": "x", "Name": "web", "Tags": ["own"], "Check": {"TTL": "1h"}}
        assert ask(view, REGISTER, own, token=writer).status == 200
        before = ask(dev.http, "/v1/health/service/web", token=MANAGEMENT).json[0]["Service"]
        for path, body in (
            (REGISTER, own | {"Tags": ["other"]}),
            ("/v1/agent/check/register", {"Name": "c", "ServiceID": "x", "TTL": "1h"}),
            ("/v1/agent/check/pass/service:x", b""),
            ("/v1/agent/check/deregister/service:x", b""),
            ("/v1/agent/service/maintenance/x?enable=true", b""),
            ("/v1/agent/service/deregister/x", b""),
            ("/v1/kv/a", b"1"),
            ("/v1/acl/tokens", None),
        ):
            assert ask(view, path, body).status == ask(view, path, body, token=reader).status == 403, path
        assert ask(dev.http, "/v1/health/service/web", token=MANAGEMENT).json[0]["Service"] == before
        assert before["Tags"] == ["own"]
        with socket.create_connection(view.split(":")) as malformed:
            malformed.sendall(f"GET /?token={reader} \x01 HTTP/1.1\r\n\r\n".encode())
            assert b" 400 " in malformed.recv(99)
        dev.process.stop()
        assert ask(view, f"/v1/health/service/orders?token={reader}").status == 503
        assert name_at(orders) == "orders"
        caller.first.terminate()
        assert reader not in caller.output.whole() and not listens(int(view.split(":")[1]))
