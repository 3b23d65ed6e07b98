"""Open streams outlive their first certificates, when each side proves its renewed key on that connection."""

import asyncio
import contextlib
import dataclasses
from datetime import timedelta

import pytest

from sidecar.config.snapshot import Address, Protocol, Rule
from sidecar.h2.frames import RENEWAL
from sidecar.h2.settings import SIDECAR
from sidecar.proxy.renewal import build_proof
from tests.support.data_plane.http1 import calling, pair, raw_app
from tests.support.data_plane.proxy_engines import DOMAIN, cuts, inbound_port, seconds_pass, with_rules
from tests.support.protocols.wire import PREFACE, dial, frame, settings
from tests.support.waiting import until

HOUR_S = 3600
LATER = timedelta(hours=5)


async def echo(reader, writer):
    while data := await reader.read(1024):
        writer.write(data)


class Tunnel:
    def __init__(self, there, reader, writer):
        self.there, self.reader, self.writer = there, reader, writer
        self.web, self.orders = there.web, there.orders

    async def works(self):
        self.writer.write(b"x")
        with contextlib.suppress(ConnectionError):
            return await self.reader.read(1) == b"x"
        return False

    async def renew(self, *engines, ttl=LATER):
        for engine in engines:
            engine.rotate_tls(self.there.mesh.tls(engine.snapshot.identity.service, ttl=ttl))
        await self.go_to(self.there.mesh.clock.ahead_s)

    async def go_to(self, ahead_s):
        self.there.mesh.clock.ahead_s = ahead_s
        for _ in range(2):
            await seconds_pass(1, self.web, self.orders)
            await self.works()


@pytest.fixture
async def tunnel():
    async with (
        raw_app(echo) as app,
        pair(app, protocol=Protocol.TCP) as there,
        calling(there.port) as (reader, writer),
    ):
        made = Tunnel(there, reader, writer)
        assert await made.works()
        yield made


@pytest.mark.invariant("expiry")
async def test_stream_survives_repeated_certificate_renewals(tunnel):
    for hours in (2, 3, 4):
        await tunnel.renew(tunnel.web, tunnel.orders, ttl=timedelta(hours=hours))
        await tunnel.go_to((hours - 0.5) * HOUR_S)
        assert await tunnel.works()
    (old,) = tunnel.orders.inbound.connections
    async with calling(tunnel.there.port) as (reader, writer):
        assert await Tunnel(tunnel.there, reader, writer).works()
        assert len(old.streams) == 1, "the old connection takes no new stream"
    assert cuts(tunnel.web) == cuts(tunnel.orders) == {}


@pytest.mark.parametrize("renewed", ["web", "orders"])
async def test_connection_closes_at_expiry_if_one_side_did_not_renew(tunnel, renewed):
    engine = getattr(tunnel, renewed)
    await tunnel.renew(engine)
    tunnel.there.mesh.clock.ahead_s = 2 * HOUR_S
    await seconds_pass(1, engine)
    assert not await tunnel.works()
    assert cuts(engine)["certificate_expired"] == 1


@pytest.mark.invariant("revocation")
@pytest.mark.parametrize("judge, judged", [("web", "orders"), ("orders", "web")])
async def test_revoking_renewed_certificate_closes_connection(tunnel, judge, judged):
    await tunnel.renew(tunnel.web, tunnel.orders)
    await tunnel.go_to(2 * HOUR_S)
    judge, tls = getattr(tunnel, judge), getattr(tunnel, judged)._tls
    serial = tls.peer(tls.svid.chain_der).serial
    judge.swap_snapshot(dataclasses.replace(judge.snapshot, revoked=frozenset({(DOMAIN, serial)})))
    assert not await tunnel.works()
    assert cuts(judge)["untrusted"] == 1


@pytest.mark.invariant("deny")
async def test_deny_ends_stream_after_certificate_renewal(tunnel):
    await tunnel.renew(tunnel.web, tunnel.orders)
    await tunnel.go_to(2 * HOUR_S)
    tunnel.orders.swap_snapshot(with_rules(tunnel.orders.snapshot, Rule("no", "web", DOMAIN, "", False)))
    assert not await tunnel.works()
    assert cuts(tunnel.orders) == {"denied": 1}


def binding(wire):
    return wire.transport.get_extra_info("ssl_object").get_channel_binding()


@pytest.mark.invariant("expiry")
@pytest.mark.parametrize(
    "sent",
    ["sound", "of another connection", "of the other role", "of another service", "old key", "cut", "empty"],
)
async def test_stolen_old_key_cannot_keep_connection_open_past_certificate_expiry(mesh, app, sent):
    engine = await mesh.engine(mesh.snapshot("orders", app=Address("127.0.0.1", app.port)))
    old, new = mesh.tls("web"), mesh.tls("web", ttl=LATER).svid
    hello = PREFACE + settings((SIDECAR, 1))
    thief, owner = [await dial(inbound_port(engine), first=hello, ssl=old.client) for _ in range(2)]
    thief.headers(1)
    await (await app.wire()).asked()
    sound = build_proof(new, binding(thief), client=True)
    payload = {
        "sound": sound,
        "of another connection": build_proof(new, binding(owner), client=True),
        "of the other role": build_proof(new, binding(thief), client=False),
        "of another service": build_proof(mesh.tls("admin", ttl=LATER).svid, binding(thief), client=True),
        "old key": build_proof(
            dataclasses.replace(new, key_pem=old.svid.key_pem), binding(thief), client=True
        ),
        "cut": sound[:-1],
        "empty": b"\0\0",
    }[sent]
    thief.send(frame(RENEWAL, 0, 0, payload))
    await thief.pinged()
    engine.rotate_tls(mesh.tls("orders", ttl=LATER))
    mesh.clock.ahead_s = 2 * HOUR_S
    await seconds_pass(1, engine)
    if sent == "sound":
        await thief.pinged()
    else:
        await until(lambda: thief.closed, "the connection ends with its certificate")
    thief.close()
    owner.close()


async def test_renewal_frame_is_sent_only_to_weft_sidecars(mesh, app):
    engine = await mesh.engine(mesh.snapshot("orders", app=Address("127.0.0.1", app.port)))
    envoy = await dial(inbound_port(engine), ssl=mesh.tls("web").client)
    envoy.headers(1)
    await envoy.pinged()
    engine.rotate_tls(mesh.tls("orders", ttl=LATER))
    await seconds_pass(1, engine)
    await envoy.pinged()
    assert RENEWAL not in [kind for kind, *_ in envoy.frames]
    envoy.close()
    await asyncio.sleep(0)
