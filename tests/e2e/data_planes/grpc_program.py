"""The xds:/// program in Python. It behaves like those of `tests.support.xds_clients`."""

import sys
from concurrent.futures import ThreadPoolExecutor
from functools import cache

import grpc


@cache
def _channel(target):
    return grpc.secure_channel(target, grpc.xds_channel_credentials())


def _call(target, method, timeout_ms, *pairs):
    metadata = [tuple(it.split("=", 1)) for it in pairs]
    try:
        reply = _channel(target).unary_unary(method)(b"", int(timeout_ms) / 1000, metadata)
    except grpc.RpcError as error:
        return error.code().value[0], " ".join(error.details().split())
    return 0, reply.decode()


def _serve(address):
    methods = dict.fromkeys(("Get", "Put"), grpc.unary_unary_rpc_method_handler(lambda *_: b"ok"))
    server = grpc.server(
        ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("matrix.Echo", methods)], xds=True
    )
    server.add_secure_port(address, grpc.xds_server_credentials(grpc.insecure_server_credentials()))
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        _serve(sys.argv[2])
    for line in sys.stdin:
        print(*_call(*line.rstrip("\n").split("\t")), sep="\t", flush=True)
