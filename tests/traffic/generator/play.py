"""Plays a scene on one side, on a virtual clock of its own, and records what the clients saw."""

import asyncio
import contextlib
import statistics
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import pairwise
from typing import NamedTuple

import structlog

from tests.traffic.generator import network
from tests.traffic.generator.clients import OK, judge_answer
from tests.traffic.generator.registry import Registry
from tests.traffic.generator.scene import ERROR_ACTIONS, Action, Call, Scene, SceneKind, Step
from tests.traffic.generator.servers import Server, start_server
from tests.traffic.generator.sides import Listing, Side

ANSWER_UNDER_WAY_S = 0.01  # a list that arrives this shortly before an answer cannot have changed it
CLOSING_S = 2.0  # for the shutdown of TLS connections
# After a request has crashed an application: until the registry knows, the restart, and a passing check.
CRASH_NOTICED_S = 1.5
RESTART_S = 3.0
START_NOTICED_S = 1.0
USER_RETURN_S = 15.0  # so long after the last call that went wrong, a user must be back at its instance
STARVED_ROUNDS = 12  # by chance, an instance gets none of so many calls for each about once in a million

MakeSide = Callable[[Scene, Sequence[int]], Side]


class Outcome(NamedTuple):
    failure: str  # the reason, or ""; noise never fails
    latency_s: float
    had_passing_instance: bool  # in the caller's list, when the call ended
    instance: int | None  # None: through Weft, and no application has read the call


class Run(NamedTuple):
    outcomes: list[Outcome]  # by the calls' numbers
    listings: list[tuple[float, Listing]]  # each change of the callers' list, and its time

    @property
    def failed(self) -> set[int]:
        return {number for number, it in enumerate(self.outcomes) if it.failure}


def mean_latency_s(scene: Scene, run: Run, left_out: Collection[int] = ()) -> float:
    """Returns the mean over the calls that a server works on. A failure counts as its whole deadline."""
    return statistics.fmean(
        call.deadline_s if outcome.failure else outcome.latency_s
        for call, outcome in zip(scene.calls, run.outcomes, strict=True)
        if call.cost_s and not call.is_noise and call.number not in left_out
    )


def misplaced_calls(scene: Scene, run: Run) -> int:
    """Counts the calls that a healthy instance is denied, though they may succeed elsewhere.

    Only scenes of mistakes and of unlucky users have such a claim, since nothing happens to their instances.
    """
    sent = [(call, outcome.instance) for call, outcome in zip(scene.calls, run.outcomes, strict=True)]
    if scene.kind is SceneKind.UNLUCKY_USERS:
        return _moved_calls(sent)
    if scene.kind is SceneKind.MISTAKES:
        order = [instance for call, instance in sent if not call.is_noise and call.due_status == 200]
        return _starved_calls(order, scene.service.instances)
    return 0


def _moved_calls(sent: list[tuple[Call, int | None]]) -> int:
    """The calls that went to another instance than their user's first, unless noise excuses that."""
    homes: dict[int | None, int | None] = {}
    excused_until_s: dict[int | None, float] = {}
    moved = 0
    for call, instance in sent:
        home = homes.setdefault(call.hashed_user, instance)
        if call.is_noise:
            excused_until_s[call.hashed_user] = call.at_s + USER_RETURN_S
        elif call.at_s >= excused_until_s.get(call.hashed_user, 0):
            moved += instance != home
    return moved


def _starved_calls(order: list[int | None], instances: int) -> int:
    """The turns that instances have missed in long runs of calls without them."""
    missed = 0
    for instance in range(instances):
        turns = [-1, *(at for at, called in enumerate(order) if called == instance), len(order)]
        rounds = ((later - earlier - 1) // instances for earlier, later in pairwise(turns))
        missed += sum(count for count in rounds if count >= STARVED_ROUNDS)
    return missed


def play(scene: Scene, make_side: MakeSide) -> Run:
    """Raises what a callback or a task of the event loop has raised."""
    escaped = []
    with network.virtual_runner() as runner:
        runner.get_loop().set_exception_handler(lambda _, context: escaped.append(context))
        run = runner.run(_Player(scene).play(make_side))
    for context in escaped:
        raise context.get("exception") or AssertionError(context["message"])
    return run


class _Player:
    _side: Side
    _registry: Registry
    _began: float
    _tasks: asyncio.TaskGroup

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._servers: dict[int, Server] = {}
        self._user_turns: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._has_ended = False

    async def play(self, make_side: MakeSide) -> Run:
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(asyncio.sleep, CLOSING_S)
            reserved = [
                stack.enter_context(network.bound_socket()) for _ in range(self._scene.service.instances)
            ]
            self._side = make_side(self._scene, [it.getsockname()[1] for it in reserved])
            stack.callback(self._kill_servers)
            stack.push_async_callback(self._side.close)
            self._began = asyncio.get_running_loop().time()
            structlog.contextvars.bind_contextvars(began=self._began)
            for instance in range(len(reserved)):
                self._start_server(instance)
            await self._side.start()
            self._registry = Registry(self._side)
            stack.callback(self._registry.close)
            outcomes = await self._play_timeline()
        return Run(
            [it._replace(instance=self._side.sent_to.get(number)) for number, it in enumerate(outcomes)],
            [(at - self._began, listing) for at, listing in self._registry.changes],
        )

    async def _play_timeline(self) -> list[Outcome]:
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            tasks.create_task(self._take_steps(tasks))
            calls, callers = [], list(enumerate(self._scene.callers_start_s))
            for call in self._scene.calls:
                while callers and callers[0][1] <= call.at_s:
                    caller, start_s = callers.pop(0)
                    await self._sleep_until(start_s)
                    await self._side.start_caller(caller)
                await self._sleep_until(call.at_s)
                calls.append(tasks.create_task(self._call_in_turn(call)))
        self._has_ended = True
        return [it.result() for it in calls]

    async def _call_in_turn(self, call: Call) -> Outcome:
        if call.user is None:
            return await self._call(call)
        async with self._user_turns[call.user]:
            return await self._call(call)

    async def _call(self, call: Call) -> Outcome:
        clock = asyncio.get_running_loop().time
        began = clock()
        failure = judge_answer(call, await self._side.call(call))
        ended = clock()
        if call.is_noise:
            failure = OK
        return Outcome(
            failure, ended - began, self._registry.passing_since < ended - ANSWER_UNDER_WAY_S, None
        )

    async def _take_steps(self, tasks: asyncio.TaskGroup) -> None:
        last_end_s = max(it.at_s + it.deadline_s for it in self._scene.calls)
        for step in self._scene.steps:
            if step.at_s < last_end_s:
                await self._sleep_until(step.at_s)
                self._take_step(step, tasks)

    def _take_step(self, step: Step, tasks: asyncio.TaskGroup) -> None:
        match step.action:
            case Action.START:
                self._start_server(step.instance)
            case Action.STOP:
                self._servers.pop(step.instance).kill()
            case Action.FREEZE:
                self._servers[step.instance].freeze()
            case Action.THAW:
                self._servers[step.instance].thaw()
            case action if action in ERROR_ACTIONS:
                self._servers[step.instance].fault = action
            case Action.MEND:
                self._servers[step.instance].fault = None
            case Action.SLOW_DOWN | Action.SPEED_UP:
                self._servers[step.instance].slowness = 10 if step.action is Action.SLOW_DOWN else 1
            case Action.PASSING | Action.CRITICAL | Action.UNLISTED:
                self._registry.report(step.instance, step.action)
            case _:
                tasks.create_task(self._side.change_sidecar(step.instance, step.action))

    def _start_server(self, instance: int) -> None:
        port = self._side.app_ports[instance]
        self._servers[instance] = start_server(self._scene, port, partial(self._on_call_read, instance))

    def _on_call_read(self, instance: int, number: int) -> None:
        self._side.sent_to[number] = instance
        if self._scene.calls[number].crashes and not self._has_ended:
            self._servers.pop(instance).kill()
            self._tasks.create_task(self._restart_after_crash(instance))

    async def _restart_after_crash(self, instance: int) -> None:
        await asyncio.sleep(CRASH_NOTICED_S)
        self._registry.report(instance, Action.CRITICAL)
        await asyncio.sleep(RESTART_S - CRASH_NOTICED_S)
        self._start_server(instance)
        await asyncio.sleep(START_NOTICED_S)
        self._registry.report(instance, Action.PASSING)

    def _kill_servers(self) -> None:
        for server in self._servers.values():
            server.kill()

    async def _sleep_until(self, at_s: float) -> None:
        if (wait_s := self._began + at_s - asyncio.get_running_loop().time()) > 0:
            await asyncio.sleep(wait_s)
