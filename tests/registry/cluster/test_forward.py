"""What a server takes back of the leader's answer."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from typing import Any, cast

import grpc
import pytest

from registry.cluster.forward import LeaderClient
from weft.pb.server.v1.server_pb2 import ReportAgentsRequest

FILTERED = {"X-Consul-Results-Filtered-By-ACLs": "true"}


class Session:
    """Answers as a leader that has left rows out."""

    @asynccontextmanager
    async def request(self, *_: object, **_more: object) -> AsyncIterator[Any]:
        content = asyncio.StreamReader()
        content.feed_data(b"[]")
        content.feed_eof()
        yield SimpleNamespace(status=200, headers=FILTERED, content=content)


async def test_filtered_by_acls_header_is_forwarded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LeaderClient, "_address", lambda *_: "leader:8501")
    monkeypatch.setattr(LeaderClient, "_tls_context", lambda _: None)
    to_leader = LeaderClient(cast(Any, None), cast(Any, None), "server.dc1")
    to_leader._session = cast(Any, Session())
    found = await to_leader.forward_http("GET", "/v1/mesh/canaries", {}, b"")
    assert (found.status, found.body, found.headers) == (200, b"[]", FILTERED)


async def test_timed_out_report_to_leader_forces_new_connection(monkeypatch) -> None:
    accepted = []
    silent = await asyncio.start_server(lambda _, writer: accepted.append(writer), "127.0.0.1", 0)
    monkeypatch.setattr(
        LeaderClient, "_address", lambda *_: f"127.0.0.1:{silent.sockets[0].getsockname()[1]}"
    )
    monkeypatch.setattr("registry.cluster.forward.REPORT_TIMEOUT_S", 0.1)
    to_leader = LeaderClient(None, lambda: SimpleNamespace(roots_pem=None), "server.dc1")
    try:
        async with asyncio.timeout(10):  # gRPC itself gives up on a handshake after 20 s
            while len(accepted) < 2:
                with pytest.raises(grpc.aio.AioRpcError, match="DEADLINE_EXCEEDED"):
                    await to_leader.report_agents(ReportAgentsRequest(), ())
    finally:
        await to_leader.close()
        silent.close()
        for writer in accepted:
            writer.close()


async def test_report_timeout_grows_until_the_leader_answers(monkeypatch) -> None:
    timeouts = []

    async def report_agents(request, metadata, **options):
        timeouts.append(options["timeout"])
        if len(timeouts) <= 3:
            empty = grpc.aio.Metadata()
            raise grpc.aio.AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED, empty, empty)

    stub = SimpleNamespace(ReportAgents=report_agents)
    monkeypatch.setattr("registry.cluster.forward.ServersStub", lambda _: stub)
    monkeypatch.setattr(LeaderClient, "_address", lambda *_: "leader:8502")
    monkeypatch.setattr(LeaderClient, "_cached_channel", lambda *_: None)
    to_leader = LeaderClient(None, None, "server.dc1")
    for _ in range(5):
        with suppress(grpc.aio.AioRpcError):
            await to_leader.report_agents(ReportAgentsRequest(), ())
    assert timeouts == [2, 4, 8, 8, 2]
