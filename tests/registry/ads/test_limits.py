"""What a client can make the xDS port store and compute."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import grpc
import pytest
from structlog.testing import capture_logs

from registry.ads import protocol, quota, service, stream
from registry.xds import contract
from registry.xds.contract import ADS, DELTA, LOAD_STATS, LRS, TOKEN_KEY
from registry.xds.names import CLUSTER, LISTENER, ROUTE, SECRET
from tests.registry.ads.streams import WEB, connected, ending, next_leaf
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.waiting import until
from weft.pb.vendor.envoy.v3.discovery_pb2 import DeltaDiscoveryRequest, DiscoveryRequest
from weft.pb.vendor.envoy.v3.load_stats_pb2 import LoadStatsRequest

GRPC = WEB | {"user_agent_name": "gRPC Go"}


@asynccontextmanager
async def opened(site, secret, *requests, method=f"/{ADS}/{DELTA}"):
    async with grpc.aio.insecure_channel(site.client.registry.xds.address) as channel:
        call = channel.stream_stream(method)(metadata=[(TOKEN_KEY, secret)], timeout=30)
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            for request in requests:
                await call.write(request.SerializeToString())
        yield call


async def end_of(call):
    with suppress(grpc.aio.AioRpcError):
        while await call.read() is not grpc.aio.EOF:
            pass
    return (await call.code()).name, await call.details()


def asking(type_url=ROUTE, names=(), node=WEB, **more):
    return DeltaDiscoveryRequest(node=node, type_url=type_url, resource_names_subscribe=names, **more)


def numbered(count, chars=1, first=0):
    return [str(it).zfill(chars) for it in range(first, first + count)]


@pytest.mark.parametrize(
    ("request_", "words"),
    [
        (asking(names=["a" * 1025]), "1024 characters"),
        (asking(initial_resource_versions={"a" * 1025: "1"}), "1024 characters"),
        (asking(initial_resource_versions={"a": "1" * 1025}), "1024 characters"),
        (asking(initial_resource_versions=dict.fromkeys(numbered(10_001), "1")), "more than 10000"),
        (asking(names=[""] * 10_001), "more than 10000"),
        (asking(resource_names_unsubscribe=numbered(10_001)), "more than 10000"),
        (asking(LISTENER, numbered(1025), GRPC), "more than 1024"),
    ],
    ids=["name", "held name", "version", "held", "repeated", "unsubscribed", "listeners"],
)
async def test_resource_names_over_limit_are_rejected(site, request_, words):
    async with opened(site, MANAGEMENT, request_) as call:
        status, line = await end_of(call)
    assert status == "INVALID_ARGUMENT" and words in line


async def test_oversized_message_is_rejected(site):
    """The asyncio client would report its own failed write instead."""
    with grpc.insecure_channel(site.client.registry.xds.address) as channel:
        requests = iter([asking(names=["a" * 3_000_000]).SerializeToString()])
        call = channel.stream_stream(f"/{ADS}/{DELTA}")(
            requests, metadata=[(TOKEN_KEY, MANAGEMENT)], timeout=30
        )
        assert await asyncio.to_thread(call.code) is grpc.StatusCode.RESOURCE_EXHAUSTED


async def test_streams_of_one_service_share_memory_quota(site, token, monkeypatch):
    monkeypatch.setattr(quota, "HELD_BYTES_MAX", 1_500_000)
    secret, many = token["SecretID"], asking(SECRET, ["leaf", *numbered(1000, 1000)])
    async with opened(site, secret, many) as first:
        await first.read()
        async with opened(site, secret, many) as second:
            status, line = await end_of(second)
        assert status == "RESOURCE_EXHAUSTED" and "subscribe to fewer" in line
        async with connected(site, MANAGEMENT, id="orders-sidecar-proxy") as other:
            assert await next_leaf(other)

    async def is_served():
        async with opened(site, secret, many) as third:
            with suppress(grpc.aio.AioRpcError):
                return await third.read()

    await until(is_served, "the memory of an ended stream is free")


def test_initial_versions_and_nack_text_count_toward_memory_quota():
    discovery = protocol.Discovery(is_delta=True)
    discovery.receive(protocol.Request(CLUSTER, held=dict.fromkeys(numbered(100, 1000), "1")))
    discovery.set_snapshot({CLUSTER: {"a": b"a"}})
    held = discovery.held_bytes
    assert held > 100_000
    (response,) = discovery.responses()
    discovery.receive(protocol.Request(CLUSTER, response.nonce, "x" * 1_000_000))
    assert held + 500 < discovery.held_bytes < held + 1000


@pytest.mark.parametrize("secret", ["", "unknown"])
async def test_unauthenticated_streams_have_separate_limit(site, token, secret):
    async with AsyncExitStack() as stack:
        count = service.UNAUTHORIZED_STREAMS_MAX + 1
        silent = [await stack.enter_async_context(opened(site, secret)) for _ in range(count)]
        await until(lambda: any(it.done() for it in silent), "one stream is refused")
        (refused,) = (it for it in silent if it.done())
        assert (await end_of(refused))[0] == "RESOURCE_EXHAUSTED"
        async with connected(site, token["SecretID"]) as call:
            assert await next_leaf(call)


async def test_stream_limit_is_per_service(site, token, monkeypatch):
    monkeypatch.setattr(service, "SERVICE_STREAMS_MAX", 1)
    async with connected(site, token["SecretID"]) as first:
        await next_leaf(first)
        for method in (f"/{ADS}/{DELTA}", f"/{LRS}/{LOAD_STATS}"):
            async with opened(site, token["SecretID"], method=method) as second:
                status, line = await end_of(second)
            assert status == "RESOURCE_EXHAUSTED" and "web" in line
        async with connected(site, MANAGEMENT, id="orders-sidecar-proxy") as other:
            assert await next_leaf(other)
    assert service.SERVICE_STREAMS_MAX < contract.STREAMS_MAX


async def test_xds_cpu_use_beyond_burst_allowance_is_throttled(monkeypatch):
    now, waited = [0.0], []

    async def wait(seconds):
        waited.append(seconds)
        now[0] += seconds

    monkeypatch.setattr(quota, "asyncio", SimpleNamespace(Lock=asyncio.Lock, sleep=wait))
    shared = quota.Quota("service web", 1, SimpleNamespace(monotonic=lambda: now[0]))
    for _ in range(100):
        async with shared.throttle():
            now[0] += 0.1
    assert 10 / now[0] == pytest.approx(quota.CPU_SHARE, rel=0.1)
    now[0] += 60
    waited.clear()
    async with shared.throttle():
        assert not waited


@pytest.mark.system
async def test_log_lines_caused_by_xds_client_are_limited(site, token):
    with capture_logs() as lines:
        for first in (0, 1000):
            async with opened(
                site, token["SecretID"], asking(LISTENER, numbered(1000, 1, first), GRPC)
            ) as it:
                await it.read()
        for name in numbered(300):
            async with opened(site, "", asking(node={"id": name})) as call:
                await end_of(call)
    for event, most in (("data plane does not support a setting", 1000), ("xDS stream failed", 300)):
        assert 0 < sum(it["event"] == event for it in lines) < most


async def test_long_data_plane_version_is_truncated(site, token):
    async def version():
        rows = (await site.told("GET", "/v1/mesh/proxies?service=web"))["Proxies"]
        return rows and rows[0]["DataPlaneVersion"]

    async with connected(site, token["SecretID"], user_agent_version="1.40.0 " + "x" * 1_000_000) as call:
        await next_leaf(call)
        await call.write(DiscoveryRequest(type_url="x" * 1_000_000, response_nonce="x" * 1_000_000))
        assert len(await until(version, "a version")) <= 64
        (feed,) = site.client.registry.xds._service._feeds.values()
        assert len(feed._status().version) <= 64


async def test_token_deletion_ends_load_report_stream(site, token, monkeypatch):
    monkeypatch.setattr(stream, "RECHECK_S", 0.05)
    async with opened(
        site, token["SecretID"], LoadStatsRequest(node=WEB), method=f"/{LRS}/{LOAD_STATS}"
    ) as it:
        await it.read()
        await site.told("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        assert (await ending(it))[0] == "PERMISSION_DENIED"


async def test_counts_of_a_load_report_do_not_overflow(site, token, monkeypatch):
    told, most = [], {"total_issued_requests": 2**64 - 1, "total_requests_in_progress": 2**64 - 1}
    monkeypatch.setattr(service.Feed, "is_draining", True)
    monkeypatch.setattr(service.Feed, "report_open", lambda _, it: told.append(it))
    report = LoadStatsRequest(node=WEB, cluster_stats=[{"upstream_locality_stats": [most, most]}])
    async with opened(site, token["SecretID"], report, report, method=f"/{LRS}/{LOAD_STATS}") as call:
        await until(lambda: told or call.done(), "a report")
    assert (told[0].requests, told[0].begun) == (2**64 - 1, 2**64 - 1)
