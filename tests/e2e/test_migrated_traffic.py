"""What a plan says, as callers see it: a migrated mesh on a machine of its own."""

import json
from collections import Counter

import pytest

from tests.support.machines.hosts import lan
from tests.support.plugins import external_programs
from tests.support.refusals import id_in
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer("curl")]
WEB, TESTER = 2001, 2002
APPLICATION = """
import os, sys, threading, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Named(BaseHTTPRequestHandler):
    def do_GET(self):
        while self.path == "/held" and not os.path.exists("released"):
            time.sleep(0.1)
        body = f"{self.server.name} {self.path}".encode()
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%b" % (len(body), body))
ThreadingHTTPServer.request_queue_size = 64
for name, host, port in (it.split(":") for it in sys.argv[1:]):
    server = ThreadingHTTPServer((host, int(port)), Named)
    server.name = name
    threading.Thread(target=server.serve_forever).start()
"""
MESH = """
{apiVersion: v1, kind: Service, metadata: {name: reviews}, spec: {selector: {app: reviews},
  ports: [{name: http, port: 80, targetPort: 9001}, {name: http-admin, port: 81, targetPort: 9011}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: reviews, namespace: staging},
  spec: {selector: {app: reviews}, ports: [{name: http, port: 80, targetPort: 9002}]}}
---
{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: reviews},
  spec: {host: reviews, trafficPolicy: {connectionPool: {tcp: {maxConnections: 10}}}}}
---
{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: pay},
  spec: {hosts: [pay.example], ports: [{name: http, number: 80, protocol: HTTP}], resolution: STATIC,
    endpoints: [{address: 10.0.0.1, ports: {http: 9003}}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: pay},
  spec: {hosts: [pay.example], http: [{rewrite: {uri: /v2/}, route: [{destination: {host: pay.example}}]}]}}
"""
WORKLOAD = """---
{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: %s, namespace: %s},
  spec: {labels: {app: %s}}}
"""
WORKLOADS = {"reviews": "default", "web": "default", "tester": "staging"}


def call(vm, uid, url):
    """The resolver searches the caller's namespace, as in a pod."""
    domain = f"{'staging' if uid == TESTER else 'default'}.svc.cluster.local"
    return vm.run(
        f"LOCALDOMAIN={domain} setpriv --reuid {uid} curl -qs -m 20 http://{url} || echo failed"
    ).strip()


def answers(vm, typed):
    return vm.run(f"{typed} >/dev/null 2>&1 && echo yes || true")


@pytest.fixture(scope="module")
def vm(tmp_path_factory):
    external_programs.require("nft")
    with lan(tmp_path_factory.mktemp("lan")) as machines:
        vm = machines.host("vm")
        workloads = [*WORKLOADS.items(), ("reviews", "staging")]
        vm.write("/root/mesh.yaml", MESH + "".join(WORKLOAD % (it, where, it) for it, where in workloads))
        vm.write("/root/app.py", APPLICATION)
        vm.write("/etc/resolv.conf", "nameserver 127.0.0.1\n", 0o644)
        vm.start("python app.py default:127.0.0.1:9001 staging:127.0.0.1:9002 pay:10.0.0.1:9003")
        vm.start("python app.py admin:127.0.0.1:9011")
        vm.run("weft migrate istio mesh.yaml --offline --out moved")
        vm.start("weft dev --dns-port 53 $(sed 's/^/--dns-alias /' moved/aliases.txt)")
        eventually(lambda: answers(vm, "curl -sf 127.0.0.1:8500/v1/connect/ca/roots"), "the registry serves")
        accept = id_in(vm.run("weft migrate istio mesh.yaml"))
        vm.run(f"weft migrate istio mesh.yaml --apply --accept {accept}")
        vm.start("weft gateway egress")
        for name in ("reviews", "reviews.staging", "web", "tester.staging"):
            vm.run(f"weft services register moved/services/{name}.json --credential {name}.credential")
            vm.start(f"weft sidecar --credential {name}.credential")
        for name, uid in (("web", WEB), ("tester.staging", TESTER)):
            proxy = json.loads(vm.run(f"cat moved/services/{name}.json"))["Service"]["Connect"][
                "SidecarService"
            ]["Proxy"]
            port = proxy.get("TransparentProxy", {}).get("OutboundListenerPort", 15001)
            vm.start(
                f"weft redirect hold --service {name} --user {uid} --sidecar-user 0 --redirect-port {port}"
            )
        yield vm


def test_short_service_name_resolves_in_caller_namespace(vm):
    eventually(lambda: call(vm, WEB, "reviews/") == "default /", "web calls")
    eventually(lambda: call(vm, TESTER, "reviews/") == "staging /", "the tester calls")
    for host in ("reviews.default", "reviews.default.svc", "reviews.default.svc.cluster.local"):
        eventually(lambda host=host: call(vm, TESTER, f"{host}/") == "default /", host)


def test_migrated_service_is_reachable_only_on_declared_ports(vm):
    eventually(lambda: call(vm, WEB, "reviews:80/") == "default /", "web calls")
    eventually(lambda: call(vm, WEB, "reviews:81/") == "admin /", "web calls the second port")
    assert call(vm, WEB, "reviews:82/") == "failed"


def test_external_host_is_routed_through_gateway(vm):
    eventually(lambda: call(vm, WEB, "pay.example/x") == "pay /v2/x", "the gateway carries the call")


def test_concurrency_limit_admits_10_of_50_requests(vm):
    def statuses():
        return Counter(vm.run("cat statuses").split())

    eventually(lambda: call(vm, WEB, "reviews/") == "default /", "web calls")
    vm.run("touch statuses")
    one = f"setpriv --reuid {WEB} curl -qs -o /dev/null -w '%{{http_code}}\\n' http://reviews.default/held"
    vm.start(f"for n in $(seq 50); do {one} >> statuses & done; wait")
    eventually(lambda: statuses()["503"] >= 40, "the sidecar refuses what is above the limit")
    vm.run("touch released")
    eventually(lambda: statuses().total() == 50, "all have their answers")
    assert statuses() == {"200": 10, "503": 40}


def test_services_migrated_from_consul_keep_heartbeats_names_and_metrics(tmp_path):
    def put(port, path, body=None):
        data = json.dumps(body) if body else ""
        return vm.run(
            f"curl -s -o /dev/null -w '%{{http_code}}' -XPUT -d '{data}' 127.0.0.1:{port}/v1/{path}"
        )

    consul, dig = external_programs.require("consul"), external_programs.require("dig")
    with lan(tmp_path) as machines:
        vm = machines.host("vm")
        vm.run(f"install {consul} consul")
        for name, port, more in (
            ("server", 7500, "-server -bootstrap"),
            ("client", 7600, "-retry-join 10.0.0.1:7501"),
        ):
            ports = {"http": port, "serf_lan": port + 1, "server": port + 2, "serf_wan": -1, "dns": -1}
            config = {"disable_update_check": True, "ports": ports, "connect": {"enabled": True}}
            config |= {"bind_addr": "10.0.0.1", "data_dir": name}
            vm.write(f"/root/{name}.json", json.dumps(config))
            vm.start(f"CHECKPOINT_DISABLE=1 ./consul agent -node {name} -config-file {name}.json {more}")
        vm.start("weft dev")
        eventually(
            lambda: answers(vm, "curl -sf 127.0.0.1:7600/v1/catalog/nodes | grep client"), "the client joins"
        )
        sidecar = {"Proxy": {"Config": {"envoy_prometheus_bind_addr": "127.0.0.1:9102"}}}
        web = {"Name": "web", "Port": 8080, "Check": {"TTL": "30s"}, "Connect": {"SidecarService": sidecar}}
        assert put(7600, "agent/service/register", web) == "200"
        assert (
            put(
                7600,
                "catalog/register",
                {"Node": "rds", "Address": "10.0.0.77", "Service": {"Service": "db"}},
            )
            == "200"
        )
        eventually(lambda: answers(vm, "curl -sf 127.0.0.1:8500/v1/connect/ca/roots"), "Weft serves")

        typed = "weft migrate consul --consul-addr 127.0.0.1:7500 --agent 127.0.0.1:7600"
        assert "Weft matches the plan." in vm.run(f"{typed} --apply --out moved")
        assert vm.run(f"{dig} +short -p 8600 @127.0.0.1 db.service.consul") == "10.0.0.77\n"
        vm.run("weft services register moved/services/client/web.json")
        assert put(8500, "agent/check/pass/service:web") == "200"
        vm.start("weft connect envoy --sidecar-for web")
        eventually(
            lambda: answers(vm, "curl -sf 127.0.0.1:9102/metrics | grep envoy_"), "Envoy serves its metrics"
        )
