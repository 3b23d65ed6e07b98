"""The real clients send what the benchmarks page says, and accept only their own answers."""

import asyncio
from contextlib import ExitStack
from dataclasses import replace
from urllib.request import urlopen

import grpc
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bench import measure, real
from bench.errors import LoadFailed
from bench.guard import Guard
from bench.workloads import WORKLOADS

pytestmark = [pytest.mark.long, pytest.mark.peer("go")]


async def send(name, port, requests=20, **changes):
    await asyncio.to_thread(real.send, replace(WORKLOADS[name], **changes), port, requests)


def right_answer(request):
    return web.Response(text=f'{{"path":"{request.path}"}}'.ljust(int(request.query["bytes"])))


@pytest.mark.parametrize("workload", WORKLOADS.values(), ids=list(WORKLOADS))
def test_the_server_counts_each_request(workload, tmp_path) -> None:
    with ExitStack() as stack:
        backend, port = real.start_backend(stack, tmp_path, workload.protocol)
        assert real.send(workload, port, 20).requests == backend.ask()["requests"] == 20


def test_an_open_loop_sends_what_its_rate_and_time_ask_for(tmp_path) -> None:
    with ExitStack() as stack:
        _backend, port = real.start_backend(stack, tmp_path, "http")
        assert real.send(WORKLOADS["rest-500"], port, 1, 0.2).requests == 100


def test_the_sides_take_turns_and_no_round_is_short(tmp_path) -> None:
    told = []
    with ExitStack() as stack:
        backend, port = real.start_backend(stack, tmp_path, "tcp")
        sides = {name: measure.Side(name, port, (backend,)) for name in "ab"}
        rounds = measure.Rounds(2, 0.1, Guard(), told.append)
        samples = measure.in_turns(WORKLOADS["tcp-one"], sides, backend, rounds)
    assert [line.split()[3] for line in told] == ["a:", "b:", "b:", "a:"]
    assert all(it.load.seconds >= 0.1 and it.cpu_us_per_request > 0 for it in samples["a"])


@pytest.mark.parametrize(("name", "connections"), [("rest-one", 2), ("rest-close", 40)])
async def test_rest_requests_differ_within_a_run_and_between_runs(name, connections) -> None:
    asked = []

    async def answer(request):
        asked.append((request.path, request.headers["X-Request-Id"], request.protocol))
        return right_answer(request)

    async with RawTestServer(answer) as server:
        await send(name, server.port)
        await send(name, server.port)
    paths, *others = (len(set(it)) for it in zip(*asked, strict=True))
    assert paths > 30
    assert others == [40, connections]


@pytest.mark.parametrize(("agents", "seen"), [(200, range(150, 201)), (1, [1])])
async def test_rest_requests_have_realistically_varied_headers(agents, seen) -> None:
    asked = []

    async def answer(request):
        asked.append(request.headers)
        return right_answer(request)

    async with RawTestServer(answer) as server:
        await send("rest", server.port, 600, agents=agents)
    assert len({it["User-Agent"] for it in asked}) in seen
    assert 350 < len({it["Authorization"] for it in asked}) < 550  # users come back
    assert len({frozenset(it) for it in asked}) > 8


@pytest.mark.parametrize(("size", "encoding"), [(500, None), (3000, "chunked"), (60_000, "chunked")])
def test_larger_answers_are_chunked(size, encoding, tmp_path) -> None:
    with ExitStack() as stack:
        _backend, port = real.start_backend(stack, tmp_path, "http")
        with urlopen(f"http://127.0.0.1:{port}/orders/1?bytes={size}") as answer:
            assert (len(answer.read()), answer.headers["Transfer-Encoding"]) == (size, encoding)


@pytest.mark.parametrize(
    ("status", "lost", "said"), [(200, 0, "orders/other"), (200, 1, "bytes instead"), (503, 0, "status 503")]
)
async def test_a_wrong_answer_fails_the_run(status, lost, said) -> None:
    async def answer(request):
        size = int(request.query["bytes"]) - lost
        return web.Response(text='{"path":"/orders/other"}'.ljust(size), status=status)

    async with RawTestServer(answer) as server:
        with pytest.raises(LoadFailed, match=said):
            await send("rest-one", server.port)


@pytest.mark.parametrize(("agents", "seen"), [(1, [1]), (200, range(100, 201))])
async def test_grpc_load_sends_deadline_user_token_and_unique_request_ids(agents, seen) -> None:
    asked = []

    async def echo(message, context):
        assert context.time_remaining()
        asked.append(dict(context.invocation_metadata()))
        return message

    methods = {"Unary": grpc.unary_unary_rpc_method_handler(echo)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("weft.bench.v1.Echo", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        await send("grpc-agents", port, 200, agents=agents)
    finally:
        await server.stop(None)
    distinct = {header: len({it[header] for it in asked}) for header in asked[0]}
    assert distinct["x-request-id"] == distinct["traceparent"] == 200
    assert distinct["authorization"] > 150
    assert distinct["user-agent"] in seen
