"""Prometheus and a collector watch a mesh from another machine, set up as the manual says.

web calls orders, and orders calls stock. Only the agent of vm1 serves HTTPS.
"""

import json
import math
import re
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from types import SimpleNamespace
from urllib.parse import urlencode

import pytest

from tests.support.data_plane.ingress import SHOP, gateway, listener
from tests.support.identity.external_ca import ExternalAuthority, pem
from tests.support.machines.hosts import lan
from tests.support.plugins import external_programs
from tests.support.plugins.own_network import outside
from tests.support.real_processes.logs import json_lines
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = [*map(pytest.mark.peer, ("prometheus", "curl", "openssl"))]

WAIT_S = 120
ROOT = "export WEFT_HTTP_TOKEN_FILE=data/keys/management.token;"
RULES = (PROJECT / "monitoring/prometheus/rules.yml").read_text()
DASHBOARDS = sorted((PROJECT / "monitoring/grafana/dashboards").glob("*.json"))
SET_UP = (PROJECT / "docs/run/monitor.md").read_text()
MAKE_TOKEN = re.findall(r"^(weft acl policy create .*\n.*) --format json", SET_UP, re.M)[0]
CONFIG = re.findall(r"prometheus.yml <<'END'\n(.*?)\nEND", SET_UP, re.S)[0]
(HTTPS_FLAGS,) = re.findall(
    r"```sh\n(.*?)\n```", (PROJECT / "docs/operating/monitoring.md").read_text(), re.S
)
CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=vm1 "
    "-addext subjectAltName=IP:10.0.0.2 -keyout agent-key.pem -out agent.pem"
)
TO_ORDERS, TO_STOCK = 7001, 7002  # web's upstreams; no intention allows the second
TO_WEB = 7004  # web calls itself, over TCP
TRAFFIC = f"curl -s 127.0.0.1:{TO_ORDERS}/{{a,b,fail}} 127.0.0.1:{{{TO_STOCK},{TO_WEB}}} >/dev/null"
GRPC_CALL = (  # the application speaks no gRPC, so it fails
    "curl -s -m 5 --http2-prior-knowledge -H 'content-type: application/grpc' -d '' "
    f"127.0.0.1:{TO_ORDERS}/shop.Orders/Get >/dev/null"
)
PARENT = "00f067aa0ba902b7"


def get(host, port, path, **headers):
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        try:
            connection.sock = host.connect(port)
        except ConnectionRefusedError:
            return 0, b""
        connection.request("GET", path, headers=headers)
        answer = connection.getresponse()
        return answer.status, answer.read()


def ask(mesh, path, **query):
    """Prometheus's answer, or nothing while it starts."""
    status, body = get(mesh.watcher, 9090, f"/api/v1/{path}?{urlencode(query)}")
    assert status in (0, 200, 503), body
    return json.loads(body)["data"] if status == 200 else {}


def values(mesh, expr, label="instance"):
    rows = ask(mesh, "query", query=expr).get("result", ())
    return {it["metric"].get(label): value for it in rows if math.isfinite(value := float(it["value"][1]))}


def await_data(mesh, expr):
    return eventually(lambda: values(mesh, expr), f"data for {expr}", WAIT_S)


def write_defaults(server, **more):
    entry = {
        "Kind": "proxy-defaults",
        "Name": "global",
        "Config": {"protocol": "http", "method_metrics": True},
        **more,
    }
    server.write("/root/defaults.json", json.dumps(entry))
    server.run(f"{ROOT} weft config write defaults.json")


def start_services(server, vm1, vm2):
    vm1.run(CERTIFICATE)
    for vm, services, flags in ((vm1, "web", HTTPS_FLAGS), (vm2, "orders --service stock", "")):
        admit = f"weft join-token create --node {vm.name} --service {services}"
        vm.write("/root/join", server.run(f"{ROOT} {admit}"))
        vm.start(f"weft agent --data-dir data --join-token-file join --server {server.address} {flags}")
    write_defaults(server)
    limit = {"Kind": "service-defaults", "Name": "orders", "MaxInboundRequests": 100}
    server.write("/root/limit.json", json.dumps(limit))
    server.write("/root/tcp.json", json.dumps({"Kind": "service-defaults", "Name": "web", "Protocol": "tcp"}))
    server.run(f"{ROOT} weft config write limit.json && weft config write tcp.json")
    server.run(f"{ROOT} weft intention create web web")
    upstreams = f"--upstream orders={TO_ORDERS} --upstream stock={TO_STOCK} --upstream web={TO_WEB}"
    server.run(f"{ROOT} weft intention create web orders && weft intention create orders stock")
    for vm, name, port, flags, following in (
        (vm1, "web", 8000, upstreams, ""),
        (vm2, "orders", 8001, "--upstream stock=7003 --workers 2", 7003),
        (vm2, "stock", 8002, "", ""),
    ):
        eventually(lambda vm=vm: get(vm, 8500, "/v1/status/leader")[0] == 200, "an agent", WAIT_S)
        app = f"python -m tests.e2e.relay_app {port} {following}"
        vm.start(f"weft run --service {name} --port {port} {flags} -- {app}")


def start_prometheus(server, vm1, watcher):
    made = server.run(f"{ROOT} {MAKE_TOKEN} --format json")
    watcher.write("/root/metrics.token", re.search(r'"SecretID": *"(.*?)"', made)[1])
    watcher.write("/root/ca.pem", server.run("cat data/keys/ca.pem") + vm1.run("cat agent.pem"))
    watcher.write("/root/rules.yml", RULES)
    watcher.write("/root/prometheus.yml", CONFIG.replace("15s", "2s"))
    flags = "--config.file=prometheus.yml --storage.tsdb.path=tsdb --enable-feature=exemplar-storage"
    watcher.start(f"{external_programs.require('prometheus')} {flags}")


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with lan(tmp_path_factory.mktemp("lan")) as network:
        server, vm1, vm2, watcher, west = map(network.host, ("s1", "vm1", "vm2", "watcher", "west"))
        for host, flags in ((server, "--snapshot-dir snapshots"), (west, "--datacenter west")):
            host.start(f"weft server --init --data-dir data --bind {host.address} {flags}")
        for host in (server, west):
            host.run("until test -e data/keys/agents.join; do sleep 0.2; done", timeout_s=WAIT_S)
        start_services(server, vm1, vm2)
        start_prometheus(server, vm1, watcher)
        server.write("/root/invitation", west.run(f"{ROOT} weft peering invite dc1"))
        server.run(f"{ROOT} weft peering accept - <invitation")
        eventually(lambda: get(vm1, TO_ORDERS, "/")[0] == 200, "a call through three services", WAIT_S)
        vm1.start(f"for _ in $(seq 2000); do {TRAFFIC}; sleep 0.5; done")
        yield SimpleNamespace(server=server, vm1=vm1, vm2=vm2, watcher=watcher, west=west)


def test_prometheus_discovery_lists_every_process(mesh):
    await_data(mesh, "sum(up) == 5")
    found = {
        it["labels"]["instance"]: (it["labels"]["job"], it["discoveredLabels"]["__address__"])
        for it in ask(mesh, "targets")["activeTargets"]
    }
    assert {re.sub(r"-.*", "", name): it for name, it in found.items()} == {
        "dc1/s1": ("weft-server", "10.0.0.1:8501"),
        "dc1/vm1": ("weft-agent", "10.0.0.2:8501"),
        "dc1/vm1/web": ("weft-sidecar", "10.0.0.2:8501"),
        "dc1/vm2/orders": ("weft-sidecar", "10.0.0.1:8501"),
        "dc1/vm2/stock": ("weft-sidecar", "10.0.0.1:8501"),
    }


def test_scrape_targets_require_token_and_serve_text_format(mesh):
    await_data(mesh, "sum(up) == 5")
    for target in ask(mesh, "targets")["activeTargets"]:
        curl = f"curl -s --cacert ca.pem '{target['scrapeUrl']}'"
        assert mesh.watcher.run(curl).startswith("Permission denied")
        page = mesh.watcher.run(f'{curl} -H "X-Consul-Token: $(cat metrics.token)"')
        assert "\n# TYPE weft_build_info gauge\n" in page


def await_metrics_of(mesh, text):
    """An `or` would hide a wrong name from a test of the whole query."""
    for name in set(re.findall(r"[\w:]*\b(?:weft|consul|process)_[\w:]+", text)):
        await_data(mesh, f"last_over_time({name}[5m])")


def draws(mesh, target):
    """Whether a query gives numbers with the labels of its legend."""
    labels = re.findall(r"{{(\w+)}}", target.get("legendFormat", ""))
    # Nothing is denied at orders, and stock has no upstreams.
    exprs = (target["expr"].replace("$service", it) for it in ("orders", "stock"))
    return any(values(mesh, expr) and all(any(values(mesh, expr, it)) for it in labels) for expr in exprs)


@pytest.mark.parametrize("file", DASHBOARDS, ids=lambda it: it.stem)
def test_every_query_of_a_dashboard_returns_data(mesh, file):
    text = file.read_text()
    if "weft_method_" in text:
        mesh.vm1.run(f"{GRPC_CALL}; true")
        await_data(mesh, "weft_method_requests_total")  # a rate needs a call after the first sample
        mesh.vm1.run(f"{GRPC_CALL}; true")
    await_metrics_of(mesh, text)
    board = json.loads(text.replace("$datacenter", "dc1").replace("$__rate_interval", "5m"))
    for panel in board["panels"]:
        for target in panel["targets"]:
            eventually(lambda it=target: draws(mesh, it), f"data for {panel['title']}", WAIT_S)
    for variable in board["templating"]["list"][1:]:
        selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
        expected = {"datacenter": ["dc1"], "service": ["orders", "stock", "web"]}[label]
        assert ask(mesh, f"label/{label}/values", **{"match[]": selector}) == expected


def install_chain(server):
    company = ExternalAuthority.root()
    signed = company.sign(server.run(f"{ROOT} weft ca csr"))
    server.write("/root/chain.pem", pem(signed, company.certificate))
    server.run(f"{ROOT} weft ca install-chain chain.pem")


def test_alert_rules_have_data_and_detect_faults(mesh):
    dead = {"Service": "nobody", "FailureModeAllow": True}
    unused = {"Hostnames": ["shop.test"], "Directory": "https://127.0.0.1", "AcceptTerms": True}
    entries = {"Kind": "service-defaults", "ExtAuthz": dead}, {"Kind": "acme-certificate", **unused}
    for entry in (*entries, SHOP, gateway(listener(443, "shop"))):
        mesh.server.write("/root/entry.json", json.dumps({"Name": "stock"} | entry))
        mesh.server.run(f"{ROOT} weft config write entry.json")
    install_chain(mesh.server)
    await_metrics_of(mesh, RULES.replace("weft_trouble", ""))  # it is absent while all is well
    await_data(mesh, 'ALERTS{alertname="WeftAuthorizerFailing"}')
    mesh.server.run(f"{ROOT} weft config delete service-defaults stock")
    await_data(mesh, 'ALERTS{alertname="WeftCallsFailing", destination="orders"}')
    await_data(mesh, 'ALERTS{alertname="WeftCallsDenied", source="web", destination="stock"}')
    await_data(
        mesh,
        'absent(ALERTS{alertname=~".*(Expiring|Leader|Down|Refused|Stale|Disconnected|Hung|Full|Lagging|Stuck)"})',
    )
    assert {rule["health"] for it in ask(mesh, "rules")["groups"] for rule in it["rules"]} == {"ok"}


def test_peering_import_age_metric_grows_while_peer_is_down(mesh):
    await_data(mesh, 'weft_peering_import_age_seconds{peer="west"} == 0')
    mesh.west.power_off()
    await_data(mesh, 'weft_peering_import_age_seconds{peer="west"} > 0')


def trace_to(mesh, endpoint):
    logs = {"Enabled": True, "Type": "file", "Path": "/root/access.log"}
    write_defaults(mesh.server, Tracing={"SamplePercent": 0, "OTLPEndpoint": endpoint}, AccessLogs=logs)


@pytest.fixture(scope="module")
def receiver(mesh):
    """The OpenTelemetry Collector's own receiver."""
    try:
        build = [PROJECT / "tests/interop/build-otlp-receiver"]
        with outside():
            built = subprocess.run(build, stdout=subprocess.PIPE, text=True, check=True, timeout=900)
    except subprocess.SubprocessError as error:
        pytest.skip(f"Go cannot build the Collector's receiver here: {error}")
    address = mesh.watcher.address
    mesh.watcher.start(f"{built.stdout.strip()} {address}:4317 {address}:4318 >spans.json")
    eventually(lambda: "\nready\n" in mesh.watcher.said(), "the receiver listens", WAIT_S)


def attributes(owner):
    return {it["key"]: next(iter(it["value"].values())) for it in owner["attributes"]}


def spans_of(mesh, trace_id):
    return [
        span | attributes(span) | attributes(resource["resource"])
        for line in mesh.watcher.run("cat spans.json").split("\n")[:-1]
        for resource in json.loads(line)["resourceSpans"]
        for span in resource["scopeSpans"][0]["spans"]
        if span["traceId"] == trace_id
    ]


@pytest.mark.parametrize(
    ("endpoint", "header", "form", "trace_id"),
    [
        ("grpc://10.0.0.4:4317", "traceparent", "00-{}-{}-01", "a1" * 16),
        ("http://10.0.0.4:4318", "b3", "{}-{}-d", "b2" * 16),
    ],
    ids=["w3c", "b3-debug"],
)
@pytest.mark.long
def test_a_call_through_three_services_is_one_trace(mesh, receiver, endpoint, header, form, trace_id):
    before = await_data(mesh, "max(consul_raft_applied_index)")[None]
    trace_to(mesh, endpoint)
    await_data(mesh, f"count(weft_config_index > {before}) == 3")
    headers = {header: form.format(trace_id, PARENT), "Host": "orders"}
    _, seen = get(mesh.vm1, TO_ORDERS, "/cart?key=secret", **headers)
    eventually(lambda: len(spans_of(mesh, trace_id)) == 4, "four spans", WAIT_S)
    children = {it["parentSpanId"]: it for it in spans_of(mesh, trace_id)}
    chain = [children[PARENT]]
    for _ in range(3):
        chain.append(children[chain[-1]["spanId"]])
    server, client = 2, 3
    hops = [("web", client), ("orders", server), ("orders", client), ("stock", server)]
    assert [(it["service.name"], it["kind"]) for it in chain] == hops
    assert json.loads(seen)[header].startswith(form.format(trace_id, chain[-1]["spanId"]))
    first = [chain[0][it] for it in ("url.full", "server.address", "network.peer.address")]
    assert first == ["http://orders/cart", "orders", mesh.vm2.address]

    def logged():
        lines = [line for vm in (mesh.vm1, mesh.vm2) for line in json_lines(vm.path("/root/access.log"))]
        return {line["span_id"] for line in lines if line.get("trace_id") == trace_id}

    def with_exemplar():
        rows = ask(mesh, "query_exemplars", query="weft_request_duration_seconds_bucket")
        return {it["seriesLabels"]["service"] for it in rows if trace_id in str(it["exemplars"])}

    eventually(lambda: logged() == {it["spanId"] for it in chain}, "a log line for each span", WAIT_S)
    eventually(lambda: with_exemplar() == {"web", "orders", "stock"}, "exemplars of the trace", WAIT_S)


def test_telemetry_backend_outage_fails_no_request_and_is_logged_once(mesh):
    trace_to(mesh, "grpc://10.0.0.4:4317")
    await_data(mesh, "sum(up) == 5")
    (web,) = values(mesh, 'up{service="web"}')
    token = {"X-Consul-Token": mesh.watcher.run("cat metrics.token")}
    counts = set()

    def two_batches_have_failed():
        assert get(mesh.vm1, TO_ORDERS, "/", traceparent=f"00-{'c3' * 16}-{PARENT}-01")[0] == 200
        _, page = get(mesh.vm1, 8500, f"/v1/agent/metrics/sidecar?instance={web}", **token)
        counts.update(re.findall(rb'weft_spans_total{result="failed"} .*', page))
        return len(counts) >= 2

    mesh.watcher.cut()
    try:
        eventually(two_batches_have_failed, "two failed exports", WAIT_S)
        assert mesh.vm1.said().count("failed to export spans") == 1
    finally:
        mesh.watcher.heal()


def test_debug_bundle_includes_metrics_of_local_sidecars(mesh):
    mesh.vm2.write("/root/metrics.token", mesh.watcher.run("cat metrics.token"))
    mesh.vm2.run("weft debug --token-file metrics.token --duration 1s --output it.tgz && tar xf it.tgz")
    assert len(mesh.vm2.run("grep -l '^weft_requests_total' weft-debug/sidecars/*").split()) == 2
    assert '"Destination": "stock"' in mesh.vm2.run("cat weft-debug/mesh/graph.json")


def test_agent_relays_metrics_during_server_outage(mesh):
    await_data(mesh, "sum(up) == 5")
    mesh.server.power_off()
    await_data(mesh, 'ALERTS{alertname="WeftNoLeader", datacenter="dc1"}')
    counted = 'sum(weft_requests_total{service="web", status_class="2xx"})'
    await_data(mesh, f"{counted} > {await_data(mesh, counted)[None]}")
