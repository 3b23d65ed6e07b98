"""An agent's gRPC channel to one server. It uses mTLS, and trusts only the servers' root."""

from typing import Any

import grpc
import grpc.aio

from weft.kernel.outgoing.channels import handshake_timeout, open_channel
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.pb.agent.v1 import agent_pb2_grpc
from weft.protocol.peers import server_name

from .errors import CertificateRefused, JoinRefused, ServersUnreachable
from .files import Membership
from .schedule import HANDSHAKE_S_MIN

_OPTIONS: tuple[tuple[str, Any], ...] = (
    # The agent has its own backoff, and gRPC's backoff must not add to it.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.enable_retries", 0),
    ("grpc.use_local_subchannel_pool", 1),  # a new certificate needs a new connection
)


class ServerChannel:
    """A channel to one server. Calls raise ServersUnreachable, or JoinRefused if the agent is not a
    member."""

    def __init__(self, membership: Membership, address: str, handshake_s: float = HANDSHAKE_S_MIN) -> None:
        self.address = address
        credentials = grpc.ssl_channel_credentials(
            membership.registry_ca_pem.encode(),
            membership.key_pem.encode(),
            membership.chain_pem.encode(),
        )
        name = ("grpc.ssl_target_name_override", server_name(membership.datacenter))
        self._channel = open_channel(address, credentials, (name, handshake_timeout(handshake_s), *_OPTIONS))
        self._stub: Any = agent_pb2_grpc.AgentsStub(self._channel)

    async def close(self) -> None:
        await self._channel.close(None)

    async def renew(self, csr_der: bytes, timeout_s: float) -> pb.RenewResponse:
        try:
            request = pb.RenewRequest(csr_der=csr_der)
            answer: pb.RenewResponse = await self._stub.Renew(request, timeout=timeout_s)
        except grpc.aio.AioRpcError as error:
            raise self.translate_error(error) from None
        return answer

    def open_lease(self) -> grpc.aio.StreamStreamCall[pb.LeaseRequest, pb.LeaseReply]:
        """Opens the lease stream. It may raise AioRpcError, which the caller passes to `translate_error`."""
        call: grpc.aio.StreamStreamCall[pb.LeaseRequest, pb.LeaseReply] = self._stub.Lease()
        return call

    def translate_error(self, error: grpc.aio.AioRpcError) -> JoinRefused | ServersUnreachable:
        detail = " ".join((error.details() or "").split())[:300]
        if error.code() is grpc.StatusCode.UNAUTHENTICATED:
            return CertificateRefused(f"{self.address} rejected this agent: {detail}")
        if error.code() is grpc.StatusCode.INVALID_ARGUMENT:
            return JoinRefused(f"{self.address} rejected this agent: {detail}")
        return ServersUnreachable(f"{self.address}: {error.code().name} {detail}")
