"""Long, paused and many streams through two real Envoys, and the settings that bound them."""

import asyncio
import contextlib
import itertools
import resource

import pytest

from tests.e2e.connect.machine import get
from tests.support.data_plane.http1 import raw_app
from tests.support.waiting import eventually

MANY = 1500  # Envoy's limits are 1,024
UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n"
WAIT_S = 60
_NUMBERS = itertools.count()


class Pair:
    """A caller and a service with names of their own. The application echoes what is not HTTP."""

    def __init__(self, machine):
        self.machine, self.name = machine, f"store{next(_NUMBERS)}"
        self.writers, self.hung_up = [], asyncio.Event()

    async def serve(self, reader, writer):
        while (start := await reader.read(4)) == b"GET ":
            head = await reader.readuntil(b"\r\n\r\n")
            path = head.split()[0]
            if b"upgrade" in head:
                writer.write(b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE + b"\r\n")
                continue
            size = int(path[1:]) if path[1:].isdigit() else 0
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % (size or len(path)))
            for _ in range(size >> 16):
                writer.write(bytes(1 << 16))
                await writer.drain()
            writer.write(b"" if size else path)
        while start:
            writer.write(start)
            start = await reader.read(4)
        self.hung_up.set()

    def put(self, kind, **fields):
        self.machine.server.ok("PUT", "/v1/config", {"Kind": kind, "Name": self.name, **fields})

    def start(self, port, defaults):
        self.put("service-defaults", **defaults)
        self.web = self.machine.add(f"web{self.name}", self.name).start_envoy()
        self.store = self.machine.add(self.name, port=port).start_envoy()
        self.web.until(200)

    async def open(self, sent=b""):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.web.upstream_port)
        self.writers.append(writer)
        writer.write(sent)
        return reader, writer

    async def request(self, path=b"/", fields=b""):
        """The status, and the reader of the body."""
        reader, _ = await self.open(b"GET %s HTTP/1.1\r\nhost: a\r\n%s\r\n" % (path, fields))
        return int((await reader.readuntil(b"\r\n\r\n")).split()[1]), reader


@pytest.fixture
def started(machine):
    @contextlib.asynccontextmanager
    async def start(**defaults):
        pair = Pair(machine)
        async with raw_app(pair.serve) as app:
            try:
                await asyncio.to_thread(pair.start, app.port, defaults)
                async with asyncio.timeout(WAIT_S):
                    yield pair
            finally:
                for writer in pair.writers:
                    writer.transport.abort()
                pair.store.proxy.kill()

    return start


async def test_many_open_websockets_do_not_block_requests(started):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    try:
        async with started() as pair:
            opened = await asyncio.gather(*(pair.request(fields=UPGRADE) for _ in range(MANY)))
            assert {status for status, _ in opened} == {101}
            assert (await pair.request())[0] == 200
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


async def test_instance_at_max_inbound_connections_returns_503(started):
    async with started(MaxInboundConnections=3) as pair:
        assert [(await pair.request(fields=UPGRADE))[0] for _ in range(4)] == [101, 101, 101, 503]


async def test_paused_downloads_do_not_block_others_and_complete(started):
    size = 64 << 20

    async def read_all(reader):
        assert len(await reader.readexactly(size)) == size

    async with started() as pair:
        paused = [(await pair.request(b"/%d" % size))[1] for _ in range(3)]
        await read_all((await pair.request(b"/%d" % size))[1])
        for reader in paused:
            await read_all(reader)


async def test_paused_reader_gets_full_response_before_connection_close(started):
    """The end lies in Envoy's buffer for one of the sizes, whatever the kernel takes."""
    sizes = range(1 << 19, 8 << 20, 1 << 19)
    async with started() as pair:
        readers = [(await pair.request(b"/%d" % it, b"connection: close\r\n"))[1] for it in sizes]
        await asyncio.sleep(3)  # the pause; Envoy's default gives up after one second
        assert [len(await it.read()) for it in readers] == list(sizes)


async def test_envoy_closes_an_idle_connection_to_the_application(started):
    async with started() as pair:
        await pair.hung_up.wait()


async def test_tcp_idle_timeout_ends_a_silent_connection(started):
    async with started(Protocol="tcp", TCPIdleTimeout="1s") as pair:
        reader, _ = await pair.open(b"ping")
        assert await reader.readexactly(4) == b"ping"
        with contextlib.suppress(ConnectionError):
            assert await reader.read() == b""


@pytest.mark.invariant("bypass")
async def test_preserved_slashes_do_not_bypass_deny_rules(started):
    kept = ["/api/a%2Fb", "/api/%2F//publish", "/api/@scope%2fname", "/api/a%5Cb", "/api/a%2Fb%2Erb"]
    denied = [
        *("//admin/x", "/%2Fadmin/x", "/admin%2fx", "/admin%5Cx", "//host/admin/x", "/;//admin/x"),
        *("/api/..%2Fadmin/x", "/api%2F%2e%2e%2Fadmin/x", "/admin;a%2Fx", "/v1//keys", "/v1%2Fkeys"),
    ]
    rules = [("deny", "PathPrefix", "/admin/"), ("deny", "PathRegex", "/v[0-9]/keys")]
    rules.append(("allow", "PathPrefix", "/"))
    permissions = [{"Action": action, "HTTP": {key: path}} for action, key, path in rules]

    def check(pair):
        def statuses(paths):
            return {get(pair.web.upstream_port, it)[0] for it in paths}

        pair.put("service-intentions", Sources=[{"Name": pair.web.service, "Permissions": permissions}])
        eventually(lambda: statuses(kept) == {403}, "the intention holds")
        pair.put("service-defaults", KeepSlashes=True)
        eventually(lambda: statuses(kept) == {200}, "the slashes pass")
        assert [pair.web.call(it)[1] for it in kept[:4]] == kept[:4]
        assert statuses(denied) == {403}

    async with started() as pair:
        await asyncio.to_thread(check, pair)
