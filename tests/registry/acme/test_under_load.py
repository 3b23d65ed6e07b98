"""Every change of a site's certificates, with Pebble, while clients verify each handshake."""

import asyncio
import json
import socket
import ssl
import subprocess
import threading
import time
from collections import Counter
from contextlib import suppress
from itertools import count, cycle

import pytest

from tests.support.data_plane.ingress import pair_for, running_edge, trusting
from tests.support.identity.acme import DAY_S, AcmeGateway, inline, ordered, site
from tests.support.plugins.own_network import outside
from tests.support.processes import Child, free_port, listens
from tests.support.sources import PROJECT
from tests.support.waiting import until
from weft.identity.site_certificates import parse_leaf

pytestmark = [pytest.mark.long, pytest.mark.real_time, pytest.mark.peer("go")]

HOSTS = "a.test", "b.test", "brief.test"
BRIEF_S, WAIT_S = 24, 90


@pytest.fixture(scope="module")
def programs():
    with outside():
        build = [PROJECT / "tests/interop/build-pebble"]
        return subprocess.run(
            build, stdout=subprocess.PIPE, text=True, check=True, timeout=800
        ).stdout.strip()


def start(edge, name, *command):
    log, settings = edge.folder / f"{name}.log", {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
    edge.stack.enter_context(Child(command, log, graceful=False, env=settings))
    return log


async def start_dns(edge, programs):
    """Leads bad.test to an address of loopback at which nothing listens, and all else to the gateway."""
    port, control = free_port(), free_port()
    off = (f"-{it}=" for it in ("http01", "https01", "doh", "tlsalpn01", "defaultIPv6"))
    own = f"-dnsserver=127.0.0.1:{port}", f"-management=127.0.0.1:{control}"
    start(edge, "dns", f"{programs}/pebble-challtestsrv", *off, *own)
    await until(lambda: listens(control) and listens(port))
    record = {"host": "bad.test", "addresses": ["127.0.0.2"]}
    async with edge.http.post(f"http://127.0.0.1:{control}/add-a", json=record, raise_for_status=True):
        return port


class Pebble:
    """It runs behind a relay at `port`, so that it keeps its root and its accounts while it is down."""

    is_down = False

    async def start(self, edge, programs, dns, life_s):
        self._inner, control, pair = free_port(), free_port(), edge.folder / "pair.pem"
        pair.write_bytes(b"".join(pair_for("ca")))
        settings = {
            "listenAddress": f"127.0.0.1:{self._inner}",
            "managementListenAddress": f"127.0.0.1:{control}",
            "httpPort": edge.port,
            "certificate": str(pair),
            "privateKey": str(pair),
            "profiles": {"default": {"validityPeriod": life_s}},
            "retryAfter": {"authz": 1, "order": 1},
        }
        (config := edge.folder / f"{life_s}.json").write_text(json.dumps({"pebble": settings}))
        self.log = start(
            edge, life_s, f"{programs}/pebble", f"-config={config}", f"-dnsserver=127.0.0.1:{dns}"
        )
        await until(lambda: listens(self._inner) and listens(control))
        async with edge.http.get(f"https://127.0.0.1:{control}/roots/0", ssl=trusting("ca")) as answer:
            self.root = await answer.text()
        relay = await asyncio.start_server(self._relay, "127.0.0.1", 0)
        edge.stack.callback(relay.close)
        self.port = relay.sockets[0].getsockname()[1]
        return self

    async def _relay(self, reader, writer):
        async def pump(source, sink):
            with suppress(OSError):
                while (data := await source.read(65536)) and not self.is_down:
                    sink.write(data)
            sink.close()

        back, onward = await asyncio.open_connection("127.0.0.1", self._inner)
        await asyncio.gather(pump(reader, onward), pump(back, writer))


class Visitors:
    """Each request has a connection of its own, whose chain, dates and name the client verifies."""

    def __init__(self, port, trusted):
        self._port, self._stop, self.results = port, threading.Event(), []
        self._context = ssl.create_default_context(cadata="".join(trusted))
        self._context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN
        self._threads = [threading.Thread(target=self._visit) for _ in range(3)]
        for it in self._threads:
            it.start()

    def _visit(self):
        for host in cycle(HOSTS):
            if self._stop.is_set():
                return
            try:
                with (
                    socket.create_connection(("127.0.0.1", self._port), 20) as plain,
                    self._context.wrap_socket(plain, server_hostname=host) as tls,
                ):
                    tls.sendall(f"GET / HTTP/1.1\r\nhost: {host}\r\n\r\n".encode())
                    self.results.append(tls.recv(12).decode())
            except OSError as error:
                self.results.append(f"{host}: {error}")

    async def leave(self):
        self._stop.set()
        for it in self._threads:
            await asyncio.to_thread(it.join)


@pytest.mark.parametrize("is_down", [False, True], ids=["up", "down"])
async def test_no_handshake_fails_while_a_valid_certificate_exists(tmp_path, programs, is_down):
    async with running_edge(tmp_path) as edge:
        shop, dns, edits = AcmeGateway(edge), await start_dns(edge, programs), count()
        pebble, brief = [await Pebble().start(edge, programs, dns, it) for it in (90 * DAY_S, BRIEF_S)]

        def entry(name, *hosts):
            return ordered(name, *hosts, port=pebble.port)

        async def wait(condition):
            return await until(condition, within_s=WAIT_S)

        async def change(*entries, then=None):
            """With `is_down`, each order fails first. An edit then ends its pause."""
            pebble.is_down, names = is_down, [it["Name"] for it in entries if "Directory" in it]
            await edge.write(*entries)
            await (then or asyncio.sleep(0))
            if is_down:
                await wait(lambda: all(shop.row(it).problem and not shop.row(it).is_running for it in names))
                pebble.is_down, meta = False, {"Meta": {"edit": str(next(edits))}}
                await edge.write(*(it | meta for it in entries if it["Name"] in names))

        async def serves(name, *hosts):
            await wait(lambda: parse_leaf(shop.row(name).chain).names == hosts)
            assert all([await shop.presented(it) in shop.row(name).chain for it in hosts])

        old, reserve = inline("old", "a.test", "b.test"), inline("old-reserve", "brief.test")
        await edge.write(site(*HOSTS), old, reserve, shop.gateway("old", "old-reserve"))
        visitors = Visitors(shop.port, [pebble.root, brief.root, old["Certificate"], reserve["Certificate"]])
        edge.stack.push_async_callback(visitors.leave)

        # From inline to ACME.
        listeners = shop.gateway("one", "old-reserve")
        await change(entry("one", "a.test", "b.test"), listeners, then=edge.delete("inline-certificate/old"))
        await serves("one", "a.test", "b.test")
        await wait(lambda: shop.row("one").window_start_ms)

        # A host moves.
        await change(
            entry("one", "a.test"), entry("two", "b.test"), shop.gateway("one", "two", "old-reserve")
        )
        await serves("one", "a.test")
        await serves("two", "b.test")
        assert "is a replacement of" in pebble.log.read_text()

        # A bad name is added, beside a good one.
        await change(entry("one", "a.test", "bad.test", "c.test"))
        await serves("one", "a.test", "c.test")
        assert shop.row("one").aside == ("bad.test",)

        # An expiry: a renewal comes first, or else the next certificate takes over.
        listeners = shop.gateway("one", "two", "brief", "old-reserve")
        await edge.write(ordered("brief", "brief.test", port=brief.port), listeners)
        first = await wait(lambda: shop.row("brief").chain)
        brief.is_down = is_down
        await wait(lambda: time.time() > parse_leaf(first).not_after + 2)
        if is_down:
            assert shop.row("brief").error and await shop.presented("brief.test") == reserve["Certificate"]
            brief.is_down = False
        await wait(lambda: shop.row("brief").chain != first)

        # A forced renewal.
        leaked, pebble.is_down = await shop.presented("b.test"), is_down
        if is_down:
            assert await shop.weft("gateway", "renew", "two") == 1
            assert await shop.presented("b.test") == leaked
            pebble.is_down = False
        assert await shop.weft("gateway", "renew", "two") == 0
        assert leaked != await shop.presented("b.test") in shop.row("two").chain

        await visitors.leave()
        print(results := Counter(visitors.results))
        assert results.keys() == {"HTTP/1.1 200"} and results.total() > 100
