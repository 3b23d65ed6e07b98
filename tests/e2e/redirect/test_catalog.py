"""A caller that knows only DNS reaches instances of the mesh, with real nftables rules, curl and dig."""

import json

import pytest

from tests.support.identity.team_token import team_token
from tests.support.machines.hosts import lan
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer("nft"), pytest.mark.peer("curl"), pytest.mark.peer("dig")]
KEYS = "/var/lib/weft/keys"
OPERATOR = f"--token-file {KEYS}/management.token"
WEB = 2001
STRANGER = 2002
REFUSED = "exit 7"  # curl's
APPLICATION = """
import sys, threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
name, host, *ports = sys.argv[1:]
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        caller = self.headers.get("x-forwarded-client-cert", "plain").rpartition("/svc/")[2]
        body = f"{caller} at {name}:{self.server.server_port}".encode()
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%b" % (len(body), body))
for port in ports:
    threading.Thread(target=ThreadingHTTPServer((host, int(port)), Handler).serve_forever).start()
"""
AGENT = (
    "{ weft agent --data-dir agent --server 10.0.0.1 --join-token-file agents.join "
    "--dns-port 53 --dns-token-file team.token & echo $! > agent.pid; wait; }"
)


def call(host, target, uid=WEB):
    return host.run(f"setpriv --reuid {uid} curl -qs -m 20 http://{target}/ || echo exit $?").strip()


def is_caught(vm, host, port):
    return f"{host} . {port}" in vm.run("nft list set inet weft_redirect_web catalog")


def start_orders(host, name, tag, port, token=OPERATOR):
    ports = f"--port http={port} --port admin={port + 1}"
    host.start(
        f"echo $$ > {name}.pid; exec weft run {token} --service orders --id {name} --tag {tag} {ports} "
        f"--drain-timeout 1 -- python app.py {name} 127.0.0.1 {port} {port + 1}"
    )


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    with lan(tmp_path_factory.mktemp("lan")) as made:
        yield made


@pytest.fixture(scope="module")
def hosts(machines):
    """`first`, a primary, runs beside the server. `web` runs on vm, and has called it once when it is up."""
    s1 = machines.host("s1")
    vm = machines.host("vm")
    for host in (s1, vm):
        host.write("/root/app.py", APPLICATION)
        host.write("/etc/resolv.conf", "nameserver 127.0.0.1\n", 0o644)
    s1.start("weft server --data-dir /var/lib/weft --bind 10.0.0.1 --init")
    read = f"cat {KEYS}/agents.join || true"
    vm.write("/root/agents.join", eventually(lambda: s1.run(read), "the cluster stands"))
    vm.write("/root/team.token", team_token(lambda typed: s1.run(f"weft {typed} {OPERATOR}")))
    vm.start(AGENT)
    start_orders(s1, "first", "primary", 9010)
    s1.run(f"weft intention create web orders {OPERATOR}")
    eventually(lambda: vm.run("dig +short orders.service.consul", check=False) == "10.0.0.1\n", "DNS")
    vm.start(
        "echo $$ > web.pid; exec weft run --token-file team.token --service web --redirect "
        f"--catch-catalog --user {WEB} --drain-timeout 1 -- "
        "sh -c 'curl -qs orders.service.consul:9010; echo \" ended\"; exec sleep infinity' > web.out"
    )
    eventually(lambda: "ended" in vm.run("cat web.out", check=False), "the application has started")
    return s1, vm


@pytest.fixture(autouse=True)
def _logs(hosts):
    yield
    for host in hosts:
        print(host.said()[-3000:])


def test_the_first_call_by_dns_goes_through_the_mesh_and_shows_in_the_graph(hosts):
    s1, vm = hosts
    assert vm.run("cat web.out") == "web at first:9010 ended\n"
    assert call(vm, "orders.service.consul:9011") == "web at first:9011"
    assert call(vm, "orders.service.consul:9010", STRANGER) == REFUSED

    def has_edge():
        graph = json.loads(s1.run(f"weft graph --format json {OPERATOR}"))
        return any((edge["Source"], edge["Destination"]) == ("web", "orders") for edge in graph["Edges"])

    eventually(has_edge, "the graph has the call")


def test_srv_records_lead_to_their_instances_and_a_cached_one_to_its_like(hosts):
    s1, vm = hosts
    start_orders(s1, "second", "replica", 9020)
    start_orders(vm, "third", "replica", 9030, "--token-file team.token")

    def replicas():
        records = [
            line.split() for line in vm.run("dig +short replica.orders.service.consul SRV").splitlines()
        ]
        return {call(vm, f"{target}:{port}") for _, _, port, target in records}

    eventually(lambda: replicas() == {"web at second:9020", "web at third:9030"}, "each has its own calls")
    assert {call(vm, "primary.orders.service.consul:9010") for _ in range(6)} == {"web at first:9010"}
    s1.run("kill $(cat second.pid)")
    eventually(lambda: "second" not in s1.run(f"weft catalog instances orders {OPERATOR}"), "it has gone")
    assert {call(vm, "10.0.0.1:9020") for _ in range(6)} == {"web at third:9030"}
    s1.start("python app.py other 10.0.0.1 9020")
    s1.write("/root/other.json", json.dumps({"Name": "other", "Port": 9020}))
    s1.run(f"weft services register {OPERATOR} other.json")
    eventually(lambda: call(vm, "10.0.0.1:9020") == "plain at other:9020", "the address has a new owner")


@pytest.mark.long
def test_a_new_machine_gets_the_calls_to_the_address_of_a_dead_one(hosts, machines):
    def start(host, service):
        for name in "app.py", "agents.join":
            host.write(f"/root/{name}", vm.run(f"cat {name}"))
        host.write("/root/team.token", s1.run(f"cat {KEYS}/management.token"))
        s1.run(f"weft intention create web {service} {OPERATOR}")
        host.start(AGENT)
        eventually(lambda: host.name in s1.run(f"weft catalog nodes {OPERATOR}"), "it has joined")
        host.start(
            f"weft run --token-file team.token --service {service} --port 9050 -- "
            f"python app.py {service} 127.0.0.1 9050"
        )
        eventually(lambda: call(vm, f"{address}:9050") == f"web at {service}:9050", f"{service} is caught")

    s1, vm = hosts
    dead = machines.host("dead")
    address = dead.address
    start(dead, "cart")
    dead.power_off()
    heir = machines.host("heir")
    heir.run(f"ip addr del {heir.address}/24 dev eth0 && ip addr add {address}/24 dev eth0")
    start(heir, "stock")
    assert "dead" in s1.run(f"weft catalog nodes {OPERATOR}")


def test_a_public_port_is_not_caught(hosts):
    s1, vm = hosts
    s1.run(f"weft intention create web site {OPERATOR}")
    s1.start(
        f"weft run {OPERATOR} --service site --port http=9040 --port admin=9041 --public-port http -- "
        "sh -c 'python app.py site 127.0.0.1 9041 & exec python app.py site 0.0.0.0 9040'"
    )
    eventually(lambda: call(vm, "10.0.0.1:9041") == "web at site:9041", "its other port is caught")
    assert call(vm, "10.0.0.1:9040") == "plain at site:9040"


def test_addresses_outlast_a_killed_sidecar_and_a_killed_nft(hosts):
    _, vm = hosts
    for pid in vm.run("cat /proc/$(cat web.pid)/task/*/children 2>&-", check=False).split():
        if {"sidecar", "--interactive"} & set(vm.run(f"cat /proc/{pid}/cmdline", check=False).split("\0")):
            vm.run(f"kill -9 {pid}")
    eventually(lambda: call(vm, "10.0.0.1:9010") == "web at first:9010", "it is caught again")


def test_an_address_is_released_with_its_intention(hosts):
    s1, vm = hosts
    assert is_caught(vm, "10.0.0.1", 9010)
    s1.run(f"weft intention delete web orders {OPERATOR}")
    eventually(lambda: not is_caught(vm, "10.0.0.1", 9010), "it is released")
    assert call(vm, "10.0.0.1:9010") == REFUSED
