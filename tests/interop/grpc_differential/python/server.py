"""The server in grpcio."""

import asyncio
import os
import signal
from functools import partial

import grpc
from grpc_health.v1 import health, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

GRACE_S = 600  # the other libraries wait for ever
OPTIONS = {
    "grpc.max_receive_message_length": 16384,
    "grpc.max_concurrent_streams": 100,
    "grpc.http2.min_ping_interval_without_data_ms": 5000,
}


async def reply(call: grpc.aio.ServicerContext, request: bytes) -> None:
    left_ms = (call.time_remaining() or 0) * 1000
    await call.write(b"%d %d hidden %b" % (os.getpid(), left_ms, request))


async def answer(
    method: str, status: health.aio.HealthServicer, _requests: object, call: grpc.aio.ServicerContext
) -> None:
    is_first = "grpc-previous-rpc-attempts" not in dict(call.invocation_metadata())
    if (request := await call.read()) is grpc.aio.EOF:
        return
    if method == "FailFirst" and is_first:
        await call.abort(grpc.StatusCode.UNAVAILABLE, "first attempt")
    elif method == "HangFirst" and is_first:
        await asyncio.Future()
    elif method == "StopServing":
        await status.enter_graceful_shutdown()
    elif method == "Stream":
        await reply(call, request)
    await call.read()
    await reply(call, request)


async def serve(port: str) -> None:
    server = grpc.aio.server(options=list(OPTIONS.items()), compression=grpc.Compression.Gzip)
    status = health.aio.HealthServicer()
    handlers = {
        method: grpc.stream_stream_rpc_method_handler(partial(answer, method, status))
        for method in ("Echo", "Stream", "FailFirst", "HangFirst", "StopServing")
    }
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("differential.Probe", handlers)])
    health_pb2_grpc.add_HealthServicer_to_server(status, server)
    reflection.enable_server_reflection([health.SERVICE_NAME], server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    await server.start()
    await stop.wait()
    await server.stop(GRACE_S)
