"""A sidecar's gRPC calls to the registry, driven by hand."""

import asyncio
from contextlib import suppress
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tests.support.control_plane.registry import mesh
from tests.support.protocols.grpc_eof import EOF
from weft import __version__
from weft.mesh_client.session import apply_delta
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.mesh.v1.observe_pb2 import ObservationRequest

WEB: dict[str, object] = {
    "Name": "web",
    "Port": 8080,
    "Connect": {
        "SidecarService": {"Proxy": {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9191}]}}
    },
}
ORDERS: dict[str, object] = {"Name": "orders", "Port": 8081, "Connect": {"SidecarService": {"Checks": []}}}
SOON_S = 15.0


def csr(*names: str, common_name: str = "") -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    attributes = [x509.NameAttribute(NameOID.COMMON_NAME, common_name)] if common_name else []
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name(attributes))
    if names:
        uris = [x509.UniformResourceIdentifier(name) for name in names]
        builder = builder.add_extension(x509.SubjectAlternativeName(uris), critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


def proxy_hello(sidecar_version: str = __version__, **fields: Any) -> pb.SubscribeRequest:
    return pb.SubscribeRequest(hello=pb.Hello(sidecar_version=sidecar_version, **fields))


class Sidecar:
    """A subscription as a sidecar has it: applies deltas and acknowledges them."""

    def __init__(self, channel: grpc.aio.Channel, *metadata: tuple[str, str]) -> None:
        self.call: Any = mesh(channel).Subscribe(metadata=metadata)
        self.resources: dict[str, pb.Resource] = {}
        self.deltas = 0

    async def hello(self, **versions: str) -> Sidecar:
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # a refusal may come first
            await self.call.write(proxy_hello(versions=versions))
        return self

    async def delta(self, *, ack: bool = True) -> pb.Delta:
        async with asyncio.timeout(SOON_S):
            delta = await self.call.read()
        assert isinstance(delta, pb.Delta), f"the stream ended: {await self.call.code()}"
        self.deltas += 1
        self.resources = apply_delta(self.resources, delta)
        if ack:
            await self.ack(delta.nonce)
        return delta

    async def ack(self, nonce: int, error: str = "") -> None:
        await self.call.write(pb.SubscribeRequest(ack=pb.Ack(nonce=nonce, error=error)))

    async def ended(self) -> grpc.StatusCode:
        return await ended(self.call)


async def code_of(awaitable: Any) -> grpc.StatusCode:
    with pytest.raises(grpc.aio.AioRpcError) as refusal:
        await awaitable
    code: grpc.StatusCode = refusal.value.code()
    return code


async def begun(channel: grpc.aio.Channel, *metadata: tuple[str, str]) -> Any:
    """A stream whose first request has come."""
    call = mesh(channel).Observe(metadata=metadata)
    async with asyncio.timeout(SOON_S):
        first = await call.read()
    assert isinstance(first, ObservationRequest)
    assert first.pace.period_ms == 1000
    return call


async def ended(call: Any) -> grpc.StatusCode:
    """The status that the stream ends with. grpcio holds it back behind any unread message."""
    async with asyncio.timeout(SOON_S):
        try:
            while await call.read() is not EOF:
                pass
        except grpc.aio.AioRpcError as error:
            assert error.code() is await call.code()
        code: grpc.StatusCode = await call.code()
        return code
