"""A datacenter moves from Consul to Weft, service by service, while its callers keep calling."""

import base64
import http.client
import json
import signal
import threading
from collections import Counter
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import dns.message
import dns.query
import pytest

from tests.support.other_programs.consul import ENVOY, REAL, Side, flags
from tests.support.processes import Processes, free_port
from tests.support.waiting import eventually
from weft_cli.program import run

SERVICES, KEYS = 200, 5_000
HAS_ROUTES = not REAL or ENVOY  # Consul's built-in proxy only copies bytes
PATH = "/v/x" if HAS_ROUTES else "/x"  # a second pass through the router would make it /v/v/x


def call(port):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request("GET", "/x")
        answer = connection.getresponse()
        return answer.read().decode() if answer.status == 200 else f"failed: {answer.status}"
    except (OSError, http.client.HTTPException) as error:
        return f"failed: {error!r}"
    finally:
        connection.close()


class Caller(threading.Thread):
    """Counts the answers of an upstream, from the first good one on. It repeats no call."""

    def __init__(self, stack, port):
        super().__init__()
        self.port, self.answers, self._over = port, Counter(), threading.Event()
        eventually(lambda: not call(port).startswith("failed"), "the first call succeeds")
        self.start()
        stack.callback(self.stop)

    def run(self):
        while not self._over.wait(0.01):
            self.answers[call(self.port)] += 1

    def reaches(self, name):
        before = self.answers[f"{name} {PATH}"]
        eventually(lambda: self.answers[f"{name} {PATH}"] > before + 50, (name, self.answers))

    def stop(self):
        self._over.set()
        self.join()


def application(stack, name):
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            body = f"{name} {self.path}".encode()
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

        def handle(self):
            with suppress(ConnectionError):
                super().handle()

    server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
    threading.Thread(target=server.serve_forever).start()
    stack.callback(server.shutdown)
    return server.server_port


def start(side, service, name, port=0):
    """An instance with its proxy. Returns the port at which it calls `orders`, and the proxy."""
    upstream, public = free_port(), free_port()
    upstreams = [] if port else [{"DestinationName": "orders", "LocalBindPort": upstream}]
    check = {"TCP": f"127.0.0.1:{public}", "Interval": "1s"}
    sidecar = {"Address": "127.0.0.1", "Port": public, "Checks": [check], "Proxy": {"Upstreams": upstreams}}
    body = {"ID": name, "Name": service, "Address": "127.0.0.1", "Port": port, "Meta": {"version": "v1"}}
    side.put("agent/service/register", body | {"Connect": {"SidecarService": sidecar}})
    return upstream, side.start_proxy(f"{name}-sidecar-proxy")


def fill(consul):
    """Returns the secret of each service's token."""
    secrets = {}
    for number in range(SERVICES):
        name, port = f"s{number}", free_port()
        sidecar = {"Port": free_port(), "Checks": [{"TTL": "1h"}]}
        consul.put(
            "agent/service/register", {"Name": name, "Port": port, "Connect": {"SidecarService": sidecar}}
        )
        consul.allow(name, f"s{(number + 1) % SERVICES}")
        consul.put("acl/policy", {"Name": name, "Rules": f'key_prefix "{name}/" {{ policy = "read" }}'})
        grants = {"Policies": [{"Name": name}], "ServiceIdentities": [{"ServiceName": name}]}
        secrets[name] = consul.put("acl/token", grants)["SecretID"]
    for first in range(0, KEYS, 50):
        rows = (
            {"Key": f"s{it % SERVICES}/{it}", "Flags": it, "Value": base64.b64encode(it.to_bytes(3)).decode()}
            for it in range(first, first + 50)
        )
        consul.put("txn", [{"KV": {"Verb": "set", **it}} for it in rows])
    consul.allow("orders", "web")
    subsets = {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")}
    route = {
        "Match": {"HTTP": {"PathPrefix": "/"}},
        "Destination": {"ServiceSubset": "v1", "PrefixRewrite": "/v/"},
    }
    entries = {
        "defaults": {"Protocol": "http"},
        "resolver": {"Subsets": subsets},
        "router": {"Routes": [route]},
    }
    for kind, fields in entries.items() if HAS_ROUTES else ():
        consul.put("config", {"Kind": f"service-{kind}", "Name": "orders", **fields})
    return secrets


def resolves(side, service):
    query = dns.message.make_query(f"{service}.service.consul", "A")
    return bool(dns.query.udp(query, "127.0.0.1", timeout=30, port=side.dns).answer)


def keys(api):
    return [(it["Key"], it["Flags"], it["Value"]) for it in api.get("/v1/kv/", recurse="")]


@pytest.mark.long
def test_migration_from_consul_under_load_fails_no_request(tmp_path, capsys):
    def migrate(*words):
        capsys.readouterr()
        code, told = run(["migrate", *words, *flags(consul, weft)]), capsys.readouterr()
        assert code == 0, told.out.rpartition("Changes")[2][:2000] + told.err
        return told.out

    with Processes(tmp_path) as processes, ExitStack() as stack:
        consul, weft = Side(processes, tmp_path, "consul"), Side(processes, tmp_path, "weft")
        secrets = fill(consul)
        _, old_orders = start(consul, "orders", "orders-old", application(stack, "old"))
        old_web = Caller(stack, start(consul, "web", "web-old")[0])

        found = json.loads(migrate("consul", "--apply", "--format=json"))
        stored = {it["Kind"]: it["Stored"] for it in found["Balances"]}
        assert (stored["key"], stored["policy"], stored["service-intentions"]) == (
            KEYS,
            SERVICES,
            SERVICES + 1,
        )
        assert len(found["Definitions"]) == SERVICES + 2
        assert not any(it["LeftOut"] for it in found["Read"])
        assert keys(weft.api) == keys(consul.api)
        for name, secret in list(secrets.items())[::20]:
            assert keys(weft.api.with_token(secret)) == keys(consul.api.with_token(secret))
            for destination in ("s0", "s19", "s199"):
                pair = {"source": name, "destination": destination}
                assert (
                    len(
                        {
                            it.api.get("/v1/connect/intentions/check", **pair)["Allowed"]
                            for it in (consul, weft)
                        }
                    )
                    == 1
                )

        bridge = processes.start_weft(
            "bridge", "migrate", "bridge", *flags(consul, weft), "--apply", "--accept", "bridge",
            "--interval=1s", "--first-port=10000", f"--consul-proxy={consul.proxy_command}",
        )  # fmt: skip
        eventually(lambda: "is running" in bridge.log.read_text() or bridge.exit_code, "the bridge starts")
        assert bridge.exit_code is None, bridge.said()
        new_web = Caller(stack, start(weft, "web", "web-new")[0])
        new_web.reaches("old")
        strangers = [start(consul, "spy", "spy-old")[0], start(weft, "guest", "guest-new")[0]]
        eventually(
            lambda: resolves(weft, "s7") and resolves(consul, "guest"), "each side has the other's names"
        )
        eventually(
            lambda: call(strangers[1]) == "failed: 403", "the gateway denies a caller without an intention"
        )

        start(weft, "orders", "orders-new", application(stack, "new"))
        new_web.reaches("new")
        old_web.reaches("new")
        for name in ("orders-old-sidecar-proxy", "orders-old"):
            consul.api.call("PUT", f"/v1/agent/service/maintenance/{name}", {"enable": "true"})
        old_web.reaches("new")
        consul.put("agent/service/deregister/orders-old")
        eventually(lambda: not weft.api.get("/v1/catalog/service/orders-via-consul"), "the lane closes")
        old_orders.signal(signal.SIGTERM)
        old_web.reaches("new")
        assert call(strangers[0]).startswith("failed")
        assert "Items written: 0. Weft matches the plan." in migrate("consul", "--apply")
        assert run(["migrate", "bridge", "--remove", "--apply", *flags(consul, weft)]) == 2  # it still runs

        old_web.stop()
        bridge.signal(signal.SIGTERM)
        assert bridge.wait(90) == 0
        log = bridge.log.read_text()
        assert (
            log.count("write service-intentions/s7-via-consul")
            == log.count("write service-resolver/s7\n")
            == 1
        )
        migrate("bridge", "--remove", "--apply")
        new_web.reaches("new")
        new_web.stop()
        paths = (
            "catalog/nodes",
            "agent/services",
            "connect/intentions",
            "config/service-resolver",
            "config/service-defaults",
        )
        left = json.dumps([side.api.get(f"/v1/{it}") for side in (consul, weft) for it in paths])
        assert "-via-" not in left and "mesh-bridge" not in left
        print(migrate("consul", "--check"), "From Consul:", old_web.answers, "From Weft:", new_web.answers)
        assert set(old_web.answers) == set(new_web.answers) == {f"old {PATH}", f"new {PATH}"}
