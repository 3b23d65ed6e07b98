"""The xds:/// program in Python. It behaves like those of `tests.support.other_programs.xds_clients`."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import cache

import grpc

KEEP_ALIVES = [
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", int(os.environ.get("PING_TIMEOUT_MS", "20000"))),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
]
PERMITS = [("grpc.http2.min_ping_interval_without_data_ms", 5000), ("grpc.keepalive_permit_without_calls", 1)]


@cache
def _channel(target):
    return grpc.secure_channel(target, grpc.xds_channel_credentials(), KEEP_ALIVES)


def _call(target, method, timeout_ms, *pairs):
    metadata = [tuple(it.split("=", 1)) for it in pairs]
    try:
        reply = _channel(target).unary_unary(method)(b"", int(timeout_ms) / 1000, metadata)
    except grpc.RpcError as error:
        return error.code().value[0], " ".join(error.details().split())
    return 0, reply.decode()


def _answer(_, context):
    time.sleep(int(dict(context.invocation_metadata()).get("wait-ms", 0)) / 1000)
    return b"ok"


def _serve(address):
    methods = dict.fromkeys(("Get", "Put"), grpc.unary_unary_rpc_method_handler(_answer))
    handlers = [grpc.method_handlers_generic_handler("matrix.Echo", methods)]
    server = grpc.server(ThreadPoolExecutor(8), handlers, options=PERMITS, xds=True)
    server.add_secure_port(address, grpc.xds_server_credentials(grpc.insecure_server_credentials()))
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        _serve(sys.argv[2])
    for line in sys.stdin:
        print(*_call(*line.rstrip("\n").split("\t")), sep="\t", flush=True)
