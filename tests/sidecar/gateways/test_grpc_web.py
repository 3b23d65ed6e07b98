"""gRPC-Web from HTTP/1.1 and HTTP/2 clients to a server of grpcio."""

import asyncio
import base64
import random
import re

import grpc
import pytest

from tests.support.data_plane.ingress import gateway, listener, route, rule, running_edge
from tests.support.plugins.external_programs import require
from tests.support.processes import output_of

BINARY, TEXT = "application/grpc-web+proto", "application/grpc-web-text"
LARGE = random.Random(1).randbytes(700_001)
both = pytest.mark.parametrize("kind", [BINARY, TEXT])


async def twice(request, context):
    if request == b"fail":
        await context.abort(grpc.StatusCode.NOT_FOUND, "gone")
    context.set_trailing_metadata([("x-sum", "7")])
    yield request
    if request == b"hang":
        await asyncio.Event().wait()
    yield request


@pytest.fixture
async def edge(tmp_path):
    handlers = {"Twice": grpc.unary_stream_rpc_method_handler(twice)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("echo", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with running_edge(tmp_path) as it:
        it.stack.push_async_callback(server.stop, 0)
        await it.serve("echo", port)
        await it.write(gateway(listener(it.port)), route(rule("/", "echo", GRPCWeb=True)))
        yield it


def body_of(message, kind):
    prefix = b"\0" + len(message).to_bytes(4, "big")
    return base64.b64encode(prefix) + base64.b64encode(message) if kind == TEXT else prefix + message


def parts_of(body, kind):
    """The messages, and the trailers as a dictionary."""
    if kind == TEXT:
        body = b"".join(base64.b64decode(it, validate=True) for it in re.findall(rb"[^=]+=*", body))
    while body:
        end = 5 + int.from_bytes(body[1:5], "big")
        yield dict(it.split(":", 1) for it in body[5:end].decode().splitlines()) if body[0] else body[5:end]
        body = body[end:]


async def call(edge, message, kind):
    return await edge.get("/echo/Twice", {"content-type": kind}, method="POST", data=body_of(message, kind))


@both
async def test_messages_and_trailers_arrive_whole(edge, kind):
    for message in (b"", b"a", LARGE):
        reply = await call(edge, message, kind)
        first, second, trailers = parts_of(reply.body, kind)
        assert first == second == message
        assert (trailers["grpc-status"], trailers["x-sum"]) == ("0", "7")
        assert reply.headers["content-type"].startswith(kind)
    assert edge.engines["edge"].outbox.buffered == 0


@both
@pytest.mark.peer("nghttp")
async def test_http2_client_with_small_windows_gets_complete_response(edge, kind, tmp_path):
    (sent := tmp_path / "body").write_bytes(body_of(LARGE, kind))
    flags = (
        "-t20",
        "-w12",
        f"-d{sent}",
        f"-Hcontent-type: {kind}",
        f"http://127.0.0.1:{edge.port}/echo/Twice",
    )
    first, second, trailers = parts_of(await output_of(require("nghttp"), *flags), kind)
    assert (first == second == LARGE, trailers["grpc-status"]) == (True, "0")


@both
async def test_response_streams_incrementally_and_denial_ends_it_with_status(edge, kind):
    url, headers = f"http://127.0.0.1:{edge.port}/echo/Twice", {"content-type": kind}
    async with edge.http.post(url, headers=headers, data=body_of(b"hang", kind)) as reply:
        assert [*parts_of(await reply.content.readexactly(12 if kind == TEXT else 9), kind)] == [b"hang"]
        await edge.write(
            {"Kind": "service-intentions", "Name": "echo", "Sources": [{"Name": "*", "Action": "deny"}]}
        )
        assert next(parts_of(await reply.read(), kind))["grpc-status"] == "7"


@both
async def test_server_and_gateway_errors_carry_grpc_status(edge, kind):
    reply = await call(edge, b"fail", kind)
    assert next(parts_of(reply.body, kind), reply.headers)["grpc-status"] == "5"
    await edge.write(route(rule("/", "echo", GRPCWeb=True, TimeoutFilter={"IdleTimeout": "300ms"})))
    reply = await call(edge, b"hang", kind)
    assert [reply.headers, *parts_of(reply.body, kind)][-1]["grpc-status"] == "4"
    await edge.write(route(rule("/", "nobody", GRPCWeb=True)))
    reply = await call(edge, b"a", kind)
    assert (reply.headers["grpc-status"], reply.headers["content-type"].startswith(kind)) == ("14", True)


async def test_invalid_base64_is_rejected_and_plain_grpc_passes(edge):
    assert (await edge.get("/echo/Twice", {"content-type": TEXT}, method="POST", data=b"AAA*")).status == 400
    async with grpc.aio.insecure_channel(f"127.0.0.1:{edge.port}") as channel:
        assert [it async for it in channel.unary_stream("/echo/Twice")(b"a")] == [b"a", b"a"]
