"""Instances of the service `api` and their callers, with a registry and sidecars in this process."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress
from datetime import timedelta
from functools import cached_property

from aiohttp import ClientError
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import RequestReceived
from h2.exceptions import ProtocolError

from registry.mesh.compile import Settings
from sidecar.policy.compile import compile_snapshot
from tests.support.control_plane.catalog import compile_proxy
from tests.support.data_plane import proxy_engines
from tests.support.data_plane.ingress import Edge, definition
from tests.support.processes import free_port
from tests.support.protocols.listener import HOST, listening
from weft_instance.supervisor.instance import Upstream


class App:
    """Answers with its name and the HTTP version, as far as it `speaks` that. `/watch` sends only a head,
    and `/poll` nothing. Other bytes than HTTP get its name. In HTTP/1.1, `/report` blocks it for 5 s,
    `/bug` fails, `/crash` ends it, `/health` passes, and other paths get `status`."""

    def __init__(self, name, speaks):
        self.name, self.speaks = name, speaks
        self.runs = asyncio.Event()
        self.runs.set()
        self.is_deadlocked = self.is_full = False
        self.status, self.delay_s = 200, 0.0
        self.crashing = None
        self.heads, self.writers = [], []
        self.port, self._listener = 0, AsyncExitStack()

    async def restart(self):
        await self._listener.aclose()
        self.port = await self._listener.enter_async_context(listening(self.serve, self.port))

    async def stop(self):
        self.runs.set()
        await self._listener.aclose()

    async def serve(self, reader, writer):
        self.writers.append(writer)
        h2 = None
        with suppress(ConnectionError, ProtocolError):
            while not self.is_full and (data := await reader.read(65536)):
                await self.runs.wait()
                if data.startswith(b"PRI") and "2" in self.speaks:
                    (h2 := H2Connection(H2Configuration(client_side=False))).initiate_connection()
                if h2:
                    self._http2(h2, data)
                    writer.write(h2.data_to_send())
                elif data.startswith(b"\0"):
                    writer.write(b"" if b"slow" in data else self.name.encode())
                elif data.startswith(b"PRI") or "1" not in self.speaks:
                    return
                elif b"/poll" not in data:
                    self.heads.append(data)
                    await self._http1(data, writer)

    async def _http1(self, data, writer):
        if b"/report" in data:
            self.runs.clear()
            await asyncio.sleep(5)
            self.runs.set()
        if b"/crash" in data:
            self.crashing = asyncio.create_task(self.stop())
            await asyncio.Event().wait()
        if self.delay_s:
            await asyncio.sleep(self.delay_s)
        status = 500 if b"/bug" in data else 200 if b"/health" in data else self.status
        writer.write(b"HTTP/1.1 %d OK\r\ncontent-length: 2\r\n\r\n%b1" % (status, self.name.encode()))

    def _http2(self, h2, data):
        for it in h2.receive_data(data):
            if isinstance(it, RequestReceived) and not self.is_deadlocked:
                path = dict(it.headers)[b":path"]
                with suppress(ProtocolError):  # the call was cancelled meanwhile
                    if path != b"/poll":
                        h2.send_headers(it.stream_id, [(":status", "200")])
                    if path not in (b"/poll", b"/watch"):
                        h2.send_data(it.stream_id, f"{self.name}2".encode(), end_stream=True)


class TrafficMesh(Edge):
    """It hands the engines their configuration itself, because a gRPC stream would need the real clock."""

    @cached_property
    def zones(self):
        """By the name of an instance or a caller. Set it before they start."""
        return {}

    @cached_property
    def _switches(self):
        return proxy_engines.EngineMesh(self.client.registry.log.view().cluster.trust_domain)

    def _snapshot(self, name):
        state = self.client.registry.log.view()
        return compile_snapshot(compile_proxy(state, f"dc1/n1/{name}", Settings(True)), state.index)

    async def start(self, definition):
        if zone := self.zones.get(definition["ID"]):
            definition = definition | {"Locality": {"Region": "eu", "Zone": zone}}
        await self.client.put("/v1/agent/service/register", definition)
        name, tls = definition["ID"], self._switches.tls(definition["Name"], ttl=timedelta(days=1))
        self.engines[name] = await self._switches.engine(self._snapshot(name), tls)
        self.stack.push_async_callback(self.engines[name].close)

    async def write(self, *entries):
        for entry in entries:
            await self.client.put("/v1/config", entry)
        for name, engine in self.engines.items():
            engine.swap_snapshot(self._snapshot(name))

    async def instances(self, names, speaks="1"):
        apps = [App(it, speaks) for it in names]
        for app in apps:
            await app.restart()
            self.stack.push_async_callback(app.stop)
            await self.start(definition("api", app.port) | {"ID": app.name})
        return apps

    async def caller(self, upstream="api", name="web", service="web"):
        """Later calls go through this one."""
        self.port = free_port()
        await self.start(
            definition(service, free_port(), [Upstream(upstream, self.port).to_json()]) | {"ID": name}
        )
        await self.write()

    async def call(self, path="/", within_s=1):
        """The instance's name, or what went wrong."""
        try:
            reply = await asyncio.wait_for(self.get(path), within_s)
        except TimeoutError:
            return "late"
        except ClientError:
            return "reset"
        return reply.headers.get("x-weft-reason") or (
            reply.body[:1].decode() if reply.status == 200 else "error"
        )

    async def calls(self, for_s, within_s=1):
        results, clock = Counter(), asyncio.get_running_loop().time
        end = clock() + for_s
        while clock() < end:
            results[await self.call(f"/items/{results.total()}", within_s)] += 1
            await asyncio.sleep(0.05)
        return results

    async def dial(self):
        """Returns the instance's name, or "" after a reset, and the open TCP connection."""
        reader, writer = await asyncio.open_connection(HOST, self.port)
        self.stack.callback(lambda: writer.transport.abort())  # a collected writer would close it early
        writer.write(b"\0\0\0\0")
        with suppress(ConnectionError):
            return (await reader.read(1)).decode(), reader, writer
        return "", reader, writer

    async def watch(self):
        return await self.stack.enter_async_context(self.http.get(f"http://{HOST}:{self.port}/watch"))

    def states(self, caller="web"):
        (target,) = self.engines[caller].status()["targets"].values()
        return [it["state"] for it in target["instances"]]

    @property
    def ejections(self):
        return sum(it.series.ejections for it in self.engines["web"].pools.values())
