"""An ADS stream that a test drives by hand."""

from contextlib import asynccontextmanager

import grpc
import pytest
from cryptography import x509

from registry.xds.contract import ADS, STATE_OF_THE_WORLD, TOKEN_KEY
from registry.xds.names import SECRET
from weft.pb.vendor.envoy.v3.discovery_pb2 import DiscoveryRequest, DiscoveryResponse
from weft.pb.vendor.envoy.v3.tls_pb2 import Secret

WEB = {"id": "web-sidecar-proxy", "user_agent_name": "envoy", "user_agent_version": "1.40.0"}


@asynccontextmanager
async def connected(site, secret, *metadata, **node):
    async with grpc.aio.insecure_channel(site.client.registry.xds.address) as channel:
        codecs = DiscoveryRequest.SerializeToString, DiscoveryResponse.FromString
        call = channel.stream_stream(f"/{ADS}/{STATE_OF_THE_WORLD}", *codecs)(
            metadata=[(TOKEN_KEY, secret), *metadata], timeout=30
        )
        await call.write(DiscoveryRequest(node=WEB | node, type_url=SECRET, resource_names=["leaf"]))
        yield call


async def next_leaf(call):
    response = await call.read()
    await call.write(
        DiscoveryRequest(type_url=SECRET, resource_names=["leaf"], response_nonce=response.nonce)
    )
    secret = Secret.FromString(response.resources[0].value)
    return x509.load_pem_x509_certificate(secret.tls_certificate.certificate_chain.inline_bytes)


async def ending(call):
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call.read()
    return raised.value.code().name, raised.value.details()
