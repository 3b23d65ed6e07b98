"""A caller's sidecar applies the local permissions to calls that may go on to a peer."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from sidecar.config.admission import PathPolicy, PeerCheck, Permission
from sidecar.config.traffic import HeaderMatch, HttpMatch, Protocol
from tests.support.data_plane.cross_cluster_proxies import WEST, served_by
from tests.support.data_plane.proxy_engines import outbound_port
from tests.support.data_plane.scripted import grpc, silent, status_of
from tests.support.waiting import until
from weft.proxy_rules.matches import TextKind

DENIED = "7"
NO_ADMIN = Permission(False, HttpMatch(path_kind=TextKind.PREFIX, path="/admin"))
NO_GUESTS = Permission(False, HttpMatch(headers=(HeaderMatch("role", TextKind.EXACT, "guest"),)))


class Outage:
    """`orders` has no instance at home, and fails over to west."""

    async def start(self, border, answer=None, **route):
        self.border = border
        (self.theirs,) = await border.instances(border.west, 1, answer)
        self.home = border.east.target("orders", [], failover=(WEST,), proportional_failover=True)
        self.calls = await border.call(self.home, await border.imported([self.theirs.port]), **route)
        return self

    def change(self, targets=None, **fields):
        snapshot = self.border.web.snapshot
        upstreams = {"orders": replace(snapshot.upstreams["orders"], **fields)}
        self.border.web.swap_snapshot(
            replace(snapshot, upstreams=upstreams, targets=targets or snapshot.targets)
        )

    def permit(self, *denies, **fields):
        check = PeerCheck((self.home.id,), "web => orders", (*denies, Permission(True)), PathPolicy())
        self.change(peer_checks=(check,), **fields)

    async def outcome(self, *arguments, **fields):
        (outcome,) = served_by([await self.calls.make(grpc(*arguments, **fields))])
        return outcome


async def test_only_permitted_requests_reach_the_peer(border):
    outage = await Outage().start(border)
    assert await outage.outcome("/admin/a") == "west"
    outage.permit(NO_ADMIN, NO_GUESTS)
    paths = {
        "/items/a": "west",
        "/admin/a": DENIED,
        "/items/../admin": DENIED,
        "/%61dmin": DENIED,
        "/b": "west",
    }
    assert {path: await outage.outcome(path) for path in paths} == paths
    assert [await outage.outcome(role=role) for role in ("staff", "guest", "staff")] == [
        "west",
        DENIED,
        "west",
    ]
    assert await outage.outcome("/items/..%2Fadmin") != "west"
    assert [head[":path"] for head in outage.theirs.heads] == ["/admin/a", "/items/a", "/b", "/s/m", "/s/m"]


async def test_peer_gets_the_request_that_was_checked(border):
    outage = await Outage().start(border)
    outage.permit(NO_ADMIN)
    fields = (*grpc("/admin/../items"), ("script_name", "/items"))
    assert served_by([await outage.calls.make(fields)]) == {"west": 1}
    (head,) = outage.theirs.heads
    assert (head[":path"], "script_name" in head) == ("/items", False)


async def test_rewritten_path_is_checked(border):
    match = HttpMatch(path_kind=TextKind.PREFIX, path="/v1/")
    outage = await Outage().start(border, match=match, prefix_rewrite="/")
    outage.permit(NO_ADMIN)
    assert [await outage.outcome(path) for path in ("/v1/adm", "/v1/admin")] == ["west", DENIED]


@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UNKNOWN])
async def test_tcp_stream_does_not_pass_permissions(border, protocol):
    outage = await Outage().start(border)
    outage.permit(NO_ADMIN, protocol=protocol)
    with suppress(ConnectionResetError):
        reader, writer = await asyncio.open_connection("127.0.0.1", outbound_port(border.web, "orders"))
        border.closing.callback(writer.transport.abort)
        writer.write(b"\0\1\2\3")
        assert await asyncio.wait_for(reader.read(), 5) == b""
    assert not outage.theirs.wires


async def test_new_denial_ends_open_calls_to_the_peer(border):
    outage = await Outage().start(border, silent)
    admin, items = (outage.calls.begin(grpc(path)) for path in ("/admin/a", "/items/a"))
    await until(lambda: len(outage.theirs.seen) == 2)
    outage.permit(NO_ADMIN)
    assert status_of(await outage.calls.wire.over(admin)) == DENIED
    await outage.calls.wire.pinged()
    assert not outage.calls.wire.heard(items).ended
    outage.change({outage.home.id: replace(outage.home, failover=())}, peer_checks=(), peer_denial="denied")
    assert status_of(await outage.calls.wire.over(items)) == DENIED
