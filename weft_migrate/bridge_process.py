"""The process of `weft migrate bridge`, which lets services in Consul and in Weft call each other.

It runs the bridge's proxies, and keeps its registrations and config entries current in both registries.
"""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import orjson

from weft.api_client.client import ApiError
from weft.host.import_path import without_working_directory
from weft.host.programs import own_command
from weft.identity.credential import Credential
from weft.kernel.aio import Tasks
from weft.kernel.errors import EnvironmentProblem, Unavailable, UsageError, WeftError
from weft_cli.views.output import say
from weft_instance.runner import tether
from weft_instance.runner.children import Child

from .registries import Registry

if TYPE_CHECKING:
    from weft.answers import Json

    from .translators.consul.bridge import Bridge, DesiredState, RegistryState

STOP_S = 35.0  # how long a proxy may drain before it is killed
SIDECAR_START_S = 60.0
POLL_S = 0.05


class Reconciler:
    """Syncs the bridge's services and config entries in Consul and Weft. Blocks; may raise WeftError."""

    def __init__(self, consul: Registry, weft: Registry, first_port: int) -> None:
        self.consul = consul
        self.weft = weft
        self._free = filter(_is_port_free, range(first_port, 65536))
        self._ports: dict[str, int] = {}
        self._sides: dict[Registry, RegistryState] = {}
        self._warned: set[str] = set()

    def port(self, name: str) -> int:
        """Returns the local port of the bridge's listener `name`, and assigns a free one at the first call.

        No port is reused, so a late call cannot reach the wrong service. Raises EnvironmentProblem if none is
        left.
        """
        if name not in self._ports:
            self._ports[name] = next(self._free, 0)
        if not self._ports[name]:
            raise EnvironmentProblem("no port is free for the bridge; use a lower --first-port")
        return self._ports[name]

    def plan(self) -> Bridge:
        from .translators.consul.bridge import Bridge

        self._read()
        bridge = Bridge(self._sides[self.consul], self._sides[self.weft], self.port)
        for problem in bridge.problems:
            self._warn(problem)
        return bridge

    def access_differences(self) -> Iterator[str]:
        """Describes how the two meshes authorise calls differently. Uses the data that `plan()` read."""
        from .translators.consul.bridge import different_intentions

        if self.consul.settings.allows_calls != self.weft.settings.allows_calls:
            yield "One mesh allows calls by default, and the other denies them."
        if names := different_intentions(*self._sides.values()):
            yield f"The intentions of these services differ; see `weft migrate consul`: {', '.join(names)}"

    def require_stopped(self) -> None:
        """Raises UsageError if another bridge runs, because two would undo each other's writes."""
        from .translators.consul.overlay import GATEWAY

        weft = self._sides[self.weft]
        for gateway in (instance for instance in weft.instances if instance["Service"]["ID"] == GATEWAY):
            node = gateway["Node"]["Node"]
            is_well = all(check["Status"] == "passing" for check in gateway["Checks"])
            if is_well if node != weft.node else not _is_port_free(gateway["Service"]["Port"]):
                raise UsageError(f"a bridge is running on {node}; stop it first")

    def sync(self) -> Bridge:
        bridge = self.plan()
        self._apply_steps(self.weft, bridge.in_weft)
        self._apply_steps(self.consul, bridge.in_consul)
        return bridge

    def remove(self, *, apply: bool) -> int:
        """Removes the bridge from both registries; a dry run unless `apply`. Returns the exit code."""
        from .translators.consul.bridge import DesiredState

        self._read()
        if apply:
            self.require_stopped()
        for registry in self._sides:
            self._apply_steps(registry, DesiredState(), apply=apply)
        if not self._warned:
            say("The bridge is removed." if apply else "Remove the bridge with --remove --apply.")
        return int(bool(self._warned))

    def _read(self) -> None:
        from .translators.consul.bridge import KINDS, RegistryState

        for side in (self.consul, self.weft):
            entries = side.read_rows(KINDS)
            local = side.get("/v1/agent/services")
            node = side.agent["Config"]["NodeName"]
            address = side.agent["Member"]["Addr"]
            self._sides[side] = RegistryState(
                node, address, side.instances(), entries, local, side.has_legacy_intentions
            )

    def _apply_steps(self, registry: Registry, wanted: DesiredState, *, apply: bool = True) -> None:
        from .translators.consul.bridge_steps import sync_steps

        for step in sync_steps(self._sides[registry], wanted):
            try:
                if apply:
                    registry.send(step.request)
                say(f"{registry.name}: {step.action} {step.key}")
            except ApiError as refusal:
                if step.is_guard or refusal.status == 403:
                    raise ApiError(refusal.status, f"{step.key}: {refusal.text}") from None
                self._warn(f"failed to {step.action} {step.key}: {refusal.text}")

    def _warn(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            say(text, err=True)


class BridgeProcess:
    def __init__(self, reconciler: Reconciler, consul_proxy: Sequence[str], consul_ca_file: str) -> None:
        self._reconciler = reconciler
        self._consul_proxy = consul_proxy
        self._children: dict[tuple[Registry, str], Child] = {}
        self._tasks = Tasks()
        # Drop the token variables, so that no proxy inherits the other mesh's management token.
        self._environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("WEFT_", "CONSUL_HTTP_TOKEN"))
        }
        api = reconciler.consul.api
        variables = {
            "CONSUL_HTTP_ADDR": api.registry,
            "CONSUL_HTTP_TOKEN": api.token,
            "CONSUL_CACERT": consul_ca_file,
        }
        self._for_consul = self._environment | {name: value for name, value in variables.items() if value}

    async def run(self, interval_s: float) -> None:
        """Syncs every `interval_s` until a stop signal arrives. Raises WeftError only during start-up. Later
        errors are printed, so the proxies survive an outage."""
        self._reconciler.require_stopped()
        stop = asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        with tempfile.TemporaryDirectory(prefix="weft-") as folder:
            try:
                await self._sync_once(Path(folder))
                say("The bridge is running.")
                while not await _wait_until(stop.is_set, interval_s):
                    try:
                        await self._sync_once(Path(folder))
                    except WeftError as error:
                        say(f"bridge sync failed: {error}", err=True)
            finally:
                await self._stop()

    async def _sync_once(self, folder: Path) -> None:
        """Syncs the registries once, starts missing proxies, and stops Consul's unneeded ones. Weft's proxies
        start first, so that they already serve when Consul begins to send calls."""
        consul = self._reconciler.consul
        weft = self._reconciler.weft
        bridge = await asyncio.to_thread(self._reconciler.sync)
        for name, proxy in bridge.in_weft.proxies.items():
            if (weft, name) not in self._children:
                await self._start_sidecar(name, proxy, folder)
        for name in bridge.in_consul.proxies:
            if (consul, name) not in self._children:
                port = str(self._reconciler.port(f"{name} admin"))
                command = [word.replace("{port}", port).replace("{id}", name) for word in self._consul_proxy]
                self._watch(consul, name, Child(command, self._for_consul))
        needed = {*bridge.in_consul.proxies, *(lane.name for lane in bridge.closing)}
        for (registry, name), child in self._children.items():
            if registry is consul and name not in needed:
                child.signal(signal.SIGTERM)

    async def _start_sidecar(self, name: str, proxy: Json, folder: Path) -> None:
        from .translators.consul.bridge_steps import registration

        weft = self._reconciler.weft
        credential = folder / name
        ready = folder / f"{name}.ready"
        request = registration(name, proxy)._replace(query={"credential": ""})
        Credential.from_json(orjson.dumps(await asyncio.to_thread(weft.send, request))).write(credential)
        ready.unlink(missing_ok=True)
        admin = f"127.0.0.1:{self._reconciler.port(f'{name} sidecar admin')}"
        flags = ("--credential", str(credential), "--ready-file", str(ready), "--admin-address", admin)
        environment = without_working_directory(self._environment)
        self._watch(weft, name, Child((*own_command(), "sidecar", *flags), environment))
        await _wait_until(lambda: ready.exists() or (weft, name) not in self._children, SIDECAR_START_S)
        if not ready.exists():
            raise Unavailable(f"the proxy {name} failed to start; see the lines above")

    def _watch(self, registry: Registry, name: str, child: Child) -> None:
        """Tracks a proxy until it exits. The next round restarts it if the bridge still needs it."""

        async def forget() -> None:
            say(f"{registry.name}: proxy/{name} exited with {await child.wait()}")
            watchdog.kill()
            del self._children[registry, name]

        self._children[registry, name] = child
        # It stops the proxy if the bridge is killed.
        watchdog = Child(tether.command(child.pid, signal.SIGTERM, STOP_S), {}, stdin=subprocess.PIPE)
        self._tasks.spawn(forget(), name)

    async def _stop(self) -> None:
        for number in (signal.SIGTERM, signal.SIGKILL):
            for child in self._children.values():
                child.signal(number)
            await _wait_until(lambda: not self._children, STOP_S)


async def _wait_until(condition: Callable[[], bool], seconds: float) -> bool:
    for _ in range(round(seconds / POLL_S)):
        if condition():
            break
        await asyncio.sleep(POLL_S)
    return condition()


def _is_port_free(port: int) -> bool:
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(("", port))
        return True
    return False
