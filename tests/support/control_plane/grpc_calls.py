"""Any gRPC method of ours by its path, called with one message."""

import contextlib
import importlib
import pkgutil
from typing import Any, NamedTuple

import grpc
from google.protobuf import message_factory
from google.protobuf.descriptor import MethodDescriptor

from tests.support.protocols.grpc_eof import EOF
from weft import pb

Code = grpc.StatusCode
TIMEOUT_S = 20
_FORGOTTEN = (Code.INTERNAL, "Internal error from Core")
"""What a client of grpc.aio says that was refused while it wrote."""


class Told(NamedTuple):
    """How a call ended, or OK for a stream that goes on; and the first message, if there was one."""

    code: grpc.StatusCode
    details: str
    answer: Any = None


def methods() -> dict[str, MethodDescriptor]:
    """Of every service of ours, by path."""
    found = {}
    for module in pkgutil.walk_packages(pb.__path__, "weft.pb."):
        if module.name.endswith("_pb2"):
            for service in importlib.import_module(module.name).DESCRIPTOR.services_by_name.values():
                for method in service.methods:
                    found[f"/{service.full_name}/{method.name}"] = method
    return found


METHODS = methods()


async def call(channel: grpc.aio.Channel, path: str, request: Any, *metadata: tuple[str, str]) -> Told:
    """What the server says to a call with this as its first message."""
    for _ in range(10):
        if (told := await _called(channel, path, request, metadata))[:2] != _FORGOTTEN:
            break
    return told


async def _called(
    channel: grpc.aio.Channel, path: str, request: Any, metadata: tuple[tuple[str, str], ...]
) -> Told:
    method, bare = METHODS[path], channel  # stubs of streams want requests as an iterator
    answer = message_factory.GetMessageClass(method.output_type)
    form = (path, lambda it: it.SerializeToString(), answer.FromString)
    sent = {"metadata": metadata, "timeout": TIMEOUT_S}
    try:
        if method.client_streaming:
            return await _first(bare.stream_stream(*form)(**sent), request)
        if method.server_streaming:
            stream: Any = channel.unary_stream(*form)(request, **sent)
            return Told(Code.OK, "", await stream.read())
        return Told(Code.OK, "", await channel.unary_unary(*form)(request, **sent))
    except grpc.aio.AioRpcError as error:
        return Told(error.code(), error.details() or "")


async def _first(stream: Any, request: Any) -> Told:
    """The first answer of a stream, which is then given up."""
    with contextlib.suppress(grpc.aio.AioRpcError):  # refused already: the read tells how
        await stream.write(request)
    try:
        answer = await stream.read()
        if answer is not EOF:
            stream.cancel()
            return Told(Code.OK, "", answer)
    except grpc.aio.AioRpcError:  # the call knows what the server said
        pass
    return Told(await stream.code(), await stream.details() or "")
