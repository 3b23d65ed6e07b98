"""A neighbour's load, faults and comings and goings cost an instance nothing."""

import asyncio
import itertools
import os
import random
import resource
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from bench import procfs
from tests.e2e.shared_proxy.machine import running_machine
from tests.support.plugins.tiers import first_seeds
from tests.support.processes import Child, open_files
from tests.support.real_processes.servers import TOKEN
from tests.support.waiting import eventually
from weft_cli import program
from weft_instance.supervisor.updates import Update, send

QUIET = "quiet", "quiet"
BUSY = "busy", "busy"


@pytest.fixture
def machine(tmp_path):
    with running_machine(tmp_path) as made:
        yield made


@pytest.fixture
def pair(machine):
    for name in ("quiet", "busy"):
        machine.define(name, [name])
    machine.start("quiet", "busy")
    return machine


def watch_quiet(machine, seconds):
    """Returns the 99th percentile of its calls in seconds. None fails, and its health never changes."""

    def checks():
        return machine.server.ok("GET", "/v1/health/connect/quiet")[0]["Checks"]

    eventually(lambda: {check["Status"] for check in checks()} == {"passing"}, "it passes")
    before = checks()
    times = []
    ends = time.monotonic() + seconds
    while (began := time.monotonic()) < ends:
        assert machine.call(*QUIET) == 200
        times.append(time.monotonic() - began)
        time.sleep(0.02)
    assert checks() == before
    return sorted(times)[len(times) * 99 // 100]


def test_callers_that_stop_reading_and_take_all_descriptors_cost_a_neighbour_nothing(pair):
    resource.prlimit(pair.proxy_pid(), resource.RLIMIT_NOFILE, (600, 600))
    with ExitStack() as stack:
        for number in range(700):
            caller = stack.enter_context(socket.create_connection(("127.0.0.1", pair.ports[BUSY])))
            if number < 30:
                caller.sendall(b"GET /megabytes/50 HTTP/1.1\r\nHost: busy\r\n\r\n")
        eventually(lambda: '"open_files"' in pair.log("busy"), "the neighbour is refused")
        print(f"p99: {watch_quiet(pair, 2) * 1000:.0f} ms")
    assert "open_files" not in pair.log("quiet")


@pytest.mark.long
@pytest.mark.peer("h2load")
@pytest.mark.parametrize("path", ["/", "/megabytes/1"])
def test_neighbour_that_saturates_the_proxy_is_named_and_fails_no_call(machine, capsys, path):
    with Child(
        [sys.executable, "-m", "tests.e2e.shared_proxy.fast_application"], stdout=subprocess.PIPE
    ) as fast:
        machine.define("quiet", ["quiet"])
        machine.define("busy", ["busy"], application=None, WEFT_PORT=fast.stdout.readline().decode().strip())
        machine.units.start("quiet", "busy")
        machine.await_call(*QUIET)
        idle_s = watch_quiet(machine, 5)
        with Child(
            ["h2load", "--h1", "-c50", "-D60", f"http://127.0.0.1:{machine.ports[BUSY]}{path}"],
            graceful=False,
        ):
            began = procfs.cpu_s(machine.proxy_pid())
            loaded_s = watch_quiet(machine, 20)
            share = (procfs.cpu_s(machine.proxy_pid()) - began) / 20
            said = []
            for command in ("status", "doctor"):
                program.run([command, "--http-addr", machine.agent.told["http"], "--token", TOKEN])
                said.append(capsys.readouterr().out)
    with capsys.disabled():
        print(f"\n{path}: p99 {idle_s * 1000:.1f} ms, and {loaded_s * 1000:.1f} ms at {share:.0%} of a core")
    assert all("the shared proxy main on a1 is overloaded" in text for text in said), said
    assert "weft enable busy --id busy-" in said[1] and "enable quiet" not in said[1]


@pytest.mark.long
def test_instances_that_have_gone_leave_nothing_behind(machine):
    warm, count = 100, 1000

    def come_and_go(name):
        """It calls itself, or else the one that stays would have ever more callers and rules."""
        machine.define(name, [name], application=None, WEFT_PORT=port, WEFT_DRAIN_TIMEOUT="0s")
        machine.units.start(name)
        eventually(lambda: machine.call(name, name, application="stays") == 200, "it is called")
        assert machine.units.stop(name) == 0
        machine.units.forget(name)

    def after(numbers):
        async def in_lanes():
            for some in itertools.batched(numbers, 4, strict=False):
                await asyncio.gather(*(asyncio.to_thread(come_and_go, f"job-{number}") for number in some))

        asyncio.run(in_lanes())

    port = machine.define("stays").variables["WEFT_PORT"]
    machine.start("stays")
    pid = machine.proxy_pid()
    ended_logs = open_files(pid).count("/dev/null")

    def await_collection():
        """An instance's log keeps its descriptor for as long as anything has that instance's context."""
        eventually(lambda: open_files(pid).count("/dev/null") == ended_logs, "all are collected")

    after(range(warm))
    await_collection()
    descriptors, size_mb = len(open_files(pid)), procfs.machine_mb([pid])
    after(range(warm, warm + count))
    await_collection()
    eventually(lambda: len(open_files(pid)) <= descriptors, "the descriptors are closed")
    print(f"{descriptors} descriptors, {size_mb:.1f} MB, then {procfs.machine_mb([pid]):.1f} MB")
    # An instance takes 600 kB. The caches of endpoints are not full yet, and the heap is fragmented.
    eventually(lambda: procfs.machine_mb([pid]) < size_mb + count * 0.015, "the memory is freed")


class Strikes:
    """Each leaves its instance able to serve again by itself."""

    def __init__(self, machine, chance):
        self.machine = machine
        self.units = machine.units
        self.chance = chance

    def crash(self, name):
        self.machine.kill(self.units.services[name])

    def crash_proxy(self, _):
        self.machine.kill(self.units.proxies["main"])

    def freeze_proxy(self, _):
        os.kill(self.machine.proxy_pid(), signal.SIGSTOP)
        time.sleep(self.chance.uniform(0, 3))
        os.kill(self.machine.proxy_pid(), signal.SIGCONT)

    def no_descriptors(self, _):
        pid = self.machine.proxy_pid()
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (8, limits[1]))
        time.sleep(self.chance.uniform(0, 3))
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)

    def reload(self, name):
        self.machine.reload(name)

    def restart(self, name):
        self.units.restart(name)

    def move_and_return(self, name):
        for proxy in (self.chance.choice(["", "other"]), "main"):
            self.units.assign(name, proxy)
            self.machine.reload(name)

    def replace_token(self, name):
        old = self.machine.tokens[name]
        self.units.services[name].variables["WEFT_HTTP_TOKEN"] = token = self.machine.new_token(name)
        assert send(self.units.state_dir(name), Update({}, token))
        self.machine.server.ok("DELETE", f"/v1/acl/token/{old['AccessorID']}")

    def delete_token(self, name):
        self.machine.server.ok("DELETE", f"/v1/acl/token/{self.machine.tokens[name]['AccessorID']}")
        self.units.services[name].variables["WEFT_HTTP_TOKEN"] = self.machine.new_token(name)
        self.units.restart(name)

    def deregister(self, name):
        def starts():
            return self.machine.log(name).count('"event":"ready"')

        before = starts()
        port = self.units.services[name].variables["WEFT_PORT"]
        self.machine.agent.ok("PUT", f"/v1/agent/service/deregister/{name}-{port}")
        eventually(lambda: starts() > before, "its next sidecar serves")


OF_ONE = ("crash", "reload", "restart", "move_and_return", "replace_token", "delete_token", "deregister")
OF_ALL = ("crash_proxy", "freeze_proxy", "no_descriptors")
HARMLESS = ("reload", "move_and_return", "replace_token")


@pytest.mark.parametrize("seed", first_seeds(1, of=6))
def test_no_strike_mixes_up_identities_bytes_or_rules(machine, seed):
    """`Machine.call` checks who has answered, who the caller was, and whose request it was."""
    chance = random.Random(seed)
    names = [*"abc"]
    pairs = list(itertools.product(names, repeat=2))
    for name in names:
        machine.define(name, names)
    machine.start(*names)
    denied = chance.sample(pairs, 3)
    for pair in denied:
        machine.intention(*pair, "deny")
        machine.await_call(*pair, 403)
    strikes = Strikes(machine, chance)
    for kind in chance.choices(OF_ONE + OF_ALL, k=20 if seed else 3):
        name = chance.choice(names)
        with machine.calling(*pairs) as counts:
            getattr(strikes, kind)(name)
            for pair in pairs:
                machine.await_call(*pair, 403 if pair in denied else 200)
            eventually(lambda: all(map(machine.greet, names)), "all answer")
            eventually(lambda: all(map(machine.is_passing, names)), "all pass")
        for pair, seen in counts.items():
            right, wrong = (403, 200) if pair in denied else (200, 403)
            is_spared = kind in HARMLESS or (kind in OF_ONE and name not in pair)
            assert seen.keys() <= {right} if is_spared else wrong not in seen, (kind, name, pair, seen)
