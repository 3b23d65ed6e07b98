"""The real clients send what the benchmarks page says, and accept only their own answers."""

import asyncio
from contextlib import ExitStack

import grpc
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bench import load, real
from bench.errors import LoadFailed
from bench.workloads import WORKLOADS

pytestmark = pytest.mark.peer("go")


async def send(name, port, directory):
    await asyncio.to_thread(load.run, WORKLOADS[name], port, 20, directory)


@pytest.mark.parametrize("workload", [it for it in WORKLOADS.values() if it.is_real], ids=lambda it: it.name)
def test_the_server_counts_each_request(workload, tmp_path) -> None:
    with ExitStack() as stack:
        backend, port = real.start_backend(stack, tmp_path, workload.protocol)
        assert load.run(workload, port, 20, tmp_path).requests == backend.ask()["requests"] == 20


@pytest.mark.parametrize(("name", "connections"), [("rest-one", 2), ("rest-close", 40)])
async def test_rest_requests_differ_within_a_run_and_between_runs(name, connections, tmp_path) -> None:
    asked = []

    async def answer(request):
        headers = request.headers
        asked.append((request.path, headers["Cookie"], headers["X-Request-Id"], request.protocol))
        return web.Response(text=f'{{"path":"{request.path}"}}')

    async with RawTestServer(answer) as server:
        await send(name, server.port, tmp_path)
        await send(name, server.port, tmp_path)
    paths, *others = (len(set(it)) for it in zip(*asked, strict=True))
    assert paths > 30
    assert others == [40, 40, connections]


@pytest.mark.parametrize(("status", "said"), [(200, "wrong answer"), (503, "status 503")])
async def test_a_wrong_answer_fails_the_run(status, said, tmp_path) -> None:
    async def answer(request):
        return web.Response(text='{"path":"/orders/other"}', status=status)

    async with RawTestServer(answer) as server:
        with pytest.raises(LoadFailed, match=said):
            await send("rest-one", server.port, tmp_path)


async def test_grpc_calls_have_a_deadline_one_token_and_their_own_ids(tmp_path) -> None:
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
        await send("grpc", port, tmp_path)
    finally:
        await server.stop(None)
    names = "authorization", "x-request-id", "traceparent"
    assert [len({it[name] for it in asked}) for name in names] == [1, 20, 20]
