"""The composition root of a shared proxy: one process that runs the sidecars of several instances.

It accepts connections from their systemd units, and runs the instance of each as a tenant.
"""

import asyncio
import contextlib
import gc
import logging
import os
import shutil
import signal
import socket
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import structlog

import sidecar.gateways.roles  # noqa: F401 - now, so that the engines are among the frozen objects
from weft.api_client.client import ApiClient
from weft.host import memory, open_files, systemd
from weft.host.unix_sockets import peer_uid
from weft.kernel.aio import Tasks, cancel_all, next_tick
from weft.kernel.blocking import Threads, on_disk
from weft.kernel.errors import EnvironmentProblem, InvariantBroken, WeftError
from weft.kernel.event_loop import EventLoop
from weft.kernel.tenant import TENANT, Tenant
from weft.telemetry import logs, output

from ..supervisor import plan
from ..supervisor.application_check import Checks
from ..supervisor.instance import Instance, Registration
from ..supervisor.live_settings import Reread
from ..supervisor.supervisor import InstanceSupervisor
from . import carried_state, overload
from .generations import Generations
from .protocol import BUILD, LINE_BYTES_MAX, START_S, Attachment, Descriptors, Greeting, obstacle_in
from .unit_link import UnitLink

TICK_S = 1.0
UNUSED_TICKS = 10  # without an instance, until the proxy exits; its socket starts it again
# Memory is freed at these ticks after an instance has come or gone. Timers hold an ended one for a while.
SETTLED_TICKS = (1, 4, 20, 120)
STOP_S = 2.0  # for the open calls when the proxy itself is stopped
REQUEST_BYTES_MAX = 512
DESCRIPTORS_MAX = 16  # of an attachment

log = structlog.get_logger(__name__)


class Setup(NamedTuple):
    """The unit whose key is KEY runs as the owner of `units_dir`/KEY, and only that user may attach as it."""

    name: str
    state_dir: Path
    runtime_dir: Path
    units_dir: Path
    environment: Mapping[str, str]  # for a successor
    surroundings: dict[str, str]
    make_reread: Callable[[ApiClient, Mapping[str, Any]], Reread]
    print_error: Callable[[WeftError], int]


class _Loop(EventLoop):
    threads = Threads(1024)  # so that instances whose registry hangs leave some for the others


def run(listener: socket.socket, setup: Setup) -> None:
    """Runs until a signal, or until it has no instance any more."""
    open_files.raise_limit()
    memory.use_one_arena()
    memory.trim_after_startup()
    asyncio.run(Proxy(listener, setup).run(), loop_factory=_Loop)


class Proxy:
    def __init__(self, listener: socket.socket, setup: Setup) -> None:
        self._listener = listener
        self._setup = setup
        self._generations = Generations(setup.runtime_dir, listener.fileno(), setup.environment)
        self._tasks = Tasks()
        self._units: set[asyncio.Task[None]] = set()
        self._links: set[UnitLink] = set()
        self._tenants: dict[Tenant, str] = {}  # with their keys
        self._is_stopping = False
        self._settled_ticks = 0

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop)
        self._listener.setblocking(False)
        self._accept_again()
        self._tasks.spawn_loop(self._generations.beat, "heartbeat")
        watchdog = self._tasks.spawn_loop(systemd.feed_watchdog, "watchdog")
        self._tasks.spawn_loop(lambda: overload.watch(self._setup.name, self._tenants), "overload")
        log.info("ready", proxy=self._setup.name)
        unused_ticks = 0
        while self._units or (self._accepts and (unused_ticks < UNUSED_TICKS or self._generations.others())):
            await next_tick(TICK_S / 10 if self._is_stopping else TICK_S)
            if self._generations.is_replaced:
                watchdog.cancel()  # systemd would log each message
            unused_ticks = 0 if self._units else unused_ticks + 1
            self._settled_ticks += 1
            if self._settled_ticks in SETTLED_TICKS:
                gc.collect()
                self._tasks.spawn(asyncio.to_thread(memory.release), "memory")
        loop.remove_reader(self._listener.fileno())
        await self._tasks.close()
        log.info("stopped")

    @property
    def _accepts(self) -> bool:
        return not (self._is_stopping or self._generations.is_replaced)

    def _stop(self) -> None:
        """No instance drains in full, because none can return before the last one has ended."""
        self._is_stopping = True
        for link in list(self._links):
            link.evict(STOP_S)

    # --- a unit ---

    def _accept_again(self) -> None:
        asyncio.get_running_loop().add_reader(self._listener.fileno(), self._accept)

    def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        if not self._accepts:
            loop.remove_reader(self._listener.fileno())
            return
        try:
            unit, _ = self._listener.accept()
        except BlockingIOError:
            return
        except OSError:  # no descriptor is free
            loop.remove_reader(self._listener.fileno())
            loop.call_later(TICK_S, self._accept_again)
            return
        self._units.add(task := self._tasks.spawn(self._serve_unit(unit), "unit"))
        task.add_done_callback(self._units.discard)

    def _keys_of(self, user_id: int) -> set[str]:
        keys = set()
        for folder in self._setup.units_dir.glob("*"):
            with contextlib.suppress(OSError):
                if folder.lstat().st_uid == user_id:
                    keys.add(folder.name)
        return keys

    async def _serve_unit(self, unit: socket.socket) -> None:
        passed: list[int] = []
        try:
            with unit:
                if not (keys := self._keys_of(user_id := peer_uid(unit))):
                    return
                unit.setblocking(False)
                unit.sendall(msgspec.json.encode(Greeting(BUILD, self._setup.surroundings)) + b"\n")
                request, passed = await asyncio.wait_for(_receive(unit), START_S)
                match request.split():
                    case ["replace", key] if key in keys:
                        await self._replace(unit)
                    case ["copy" | "take" as verb, key] if key in keys:
                        await self._give_state(unit, self._setup.state_dir / key, keeps_it=verb == "copy")
                    case ["attach", key] if key in keys and len(passed) >= len(Descriptors._fields):
                        await self._attach(unit, key, user_id, passed)
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warning("failed to take a unit's instance", error=str(error))
        finally:
            _close_all(passed)

    async def _replace(self, unit: socket.socket) -> None:
        try:
            await self._generations.replace()
        except EnvironmentProblem as error:
            unit.sendall(f"{error}\n".encode())

    async def _give_state(self, unit: socket.socket, folder: Path, *, keeps_it: bool) -> None:
        files = await on_disk(folder, lambda: carried_state.open_files(folder, is_for_successor=keeps_it))
        try:
            if not keeps_it:
                await on_disk(folder, shutil.rmtree, folder, True)
            socket.send_fds(unit, [f"{' '.join(files)}\n".encode()], list(files.values()))
        finally:
            _close_all(list(files.values()))

    async def _attach(self, unit: socket.socket, key: str, user_id: int, passed: list[int]) -> None:
        reader, writer = await asyncio.open_unix_connection(sock=unit.dup(), limit=LINE_BYTES_MAX)
        with contextlib.closing(writer):
            line = await asyncio.wait_for(reader.readline(), START_S)
            attachment = msgspec.json.decode(line, type=Attachment)
            state_dir = self._setup.state_dir / key
            files = dict(zip(attachment.state_files, passed[len(Descriptors._fields) :], strict=False))
            if attachment.has_moved:
                await on_disk(state_dir, carried_state.replace, state_dir, files)
            sockets = [descriptor for descriptor in passed if descriptor not in files.values()]
            link = UnitLink(self._setup.name, state_dir, user_id, attachment, sockets, writer)
            with contextlib.closing(link):
                tenant = Tenant(self._tenants, logs.open_output(passed.pop(0), f"the log of {key}"))
                _close_all(passed)
                self._tenants[tenant] = key
                self._links.add(link)
                self._settled_ticks = 0
                log.info("instance attached", key=key)
                listening = self._tasks.spawn(link.listen(reader), "stand-in")
                try:
                    work = self._run_instance(tenant, link, attachment, state_dir)
                    code = await self._tasks.spawn(work, "instance")
                finally:
                    listening.cancel()
                    self._links.discard(link)
                    await self._remove(tenant)
                log.info("instance detached", key=key, exit_code=code)
                if not self._is_stopping:  # or else its unit must start again
                    link.say(f"exit {code}")

    async def _remove(self, tenant: Tenant) -> None:
        """Does for an instance what the end of a process would."""
        await cancel_all(lambda context: context.get(TENANT) is tenant)
        for saver in tenant.savers.values():
            saver.abandon()
        del self._tenants[tenant]
        self._settled_ticks = 0
        await asyncio.to_thread(output.end, tenant.output)

    # --- its instance ---

    async def _run_instance(
        self, tenant: Tenant, link: UnitLink, attachment: Attachment, state_dir: Path
    ) -> int:
        """Returns the exit code that a process of its own would have."""
        TENANT.set(tenant)
        try:
            api, instance, settings = plan.decode(attachment.plan)
            if obstacle := obstacle_in(api, instance, settings):
                raise EnvironmentProblem(f"a shared proxy cannot run this instance, because {obstacle}")
            api.token_file = None  # the unit's copy never changes
            tenant.log_level = logging.getLevelNamesMapping()[settings.sidecar.log_level.upper()]
            if self._is_stopping:
                return 0
            settings = plan.Settings(
                replace(settings.sidecar, state_dir=state_dir), settings.checks, settings.discovery_address
            )
            reread = self._without_obstacles(api, settings, self._setup.make_reread(api, attachment.options))
            registration = Registration(api, instance)
            await InstanceSupervisor(
                registration, settings, reread, is_successor=attachment.is_successor, home=link
            ).run()
        except Exception as error:
            if isinstance(error, WeftError) and not isinstance(error, InvariantBroken):
                return self._setup.print_error(error)
            log.exception("the instance has failed")
            return InvariantBroken.exit_code
        finally:
            if attachment.has_moved and not link.is_claimed:
                await link.forget_state()
        return 0

    @staticmethod
    def _without_obstacles(api: ApiClient, settings: plan.Settings, reread: Reread) -> Reread:
        def shareable(running: Instance, variables: Mapping[str, str]) -> tuple[Instance, Checks] | None:
            wanted = reread(running, variables)
            return None if wanted is None or obstacle_in(api, wanted[0], settings) else wanted

        return shareable


async def _receive(unit: socket.socket) -> tuple[str, list[int]]:
    """Reads the first line. The kernel ends a read with the bytes that have brought descriptors."""
    loop = asyncio.get_running_loop()
    loop.add_reader(unit.fileno(), (is_readable := asyncio.Event()).set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(unit.fileno())
    line, passed, _, _ = socket.recv_fds(unit, REQUEST_BYTES_MAX, DESCRIPTORS_MAX)
    return line.decode(errors="replace"), passed


def _close_all(descriptors: list[int]) -> None:
    while descriptors:
        os.close(descriptors.pop())
