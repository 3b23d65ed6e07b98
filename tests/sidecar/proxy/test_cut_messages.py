"""A call that a sidecar cuts within a message. grpc-go reads no trailers there, and repeats refused calls."""

import asyncio
import contextlib

import pytest

from sidecar.config.snapshot import Address, Protocol
from sidecar.errors import UpstreamLost
from sidecar.h2.errors import ErrorCode
from sidecar.h2.grpc_messages import Boundaries
from sidecar.policy.local_replies import LOCAL_REPLIES
from sidecar.proxy.exchange import DENIED, reply_locally
from sidecar.proxy.grpc_go import OTHER_CALLS_S
from tests.support.data_plane.http1 import pair
from tests.support.protocols.wire import GRPC, HEAD_OK, PREFACE, TRAILERS_OK, dial, settings
from tests.support.waiting import until

GO = (*GRPC, ("user-agent", "shop/1 grpc-go/1.84.0"))
JAVA = (*GRPC, ("user-agent", "grpc-java-netty/1.80.0"))
MESSAGE = b"\0\0\0\1\4" + bytes(260)
INITIAL_WINDOW_SIZE = 4


class Feed:
    """A caller and an application, with two sidecars between them."""

    def __init__(self, there, app):
        self.there = there
        self.app = app

    async def begin(self, sent, *, fields=GO, is_request_whole=True, window=65_535):
        self.caller = await dial(self.there.port, first=PREFACE + settings((INITIAL_WINDOW_SIZE, window)))
        self.caller.credit = False
        self.caller.headers(1, fields)
        self.caller.data(1, MESSAGE, end=is_request_whole)
        self.server = await self.app.wire()
        (self.sid,) = await self.server.asked()
        self.server.headers(self.sid, HEAD_OK)
        self.server.data(self.sid, sent)
        await until(lambda: self.caller.heard(1).data == sent[:window], "the bytes arrive")

    def exchange(self):
        """The first call, at the called sidecar."""
        (conn,) = self.there.orders.inbound.connections
        return conn.streams[1]

    def kill_application(self):
        self.server.close()

    def kill_sidecar(self):
        self.exchange().conn.abort()

    def cut(self, reply):
        reply_locally(self.exchange(), reply)
        self.there.orders.outbox.flush()


@pytest.fixture
async def feed(app):
    async with pair(
        Address("127.0.0.1", app.port), protocol=Protocol.GRPC, app_protocol=Protocol.GRPC
    ) as there:
        running = Feed(there, app)
        yield running
        running.caller.close()


DEATHS = pytest.mark.parametrize("die", [Feed.kill_application, Feed.kill_sidecar])


async def _assert_only_the_close_ends_the_call(caller):
    await caller.goaway(ErrorCode.NO_ERROR)
    assert (caller.heard(1).reset, caller.heard(1).ended) == (None, False)
    assert caller.goaways[-1][0] >= 1  # or the client would repeat the call


@DEATHS
@pytest.mark.parametrize("sent", [MESSAGE[:9], MESSAGE + MESSAGE[:2], MESSAGE + MESSAGE[:5]], ids=len)
async def test_death_closes_the_connection(feed, die, sent):
    await feed.begin(sent)
    die(feed)
    await _assert_only_the_close_ends_the_call(feed.caller)


@DEATHS
async def test_cut_counts_what_the_caller_got_and_not_what_the_application_sent(feed, die):
    await feed.begin(MESSAGE * 2, window=len(MESSAGE) + 9)
    die(feed)
    await _assert_only_the_close_ends_the_call(feed.caller)


@contextlib.asynccontextmanager
async def _cut_beside_another_call(feed):
    """The other call ends after the block, and must succeed."""
    feed.caller.headers(3, GO, end=True)
    _, other = await feed.server.asked(2)
    feed.cut(LOCAL_REPLIES[UpstreamLost])
    yield
    feed.server.headers(other, (*HEAD_OK, *TRAILERS_OK), end=True)
    assert (await feed.caller.over(3)).blocks[-1]["grpc-status"] == "0"


async def test_close_waits_for_a_short_call(feed):
    await feed.begin(MESSAGE[:9])
    async with _cut_beside_another_call(feed):
        await asyncio.sleep(OTHER_CALLS_S / 2)
    await _assert_only_the_close_ends_the_call(feed.caller)


@pytest.mark.parametrize(
    ("messages", "is_request_whole", "reset"),
    [(1, True, ErrorCode.REFUSED_STREAM), (0, True, ErrorCode.NO_ERROR), (1, False, ErrorCode.NO_ERROR)],
)
async def test_call_beside_a_long_one_is_refused_only_if_it_cannot_be_repeated(
    feed, messages, is_request_whole, reset
):
    await feed.begin(MESSAGE * messages + MESSAGE[:9], is_request_whole=is_request_whole)
    async with _cut_beside_another_call(feed):
        await asyncio.sleep(OTHER_CALLS_S * 5)
        heard = feed.caller.heard(1)
        assert (heard.reset, heard.ended) == (reset, reset is ErrorCode.NO_ERROR)


async def test_denial_resets_the_stream(feed):
    await feed.begin(MESSAGE[:9])
    feed.cut(DENIED)
    assert (await feed.caller.over(1)).reset == ErrorCode.INADEQUATE_SECURITY


@DEATHS
@pytest.mark.parametrize(("fields", "sent"), [(GO, MESSAGE), (JAVA, MESSAGE + MESSAGE[:9])])
async def test_trailers_carry_the_reason_wherever_they_are_read(feed, die, fields, sent):
    await feed.begin(sent, fields=fields)
    die(feed)
    trailers = (await feed.caller.over(1)).blocks[-1]
    assert (trailers["grpc-status"], trailers["x-weft-reason"]) == ("14", "upstream_lost")


async def test_trailers_of_the_application_pass_unchanged(feed):
    await feed.begin(MESSAGE + MESSAGE[:9])
    feed.server.headers(feed.sid, (("grpc-status", "14"),), end=True)
    assert (await feed.caller.over(1)).blocks[-1] == {"grpc-status": "14"}


def test_boundaries_are_found_however_the_body_is_split():
    body = MESSAGE + bytes(5) + MESSAGE
    ends = 0, len(MESSAGE), len(MESSAGE) + 5, len(body)
    for at in range(len(body)):
        boundaries = Boundaries()
        assert boundaries.feed(body[:at]) == max(end for end in ends if end <= at)
        assert boundaries.is_within_message() is (at not in ends)
        assert boundaries.has_whole_message is (at >= len(MESSAGE))
        assert boundaries.feed(body[at:]) == len(body) - at
