"""An ingress gateway with its registry and sidecars, all in this process, and builders of its entries."""

import asyncio
import random
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import orjson
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

from registry.mesh.compile import Settings
from sidecar.app import Sidecar
from sidecar.config.options import SidecarConfig
from sidecar.lifecycle.serving import make_engine
from tests.support.control_plane.catalog import compile_proxy
from tests.support.control_plane.registry import Client, running_registry
from tests.support.data_plane.http1 import aiohttp_app
from tests.support.identity.pki import self_signed_pem
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.kernel.clock import SystemClock
from weft.kernel.files import write_private

Json = dict[str, Any]
pair_for = cache(self_signed_pem)


def certificate(name: str, host: str = "shop.test") -> Json:
    chain, key = pair_for(host)
    return {
        "Kind": "inline-certificate",
        "Name": name,
        "Certificate": chain.decode(),
        "PrivateKey": key.decode(),
    }


def trusting(host: str = "shop.test") -> ssl.SSLContext:
    return ssl.create_default_context(cadata=pair_for(host)[0].decode())


def listener(port: int, *certificates: str, **more: Any) -> Json:
    tls = {"Certificates": [{"Name": it} for it in certificates], **more.pop("TLS", {})}
    return {"Name": "main", "Port": port, "Protocol": "http", "TLS": tls, **more}


def gateway(*listeners: Json, **more: Any) -> Json:
    return {"Kind": "api-gateway", "Name": "edge", "Listeners": [*listeners], **more}


def rule(prefix: str = "/", service: str = "web", **filters: Any) -> Json:
    matches = [{"Path": {"Match": "prefix", "Value": prefix}}]
    return {"Matches": matches, "Services": [{"Name": service}], "Filters": filters}


def answering(prefix: str, **filters: Any) -> Json:
    return rule(prefix, **filters) | {"Services": []}


def route(*rules: Json, **more: Any) -> Json:
    return {"Kind": "http-route", "Name": "shop", "Parents": [{"Name": "edge"}], "Rules": [*rules], **more}


def tcp_route(service: str) -> Json:
    return {
        "Kind": "tcp-route",
        "Name": service,
        "Parents": [{"Name": "edge"}],
        "Services": [{"Name": service}],
    }


def definition(name: str, port: int = 0, upstreams: Any = (), **ports: int) -> Json:
    checks = [{"TTL": "1h", "Status": "passing"}]
    proxy = {"Port": free_port(), "Checks": checks, "Proxy": {"Upstreams": upstreams}}
    named = [{"Name": key, "Port": number} for key, number in ports.items()]
    return {"Name": name, "Port": port, "Ports": named, "Connect": {"SidecarService": proxy}}


class Reply(NamedTuple):
    status: int
    headers: Any
    body: bytes

    @property
    def target(self) -> str:
        return orjson.loads(self.body)["target"]

    def seen(self, header: str) -> list[str]:
        """The values that the application got."""
        assert self.status == 200, self
        return [value for name, value in orjson.loads(self.body)["fields"] if name == header]


class Edge:
    """The gateway `edge`. `port` is free for a listener."""

    def __init__(self, client: Client, folder: Path, stack: AsyncExitStack) -> None:
        self.client, self.folder, self.stack = client, folder, stack
        self.port = free_port()
        self.engines: dict[str, Any] = {}
        self.runs: dict[str, asyncio.Task[Any]] = {}  # each ends when its proxy exits

    async def start(self, definition: Json) -> None:
        name = definition.get("ID", definition["Name"])
        path, ready = self.folder / name, self.folder / f"{name}.ready"
        write_private(path, await self.client.put("/v1/agent/service/register?credential", definition))

        def switch(*parts: Any) -> Any:
            return self.engines.setdefault(name, make_engine(*parts))

        config = SidecarConfig(path, ready_file=ready, drain_timeout_s=0)
        sidecar = Sidecar(config, SystemClock(), random.Random(1), switch)
        task = self.runs[name] = asyncio.create_task(sidecar.run())
        self.stack.push_async_callback(asyncio.wait_for, task, 20)
        self.stack.callback(sidecar.stop)
        await until(lambda: ready.exists() or task.done())

    async def serve(self, name: str, port: int = 0, upstreams: Any = (), **ports: int) -> None:
        await self.start(definition(name, port, upstreams, **ports))

    async def write(self, *entries: Json) -> None:
        """Returns once all proxies obey."""
        for entry in entries:
            await self.client.put("/v1/config", entry)
        await until(lambda: all(map(self._is_current, self.engines.values())))

    async def delete(self, entry: str) -> None:
        assert (await self.client.call("DELETE", f"/v1/config/{entry}"))[0] == 200
        await self.write()

    def _is_current(self, engine: Any) -> bool:
        held = engine.snapshot.source
        wanted = compile_proxy(self.client.registry.log.view(), engine.snapshot.instance_key, Settings(True))
        is_bound = all(f"port {it}" in engine.bound_listeners() for it in getattr(engine, "ports", ()))
        return (
            is_bound
            and held.keys() == wanted.keys()
            and all(held[name].version == it.version for name, it in wanted.items())
        )

    async def app(self, handler: Any) -> int:
        """Serves every request with `handler`, or answers with it if it is a text. Returns the port."""

        async def says(_request: web.Request) -> web.Response:
            return web.Response(text=handler)

        server = RawTestServer(says if isinstance(handler, str) else handler)
        return (await self.stack.enter_async_context(server)).port

    def counted(self, spec: Any, *labels: str, at: str = "edge") -> int:
        return self.engines[at].telemetry.count(spec, *labels).value

    async def explain(self, source: str, destination: str, **request: Any) -> str:
        body = {"Source": source, "Destination": destination, **request}
        status, *_, answer = await self.client.call("POST", "/v1/mesh/explain", body)
        assert status == 200, answer
        return str(orjson.loads(answer)["Steps"])

    async def get(
        self, path: str = "/seen", headers: Any = None, *, tls: Any = False, port: int = 0, **more: Any
    ) -> Reply:
        """`tls` is a flag or a context."""
        url = URL(f"{'https' if tls else 'http'}://127.0.0.1:{port or self.port}{path}", encoded=True)
        more |= {"headers": headers, "ssl": trusting() if tls is True else tls, "allow_redirects": False}
        async with self.http.request(more.pop("method", "GET"), url, **more) as answer:
            return Reply(answer.status, answer.headers, await answer.read())


@asynccontextmanager
async def running_edge(folder: Path, kind: str = "api-gateway") -> AsyncIterator[Edge]:
    """With the service `web`, which is `aiohttp_app`."""
    async with running_registry() as client, aiohttp_app() as app, AsyncExitStack() as stack:
        edge = Edge(client, folder, stack)
        await edge.serve("web", app.port)
        await edge.start({"Kind": kind, "Name": "edge", "Proxy": {"Config": {"bind_address": "127.0.0.1"}}})
        edge.http = await stack.enter_async_context(
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(20), cookie_jar=aiohttp.DummyCookieJar())
        )
        yield edge


SHOP = certificate("shop")
