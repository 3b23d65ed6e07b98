"""The applications behind the proxies. They run in the test's process."""

import asyncio
import contextlib
import itertools
import socketserver
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import grpc
from aiohttp import web

from tests.support.processes import free_port
from weft.pb.vendor.envoy.v3.auth_pb2 import CheckRequest, CheckResponse


class GrpcApp(grpc.GenericRpcHandler):
    """Answers any method with its name. The call's metadata can ask for more:

    `id` names the call, and `attempts` counts by it. The first `fail` attempts end with `status`. The first
    `hold` attempts wait for `release`. The instance named in `broken` fails. `show` asks for a header.
    `wait-ms` delays the answer.
    """

    def __init__(self, name):
        self.name, self.port = name, free_port()
        self.attempts = Counter()
        self._held = []
        self.start()

    def start(self):
        self._server = grpc.server(ThreadPoolExecutor(32), [self])
        self._server.add_insecure_port(f"127.0.0.1:{self.port}")
        self._server.start()

    def stop(self):
        self._server.stop(None).wait()

    def release(self):
        while self._held:
            self._held.pop().set()

    def service(self, details):
        if details.method.endswith("Authorization/Check"):
            return grpc.unary_unary_rpc_method_handler(_check)
        return grpc.unary_unary_rpc_method_handler(lambda _, context: self._answer(details.method, context))

    def _answer(self, path, context):
        asked, over = dict(context.invocation_metadata(), path=path), threading.Event()
        attempt = self.attempts[asked.get("id")] + 1
        if holds := attempt <= int(asked.get("hold", 0)):
            self._held.append(over)
        self.attempts[asked.get("id")] = attempt
        if holds and context.add_callback(over.set):
            over.wait()
        time.sleep(int(asked.get("wait-ms", 0)) / 1000)
        if attempt <= int(asked.get("fail", 0)) or asked.get("broken") == self.name:
            context.abort(grpc.StatusCode[asked.get("status", "UNAVAILABLE")], "as asked")
        return (asked.get(asked["show"], "none") if "show" in asked else self.name).encode()


def _check(data, _context):
    if CheckRequest.FromString(data).attributes.request.http.headers["authorization"] != "ann":
        return CheckResponse(status={"code": 7}).SerializeToString()
    return CheckResponse(
        ok_response={"headers": [{"header": {"key": "x-user", "value": "ann"}}]}
    ).SerializeToString()


async def _answer(request):
    if request.path.startswith("/check/"):
        return web.Response(
            status=200 if request.headers.get("authorization") == "ann" else 403, headers={"x-user": "ann"}
        )
    socket = web.WebSocketResponse()
    if not socket.can_prepare(request):
        shown = request.headers.get("show")
        return web.Response(text=request.headers.get(shown, "none") if shown else request.raw_path)
    await socket.prepare(request)
    async for message in socket:
        await socket.send_str(message.data.upper())
    return socket


@contextlib.contextmanager
def http_app():
    """Yields its port. It answers with the path, or the header named in `show`. A WebSocket echoes."""
    port, listening, ended = free_port(), threading.Event(), threading.Event()

    async def serve():
        runner = web.ServerRunner(web.Server(_answer), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", port).start()
        listening.set()
        await asyncio.to_thread(ended.wait)
        await runner.cleanup()

    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, serve())
        try:
            assert listening.wait(20)
            yield port
        finally:
            ended.set()


@contextlib.contextmanager
def mirror_app():
    """Yields its port. It answers with the octets of the request, up to the field `x-last`."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            got = b"".join(itertools.takewhile(lambda line: not line.startswith(b"x-last"), self.rfile))
            with contextlib.suppress(ConnectionError):
                head = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: %d\r\n\r\n" % len(got)
                self.wfile.write(head + got)
                self.rfile.read()

    with (
        socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server,
        ThreadPoolExecutor(1) as thread,
    ):
        server.daemon_threads = True
        thread.submit(server.serve_forever, 0.05)
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
