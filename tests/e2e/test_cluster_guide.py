"""A mesh over machines without systemd, set up by a few commands that are each typed once."""

import re
import time
from collections.abc import Iterator
from pathlib import PurePath

import pytest

from tests.support.machines.hosts import Host, Lan, lan
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long]

KEYS = "/var/lib/weft/keys"
AS_OPERATOR = f"export WEFT_HTTP_TOKEN_FILE={KEYS}/management.token"
GOES_ON = re.compile(r"weft (server|agent|run .*http\.server) ")
COPY = re.compile(r"scp (\w+):(\S+) \.")

PIPE = re.compile(r"ssh (\w+) (.*?) (\| .*)")
STOCK = """
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Stock(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", str(len(socket.gethostname())))
        self.end_headers()
        self.wfile.write(socket.gethostname().encode())
ThreadingHTTPServer(("127.0.0.1", 9005), Stock).serve_forever()
"""
RETURN_S = 120  # guards against a hang; an ejected instance gets a trial call within 60 s
CALLERS = 4
CALLS = f"""
import concurrent.futures, sys, time, urllib.request
def call(_):
    while True:
        try:
            with urllib.request.urlopen("http://127.0.0.1:9006/", timeout=60) as answer:
                said = "answered " + answer.read().decode()
        except OSError as error:
            said = "failed " + time.ctime() + " " + str(error)
        sys.stdout.write(said + chr(10))
        sys.stdout.flush()
        time.sleep(0.05)
with concurrent.futures.ThreadPoolExecutor({CALLERS}) as pool:
    list(pool.map(call, range({CALLERS})))
"""


def joins_as(node: str, service: str) -> list[tuple[str, str]]:
    create = f"weft join-token create --node {node} --service {service} --token-file {KEYS}/management.token"
    return [
        (node, f"ssh s1 {create} | install -m 600 /dev/stdin {node}.join"),
        (node, f"weft agent --data-dir /var/lib/weft-agent --server 10.0.0.1 --join-token-file {node}.join"),
    ]


SET_UP = [
    ("s1", "weft server --data-dir /var/lib/weft --bind 10.0.0.1 --init --datacenter east"),
    ("s2", f"scp s1:{KEYS}/servers.join ."),
    ("s2", "weft server --data-dir /var/lib/weft --bind 10.0.0.2 --join-file servers.join"),
    ("s3", f"scp s1:{KEYS}/servers.join ."),
    ("s3", "weft server --data-dir /var/lib/weft --bind 10.0.0.3 --join-file servers.join"),
    *joins_as("vm1", "orders"),
    ("vm1", "weft run --service orders --port 9001 -- python3 -m http.server --bind 127.0.0.1 9001"),
    ("s1", f"weft intention create web orders --token-file {KEYS}/management.token"),
    *joins_as("vm2", "web"),
    ("vm2", "weft run --service web --upstream orders=9002 -- curl http://127.0.0.1:9002/"),
]
"""Each command with its machine, in their order."""


class People:
    """Who types the commands, and waits for what a command needs."""

    def __init__(self, machines: Lan, *names: str) -> None:
        self.hosts = {name: machines.host(name) for name in names}

    def enter(self, name: str, command: str) -> str:
        host = self.hosts[name]
        if copy := COPY.fullmatch(command):
            self._copy(self.hosts[copy[1]], copy[2], host)
        elif remote := PIPE.fullmatch(command):
            said = eventually(lambda: self.hosts[remote[1]].run(remote[2]), remote[2], despite=AssertionError)
            host.run(f"printf '{said}' {remote[3]}")
        elif GOES_ON.match(f"{command} "):
            host.start(command)
        else:
            return host.run(command)
        return ""

    def _copy(self, source: Host, paths: str, target: Host) -> None:
        eventually(lambda: "No such" not in source.run(f"ls {paths}", check=False), "the files are there")
        for path in source.run(f"ls {paths}").split():
            target.write(f"/root/{PurePath(path).name}", source.run(f"cat {path}"))


@pytest.fixture(scope="module")
def people(tmp_path_factory: pytest.TempPathFactory) -> Iterator[People]:
    with lan(tmp_path_factory.mktemp("lan")) as machines:
        yield People(machines, "s1", "s2", "s3", "vm1", "vm2", "vm3", "s4", "vm4", "s5")


def test_cluster_setup_ends_in_successful_mesh_call(people: People) -> None:
    begun, said = time.monotonic(), ""
    for name, command in SET_UP:
        print(f"{time.monotonic() - begun:5.1f} s  {name}$ {command}")
        said = people.enter(name, command)
    print(f"{time.monotonic() - begun:5.1f} s  {len(SET_UP)} commands, and orders has answered")
    assert "Directory listing" in said, "orders has answered web"
    told = f"{AS_OPERATOR}; weft operator raft list-peers"
    first = people.hosts["s1"]
    eventually(lambda: first.run(told, check=False).count("true") == 3, "all three vote")


def test_cluster_keeps_working_after_losing_seed_server(people: People) -> None:
    first, second, vm = (people.hosts[name] for name in ("s1", "s2", "vm3"))
    people.enter("vm3", f"scp s1:{KEYS}/agents.join .")
    first.power_off()
    vm.start("weft agent --data-dir /var/lib/weft-agent --server 10.0.0.2 --join-token-file agents.join")
    eventually(lambda: "vm3" in second.run(f"{AS_OPERATOR}; weft members", check=False), "it has joined")
    first.power_on()
    first.start(next(command for name, command in SET_UP if name == "s1"))
    eventually(lambda: "vm3" in first.run(f"{AS_OPERATOR}; weft members", check=False), "it is back")


def test_powered_off_machine_fails_only_in_flight_calls(people: People) -> None:
    first, one, other, caller = (people.hosts[name] for name in ("s1", "vm1", "vm2", "vm3"))
    first.run(f"{AS_OPERATOR}; weft intention create web stock")
    for node, service in (("vm1", "stock"), ("vm2", "stock"), ("vm3", "web")):
        first.run(f"{AS_OPERATOR}; weft machine add {node} {service}")
    caller.write("/root/call.py", CALLS)
    for host in (one, other):
        host.write("/root/stock.py", STOCK)
        host.start("weft run --service stock --port 9005 -- python3 stock.py")
    passing = f"{AS_OPERATOR}; weft catalog instances stock-sidecar-proxy | grep -c '[0-9] passing'"
    eventually(lambda: first.run(passing, check=False).strip() == "2", "both are in service")
    caller.start("weft run --service web --upstream stock=9006 -- python3 call.py")
    eventually(lambda: _last(caller) == {"vm1", "vm2"}, "both answer")
    one.power_off()
    eventually(lambda: _last(caller) == {"vm2"}, "the other one answers alone")
    one.power_on()
    one.start(next(it for name, it in SET_UP if name == "vm1" and "agent" in it.split()))
    one.start("weft run --service stock --port 9005 -- python3 stock.py")
    eventually(lambda: _last(caller) == {"vm1", "vm2"}, "both answer again", RETURN_S)
    failed = [line for line in caller.said().splitlines() if line.startswith("failed")]
    print(
        f"{len(failed)} of {caller.said().count('answered ') + len(failed)} calls failed", *failed, sep="\n"
    )
    assert len(failed) <= CALLERS, failed


def test_high_latency_instance_gets_calls_but_partitioned_instance_does_not(people: People) -> None:
    one, caller = people.hosts["vm1"], people.hosts["vm3"]
    with one.delayed(0.04):
        before = caller.said().count("answered vm1")
        eventually(lambda: caller.said().count("answered vm1") > before + 20, "the far one answers")
    one.cut()
    eventually(lambda: _last(caller) == {"vm2"}, "the other one answers alone")
    one.heal()
    eventually(lambda: _last(caller) == {"vm1", "vm2"}, "both answer again", RETURN_S)


def _last(caller: Host) -> set[str]:
    """Who has answered the newest calls."""
    lines = [line.split() for line in caller.said().splitlines()]
    return {words[1] for words in lines[-50:] if words[:1] == ["answered"]}


def test_registration_is_idempotent_and_maintenance_is_reversible(people: People) -> None:
    first, vm = people.hosts["s1"], people.hosts["vm2"]
    first.run(f"{AS_OPERATOR}; weft machine add vm2 batch")
    deploy = "weft services register --name batch --id batch-1 --port 9010"
    assert [vm.run(deploy), vm.run(deploy)] == ["Registered: batch\n"] * 2
    state = f"{AS_OPERATOR}; weft catalog instances batch"
    vm.run("weft drain batch-1 --wait 1s --keep")
    eventually(lambda: "maint" in first.run(state) or "critical" in first.run(state), "it is out of use")
    vm.run("weft maint --disable --service batch-1")
    eventually(lambda: "passing" in first.run(state), "it is in use again")


def test_a_dead_server_is_replaced(people: People) -> None:
    first, dead, new = (people.hosts[name] for name in ("s1", "s3", "s5"))
    dead.power_off()
    for name, command in SET_UP:
        if name == dead.name:
            people.enter(new.name, command.replace(dead.address, new.address))

    def voters() -> set[str]:
        rows = first.run(f"{AS_OPERATOR}; weft operator raft list-peers", check=False).splitlines()
        return {row.split()[0] for row in rows if "true" in row}

    eventually(lambda: new.name in voters(), "the new one votes")
    # On a slow machine the leader has removed it already.
    first.run(f"{AS_OPERATOR}; weft operator raft remove-peer --address {dead.address}:8300", check=False)
    eventually(lambda: voters() == {"s1", "s2", "s5"}, "the dead one is gone")


def test_new_cluster_restored_from_snapshot_serves_calls(people: People) -> None:
    old = [people.hosts[name] for name in ("s1", "s2", "s5")]
    new = people.hosts["s4"]
    people.enter("s4", f"scp s1:{KEYS}/servers.join .")
    save = f"{AS_OPERATOR}; weft snapshot save backup.snap >&2; base64 backup.snap"
    new.write("/root/saved", old[0].run(save))
    for host in old:
        host.power_off()
    new.start(f"weft server --data-dir /var/lib/weft --bind {new.address} --init --join-file servers.join")
    restore = f"{AS_OPERATOR}; base64 -d saved > backup.snap; weft snapshot restore backup.snap"
    eventually(lambda: "Restored" in new.run(restore, check=False), "it takes the snapshot")
    assert "stock" in new.run(f"{AS_OPERATOR}; weft intention list")
    joined = "weft agent --data-dir /var/lib/weft-agent --join-token-file agents.join --server"
    agent = people.hosts["vm4"]
    agent.write("/root/agents.join", people.hosts["vm3"].run("cat agents.join"))
    agent.start(f"{joined} {new.address}")
    eventually(lambda: "vm4" in new.run(f"{AS_OPERATOR}; weft members", check=False), "its tokens work")
    for name in ("vm1", "vm2", "vm3"):
        people.hosts[name].power_off()
    new.run(f"{AS_OPERATOR}; weft machine add vm4 stock web")
    agent.write("/root/stock.py", STOCK)
    agent.write("/root/call.py", CALLS)
    agent.start("weft run --service stock --port 9005 -- python3 stock.py")
    agent.start("weft run --service web --upstream stock=9006 -- python3 call.py")
    eventually(lambda: _last(agent) == {"vm4"}, "its CA signs and its intention allows")
