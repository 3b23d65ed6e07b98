"""The fleet's servers, and a client that tries them in turn, as an agent does."""

import asyncio
import contextlib
import gzip
import json
import re
import ssl
from collections import Counter, defaultdict
from pathlib import Path
from typing import Any

import aiohttp

from weft.kernel.pacing import LoopLag

from .. import registry_servers
from ..errors import LoadFailed
from ..processes import Child
from .channel import Channel

ATTEMPTS = 240
PAUSE_S = 0.5
# Given OpenSSL's whole list, a gRPC server picks P-384. That handshake costs it twice a gRPC client's.
CURVE = "prime256v1"


class FleetServers:
    """`weft` is the command of the version under test."""

    http: aiohttp.ClientSession

    def __init__(
        self, stack: contextlib.ExitStack, folder: Path, size: int, weft: tuple[str, ...], *, on_etcd: bool
    ) -> None:
        self.folder = folder
        self.weft = weft
        self._stack = stack
        etcd = registry_servers.etcd(stack, folder, 1)[1]["servers"][0] if on_etcd else ""
        self.servers, self.told = registry_servers.weft(stack, folder, size, weft, etcd)
        self.shares_proxies = True  # a machine's instances have one connection
        self.alive = set(range(size))
        self.killed: list[Child] = []
        self.has_traffic = asyncio.Event()  # until then, the sidecars have nothing to report
        self.lag = LoopLag()  # of the simulator, whose delay real agents would not share
        self._dialling = defaultdict[str, asyncio.Lock](asyncio.Lock)  # by address
        self.counts = Counter[str]()
        self.roots = (folder / "weft-server-ca.pem").read_bytes()
        self.tls = ssl.create_default_context(cadata=self.roots.decode())
        self.tls.set_alpn_protocols(["h2"])
        self.tls.set_ecdh_curve(CURVE)

    async def dial(self, address: str, tls: ssl.SSLContext, source: str, timeout_s: float) -> Channel:
        """Raises OSError. One handshake begins in each turn, or simulated agents would miss heartbeats.
        Each port has its own queue, because a real agent does not wait for sidecars to dial."""
        async with self._dialling[address]:
            await asyncio.sleep(0)
        try:
            async with self.lag.timeout(timeout_s):
                return await Channel.to(address, tls, source, self.counts)
        except TimeoutError:
            self.counts["handshakes_abandoned"] += 1
            raise

    def start(self, name: str, *command: str) -> Child:
        return self._stack.enter_context(Child(name, command, self.folder))

    def kill(self, number: int) -> None:
        self.servers[number].kill()
        self.killed.append(self.servers[number])
        self.alive.discard(number)

    def revive(self) -> None:
        for number, old in enumerate(self.servers):
            if number not in self.alive:
                self.servers[number] = self.start(f"{old.name}+", *old.command)
                self.alive.add(number)

    async def ask(self, path: str, body: object = None, turn: int = 0, token: str = "") -> tuple[bytes, str]:
        """A GET, or with a body a PUT. Returns the answer and its index. Raises LoadFailed."""
        headers = {"X-Consul-Token": token or self.told["token"], "Accept-Encoding": "gzip"}
        for attempt in range(ATTEMPTS):
            url = f"http://{self.told['http'][(turn + attempt) % len(self.servers)]}/v1/{path}"
            with contextlib.suppress(aiohttp.ClientError):
                async with self.http.request(
                    "GET" if body is None else "PUT", url, json=body, headers=headers
                ) as response:
                    text = await response.read()
                self.counts["http_bytes"] += len(text)
                if response.status == 200:
                    text = gzip.decompress(text) if "Content-Encoding" in response.headers else text
                    return text, response.headers.get("X-Consul-Index", "")
                if response.status < 429:
                    raise LoadFailed(f"{path}: {response.status} {text[:200]!r}")
            await asyncio.sleep(PAUSE_S)
        raise LoadFailed(f"{path}: no server answers")

    async def json(self, path: str, body: object = None, turn: int = 0, token: str = "") -> Any:
        return json.loads((await self.ask(path, body, turn, token))[0] or "null")

    async def metrics(self) -> dict[int, dict[str, float]]:
        pages = {
            number: (await self.ask("agent/metrics?format=prometheus", None, number))[0]
            for number in sorted(self.alive)
        }
        return {
            number: {name: float(value) for name, value in re.findall(r"^(\w+) (\S+)", page.decode(), re.M)}
            for number, page in pages.items()
        }

    async def leader(self) -> int:
        for _ in range(ATTEMPTS):
            for number, metrics in (await self.metrics()).items():
                if metrics["consul_server_isLeader"]:
                    return number
            await asyncio.sleep(PAUSE_S)
        raise LoadFailed("no server leads")

    async def command(self, *words: str) -> None:
        flags = f"--token-file={self.folder}/token", f"--http-addr={self.told['http'][await self.leader()]}"
        await asyncio.to_thread(registry_servers.run, *words, *flags)
