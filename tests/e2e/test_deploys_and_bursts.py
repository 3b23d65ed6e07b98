"""Rolling deploys, bursts and frozen instances of real servers, with Weft's default settings.

Only the clients and the registry's HTTP API judge. Calls begin on a schedule, whether or not earlier ones
have ended, and no client repeats a call. A call is lost unless an instance answers it within its deadline.

The direct client begins one call at the same moment as each call through Weft. It goes round robin over the
instances that pass at that moment.

`-s` prints the figures. `WEFT_DEPLOYS=2` makes a short run.
"""

import asyncio
import itertools
import math
import os
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import aiohttp
import grpc
import pytest
from google.protobuf.wrappers_pb2 import StringValue

from tests.support.plugins.external_programs import require
from tests.support.processes import Child, Processes, family, free_port, sidecar_port_flag, wait_for_port
from tests.support.real_processes.dev import Dev, running_dev
from tests.support.sources import PROJECT
from tests.support.waiting import HANG_S, until

pytestmark = pytest.mark.long

HOST = "127.0.0.1"
PROGRAMS = PROJECT / "tests" / "interop" / "busy_servers"
INSTANCES = 2  # so a deploy leaves no instance to spare
QUICK_MS = 10  # the work of one call, where the load is to stay far below the capacity
SLOW_MS = 200  # the same in a burst; the servers sleep, so the CPU does not limit their capacity

DEPLOYS = int(os.environ.get("WEFT_DEPLOYS", "20"))
DEPLOY_CALLS_PER_S = 25
DEPLOY_DEADLINE_S = 15  # longer than a sidecar lets a call wait for an instance, so its reason arrives
DOWN_S = 1  # an application's time to start, which these small servers lack

OVERLOAD = 3  # times the capacity
USUAL_LOAD = 0.3  # of the capacity
BURST_DEADLINE_S = 90  # enough to work off the whole burst
AFTER_BURST_S = 5  # how long the usual load goes on after the burst is worked off

LEFT_S = RETURNED_S = 10  # the promises for a frozen instance
OBSERVED_S = 5  # how long the calls go on after a promise is due
FROZEN_CALLS_PER_S = 10
FROZEN_DEADLINE_S = 2  # a call that goes to the frozen instance reaches this deadline
LATE_CALLER_S = 7  # when a second caller starts, so that it is ready at about LEFT_S


# --- the servers ---


def grpc_go(port: int, work_ms: int) -> list[str]:
    return [require("busy-grpc-go"), str(port), str(work_ms)]


def node(port: int, work_ms: int) -> list[str]:
    return [require("node"), str(PROGRAMS / "node_server.js"), str(port), str(work_ms)]


def gunicorn(port: int, work_ms: int) -> list[str]:
    flags = [f"--bind={HOST}:{port}", "--workers=2", "--backlog=8", f"--chdir={PROGRAMS}"]
    return [require("gunicorn"), *flags, f"wsgi_app:create({port}, {work_ms})"]


class Server(NamedTuple):
    command: Callable[[int, int], list[str]]
    is_grpc: bool
    workers: int
    burst_s: int


each_server = pytest.mark.parametrize(
    "server",
    [
        pytest.param(Server(grpc_go, True, 2, 5), id="grpc-go", marks=pytest.mark.peer("busy-grpc-go")),
        # Each turn of the event loop takes three times as long as the last. A late PING needs a longer burst.
        pytest.param(Server(node, True, 1, 12), id="node", marks=pytest.mark.peer("node")),
        pytest.param(Server(gunicorn, False, 2, 5), id="gunicorn", marks=pytest.mark.peer("gunicorn")),
    ],
)


# --- the clients ---


class Call(NamedTuple):
    began: float
    ended: float
    instance: int  # the port of the application that answered, or 0
    error: str  # `x-weft-reason`, or else the status or the exception; empty for an answered call


Caller = Callable[[], Awaitable[Call]]


class Client:
    """Calls ports of loopback, by gRPC or HTTP/1.1."""

    def __init__(self, http: aiohttp.ClientSession, stack: AsyncExitStack, is_grpc: bool) -> None:
        self._http, self._stack = http, stack
        self._send = self._send_grpc if is_grpc else self._send_http
        self._channels: dict[int, grpc.aio.Channel] = {}

    def round_robin(self, ports: Callable[[], list[int]], deadline_s: float) -> Caller:
        turns = itertools.count()

        async def call() -> Call:
            began, choice = time.monotonic(), ports()
            if not choice:
                return Call(began, began, 0, "no instance passes")
            instance, error = await self._send(choice[next(turns) % len(choice)], deadline_s)
            return Call(began, time.monotonic(), instance, error)

        return call

    def at(self, port: int, deadline_s: float) -> Caller:
        return self.round_robin(lambda: [port], deadline_s)

    async def _send_grpc(self, port: int, deadline_s: float) -> tuple[int, str]:
        if port not in self._channels:
            # With the usual backoff, the direct client would lose calls to an instance that is back.
            options = [(f"grpc.{it}_reconnect_backoff_ms", 100) for it in ("initial", "max")]
            self._channels[port] = grpc.aio.insecure_channel(f"{HOST}:{port}", options)
            self._stack.push_async_callback(self._channels[port].close)
        try:
            answer = await self._channels[port].unary_unary("/busy.Busy/Work")(b"", timeout=deadline_s)
        except grpc.aio.AioRpcError as error:
            return 0, dict(list(error.trailing_metadata() or ())).get("x-weft-reason", error.code().name)
        return int(StringValue.FromString(answer).value), ""

    async def _send_http(self, port: int, deadline_s: float) -> tuple[int, str]:
        try:  # a POST, because the library may repeat a GET
            async with asyncio.timeout(deadline_s), self._http.post(f"http://{HOST}:{port}/") as response:
                body = await response.read()
        except (aiohttp.ClientError, TimeoutError) as error:
            return 0, type(error).__name__
        if response.status != 200:
            return 0, response.headers.get("x-weft-reason", f"HTTP {response.status}")
        return int(body), ""


@asynccontextmanager
async def calling(per_s: float, *callers: Caller) -> AsyncIterator[list[list[Call]]]:
    """While the block runs, all callers begin a call at the same moments.

    Yields a list for each caller. Once the block and the calls have ended, it has the calls in their order.
    """
    begun: list[list[asyncio.Task[Call]]] = [[] for _ in callers]
    ended: list[list[Call]] = [[] for _ in callers]

    async def keep_schedule() -> None:
        start = time.monotonic()
        for number in itertools.count(1):
            for tasks, caller in zip(begun, callers, strict=True):
                tasks.append(group.create_task(caller()))
            await asyncio.sleep(start + number / per_s - time.monotonic())

    async with asyncio.TaskGroup() as group:
        schedule = group.create_task(keep_schedule())
        yield ended
        schedule.cancel()
    for calls, tasks in zip(ended, begun, strict=True):
        calls.extend(it.result() for it in tasks)


def lost(calls: list[Call]) -> list[Call]:
    return [it for it in calls if it.error]


def summary(calls: list[Call]) -> str:
    errors = Counter(it.error for it in lost(calls))
    return f"lost {errors.total()} of {len(calls)}" + (f" {dict(errors)}" if errors else "")


# --- the mesh ---


class Health:
    """The ports of a service's passing instances, as the registry has shown them over time."""

    def __init__(self) -> None:
        self._history: list[tuple[float, list[int]]] = [(-math.inf, [])]

    def passing(self) -> list[int]:
        return self._history[-1][1]

    def fewest_passing(self, begin: float, end: float) -> int:
        at_begin = [ports for at, ports in self._history if at <= begin][-1]
        return min(map(len, [at_begin, *(ports for at, ports in self._history if begin < at <= end)]))

    async def watch(self, http: aiohttp.ClientSession, url: str) -> None:
        index = "0"
        while True:
            async with http.get(url, params={"passing": "", "index": index}, raise_for_status=True) as answer:
                index, entries = answer.headers["X-Consul-Index"], await answer.json()
            ports = sorted(it["Service"]["Proxy"]["LocalServicePort"] for it in entries)
            self._history.append((time.monotonic(), ports))


@dataclass
class Instance:
    port: int
    process: Child  # what a deploy restarts: `weft run`, or the application
    sidecar: Child | None  # `weft sidecar`, which stays up


@dataclass
class Service:
    name: str
    instances: list[Instance]
    health: Health

    @property
    def ports(self) -> list[int]:
        return sorted(it.port for it in self.instances)


class DevDeployment:
    """A `weft dev`, and what a test starts around it."""

    def __init__(
        self,
        server: Server,
        dev: Dev,
        processes: Processes,
        http: aiohttp.ClientSession,
        stack: AsyncExitStack,
    ) -> None:
        self._server, self._dev, self._processes = server, dev, processes
        self._http, self._stack = http, stack
        self.client = Client(http, stack, server.is_grpc)

    async def start_application(self, port: int, work_ms: int) -> Child:
        child = self._processes.start(f"application-{port}", self._server.command(port, work_ms))
        await asyncio.to_thread(wait_for_port, child, port)
        return child

    async def start_service(self, name: str, work_ms: int, *more: str, by_weft_run: bool) -> Service:
        service = Service(name, [], Health())
        url = f"http://{self._dev.http}/v1/health/connect/{name}"
        self._stack.push_async_callback(cancel, asyncio.create_task(service.health.watch(self._http, url)))
        for port in (free_port() for _ in range(INSTANCES)):
            flags = [f"--service={name}", f"--port={port}", sidecar_port_flag(), *more]
            if by_weft_run:
                command = self._server.command(port, work_ms)
                instance = Instance(port, self._weft(f"{name}-{port}", "run", *flags, "--", *command), None)
            else:
                application = await self.start_application(port, work_ms)
                instance = Instance(port, application, self._weft(f"{name}-{port}", "sidecar", *flags))
            service.instances.append(instance)
        await until(lambda: service.health.passing() == service.ports, f"all instances of {name} pass")
        return service

    async def start_caller(self, name: str, *services: Service) -> list[int]:
        """Returns the port of each upstream. Makes no call."""
        ports = [free_port() for _ in services]
        upstreams = [f"--upstream={it.name}={port}" for it, port in zip(services, ports, strict=True)]
        sidecar = self._weft(name, "sidecar", f"--service={name}", sidecar_port_flag(), *upstreams)
        await until(lambda: "in service" in sidecar.said(), f"{name} is in service")
        return ports

    async def declare_protocol(self, name: str) -> None:
        entry = {
            "Kind": "service-defaults",
            "Name": name,
            "Protocol": "grpc" if self._server.is_grpc else "http",
        }
        async with self._http.put(f"http://{self._dev.http}/v1/config", json=entry, raise_for_status=True):
            pass

    async def restart(self, service: Service, instance: Instance) -> tuple[float, float]:
        """Returns as soon as the instance passes again. The result is when the old process was stopping."""
        old, signalled = instance.process, time.monotonic()
        old.signal(signal.SIGTERM)
        assert await asyncio.to_thread(old.wait, HANG_S) == 0, old.said()
        exited = time.monotonic()
        self._processes.forget(old)
        if instance.sidecar:
            await asyncio.sleep(DOWN_S)
        instance.process = self._processes.start(old.name, old.command)
        if instance.sidecar:  # the registry may not have noticed the gap
            await asyncio.to_thread(wait_for_port, instance.process, instance.port)
        await until(lambda: instance.port in service.health.passing(), f"{old.name} passes again")
        return signalled, exited

    def _weft(self, name: str, command: str, *arguments: str) -> Child:
        return self._processes.start_weft(name, command, f"--http-addr={self._dev.http}", *arguments)


async def cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@pytest.fixture
async def site(server: Server, tmp_path: Path) -> AsyncIterator[DevDeployment]:
    unlimited = {"connector": aiohttp.TCPConnector(limit=0), "timeout": aiohttp.ClientTimeout()}
    with running_dev() as dev, Processes(tmp_path, stop_grace_s=HANG_S) as processes:
        async with aiohttp.ClientSession(**unlimited) as http, AsyncExitStack() as stack:
            yield DevDeployment(server, dev, processes, http, stack)


async def reach_all(caller: Caller, ports: list[int]) -> None:
    """Calls until each of these instances has answered."""
    missing = set(ports)

    async def all_have_answered() -> bool:
        missing.discard((await caller()).instance)
        return not missing

    await until(all_have_answered, "each instance answers")


# --- rolling deploys ---


async def deploy_under_load(site: DevDeployment, service: Service, upstream: int, deploys: int) -> list[str]:
    """Returns the broken promises. The direct client calls the same applications, at their own ports."""
    through_weft = site.client.at(upstream, DEPLOY_DEADLINE_S)
    directly = site.client.round_robin(service.health.passing, DEPLOY_DEADLINE_S)
    await reach_all(through_weft, service.ports)
    async with calling(DEPLOY_CALLS_PER_S, through_weft, directly) as (weft, direct):
        stops = [await site.restart(service, it) for _ in range(deploys) for it in service.instances]
        await asyncio.sleep(2)  # the last restart may have consequences, too

    # A stopping server may drop a call that it has not accepted yet, and chance decides whose call that is.
    # So a call that was open during a stop counts only towards the totals.
    kept_directly = [
        call
        for call, partner in zip(weft, direct, strict=True)
        if call.error
        and not partner.error
        and not any(call.began <= exited and signalled <= call.ended for signalled, exited in stops)
    ]
    refused = [it for it in weft if it.error == "no_instance" and service.health.fewest_passing(*it[:2])]
    print(f"\n{service.name}, {deploys} deploys: Weft {summary(weft)}; the direct client {summary(direct)}")
    problems = {
        "more calls lost than directly": max(0, len(lost(weft)) - len(lost(direct))),
        "calls lost outside of a stop that the direct client kept": len(kept_directly),
        "calls got no_instance while an instance passed": len(refused),
    }
    return [f"{service.name}: {count} {what}" for what, count in problems.items() if count]


@each_server
async def test_rolling_deploys_lose_no_call_that_a_direct_client_keeps(site: DevDeployment) -> None:
    """Half of the deploys restart `weft run`, and half only the application. Each style has its service."""
    whole = await site.start_service("weft-run", QUICK_MS, by_weft_run=True)
    alone = await site.start_service("weft-sidecar", QUICK_MS, by_weft_run=False)
    to_whole, to_alone = await site.start_caller("caller", whole, alone)

    async with asyncio.TaskGroup() as group:
        styles = [
            group.create_task(deploy_under_load(site, whole, to_whole, DEPLOYS // 2)),
            group.create_task(deploy_under_load(site, alone, to_alone, DEPLOYS - DEPLOYS // 2)),
        ]

    problems = [problem for it in styles for problem in it.result()]
    assert not problems, "\n".join(problems)


# --- a burst ---


@each_server
async def test_burst_loses_no_more_calls_than_directly_and_fails_no_check(
    site: DevDeployment, server: Server
) -> None:
    """The direct client has twin servers, so each side has the whole capacity."""
    check = [] if server.is_grpc else ["--check-http=/"]  # it waits in the same backlog
    service = await site.start_service("api", SLOW_MS, *check, by_weft_run=True)
    twins = [free_port() for _ in range(INSTANCES)]
    for port in twins:
        await site.start_application(port, SLOW_MS)
    (upstream,) = await site.start_caller("caller", service)
    callers = (
        site.client.at(upstream, BURST_DEADLINE_S),
        site.client.round_robin(lambda: twins, BURST_DEADLINE_S),
    )
    await asyncio.gather(*map(reach_all, callers, (service.ports, twins), strict=False))
    capacity_per_s = INSTANCES * server.workers * 1000 / SLOW_MS

    began = time.monotonic()
    async with calling(USUAL_LOAD * capacity_per_s, *callers) as usual:
        async with calling((OVERLOAD - USUAL_LOAD) * capacity_per_s, *callers) as extra:
            await asyncio.sleep(server.burst_s)
        await asyncio.sleep(AFTER_BURST_S)

    in_burst = sum(it.began < began + server.burst_s for it in usual[0])
    phases = {
        "during": [[*calls[:in_burst], *more] for calls, more in zip(usual, extra, strict=True)],
        "after": [calls[in_burst:] for calls in usual],
    }
    problems = []
    for phase, (weft, direct) in phases.items():
        print(f"\n{phase} the burst: Weft {summary(weft)}; the direct client {summary(direct)}", end="")
        if (more := len(lost(weft)) - len(lost(direct))) > 0:
            problems.append(f"{more} more calls lost than directly {phase} the burst")
    weft_s, direct_s = (max(it.ended - it.began for it in calls) for calls in phases["during"])
    passing = service.health.fewest_passing(began, time.monotonic())
    print(f"\nslowest call: Weft {weft_s:.1f} s, directly {direct_s:.1f} s; fewest passing: {passing}")
    if passing < INSTANCES:
        problems.append(f"{INSTANCES - passing} of {INSTANCES} instances turned critical")
    assert not problems, "\n".join(problems)


# --- a frozen instance ---


@contextmanager
def frozen(*children: Child) -> Iterator[float]:
    """Stops these processes and their descendants, and yields when it did."""
    pids = [pid for it in children for pid in family(it.pid)]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield time.monotonic()
    finally:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)


async def seconds_until_answer(caller: Caller, instance: Instance) -> float:
    """Infinite if the instance answers no call until well after RETURNED_S."""
    began, answered = time.monotonic(), asyncio.Event()

    async def call() -> Call:
        if (result := await caller()).instance == instance.port:
            answered.set()
        return result

    async with calling(FROZEN_CALLS_PER_S, call) as (calls,):
        with suppress(TimeoutError):
            await asyncio.wait_for(answered.wait(), RETURNED_S + OBSERVED_S)
    return min((it.ended - began for it in calls if it.instance == instance.port), default=math.inf)


@pytest.mark.parametrize("case", ["in-use", "idle", "with-sidecar"])
@each_server
async def test_frozen_instance_is_left_and_returns_within_ten_seconds(site: DevDeployment, case: str) -> None:
    """All processes of the application freeze, and in one case those of its sidecar too.

    An idle service gets its first call when the instance must have been left already. It declares its
    protocol, because a sidecar probes no application that might be a database.
    """
    if case == "idle":
        await site.declare_protocol("api")
    service = await site.start_service("api", QUICK_MS, by_weft_run=False)
    victim = service.instances[0]
    early = site.client.at(*await site.start_caller("early", service), FROZEN_DEADLINE_S)
    if case != "idle":
        await reach_all(early, service.ports)

    with frozen(victim.process, *([victim.sidecar] if case == "with-sidecar" else [])) as frozen_at:
        async with calling(FROZEN_CALLS_PER_S, *([] if case == "idle" else [early])) as throughout:
            await asyncio.sleep(LATE_CALLER_S)
            late = site.client.at(*await site.start_caller("late", service), FROZEN_DEADLINE_S)
            await asyncio.sleep(frozen_at + LEFT_S - time.monotonic())
            async with calling(FROZEN_CALLS_PER_S, early, late) as (early_calls, late_calls):
                await asyncio.sleep(OBSERVED_S)
    early_calls.extend(itertools.chain(*throughout))
    returned = await asyncio.gather(*(seconds_until_answer(it, victim) for it in (early, late)))

    problems = []
    for name, calls, returned_s in zip(("early", "late"), (early_calls, late_calls), returned, strict=True):
        lost_at = [it.began - frozen_at for it in lost(calls)]
        last = f", the last begun {max(lost_at):.1f} s after the freeze" if lost_at else ""
        print(f"\n{name} caller: {summary(calls)}{last}; back {returned_s:.1f} s after SIGCONT", end=" ")
        if overdue := sum(it >= LEFT_S for it in lost_at):
            problems.append(
                f"the {name} caller lost {overdue} calls begun {LEFT_S} s or more after the freeze"
            )
        if returned_s > RETURNED_S:
            problems.append(
                f"the {name} caller got no answer from the instance within {RETURNED_S} s of SIGCONT"
            )
    assert not problems, "\n".join(problems)
