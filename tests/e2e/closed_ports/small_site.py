"""A server, a machine with an agent, and a stranger without a certificate."""

import contextlib
import json
import subprocess
import sys

from tests.e2e.host_api import api
from tests.support.machines.hosts import lan
from tests.support.processes import Child
from tests.support.waiting import eventually

_KNOCK = """
import collections, json, select, socket, sys
host, *ports = sys.argv[1:]
results = collections.Counter()
print("knocking", flush=True)
while not select.select([sys.stdin], [], [], 0.005)[0]:
    for port in ports:
        try:
            socket.create_connection((host, int(port)), 0.5).close()
            results["connected"] += 1
        except OSError as error:
            results[type(error).__name__] += 1
print(json.dumps(results))
"""


def wait(condition, what):
    return eventually(condition, what, 120, despite=(OSError, AssertionError))


@contextlib.contextmanager
def never_connects(stranger, address, *ports):
    """Meanwhile the stranger tries each port about a hundred times a second."""
    command = [*stranger.in_network(), sys.executable, "-ISc", _KNOCK, address, *map(str, ports)]
    with Child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as knocker:
        knocker.stdout.readline()
        yield
        knocker.stdin.close()
        results = json.loads(knocker.stdout.readline())
    print(f"the stranger: {results}")
    assert "connected" not in results and results["ConnectionRefusedError"], results


def status(host, url, prefix=""):
    """0 without an answer. `prefix` is a command that runs curl."""
    typed = f"cd / && {prefix} curl -q -g -s -m 5 -o /dev/null -w '%{{http_code}}' {url}"
    return int(host.run(typed, check=False))


def stay_connected(host, address, port):
    host.start(f"exec 3<> /dev/tcp/{address}/{port} && touch connected-{port} && exec sleep infinity")
    wait(host.path(f"/root/connected-{port}").exists, "it has connected")


def send_and_close(host, port, uid, line="hello"):
    """Returns whether that user could connect."""
    typed = f"cd / && {as_user(uid)} bash -c 'echo {line} > /dev/tcp/127.0.0.1/{port}' && echo sent"
    return host.run(typed, check=False).strip() == "sent"


def as_user(uid):
    return f"setpriv --reuid={uid} --regid={uid} --clear-groups"


def tables(host):
    return [line.split()[-1] for line in host.run("nft list tables").splitlines() if "weft" in line]


class Site:
    """The server's machine runs the services too."""

    def __init__(self, network):
        self.vm = network.host("vm")
        self.stranger = network.host("stranger")
        self.vm.start(f"weft server --init --data-dir data --bind {self.vm.address}")
        token = wait(self.vm.path("/root/data/keys/management.token").read_text, "the token").strip()
        self.vm.variables = {"WEFT_HTTP_TOKEN": token}
        wait(lambda: self.put(Kind="mesh", AllowEnablingPermissiveMutualTLS=True), "a leader")

    def put(self, **entry):
        return api(self.vm, "PUT", "config", entry)

    def start(self, name, words, prefix=""):
        return self.vm.start(f"echo $$ > {name}.pid && exec {prefix} weft {words}")

    def stop(self, name, process):
        self.vm.run(f"kill $(cat {name}.pid)")
        process.wait(60)

    def passes(self, service):
        return bool(api(self.vm, "GET", f"health/connect/{service}?passing"))

    def outside(self, port):
        return status(self.stranger, f"{self.vm.address}:{port}")

    def doctor(self):
        return self.vm.run("weft doctor", check=False)


@contextlib.contextmanager
def site_in(folder):
    with lan(folder) as network:
        yield Site(network)
