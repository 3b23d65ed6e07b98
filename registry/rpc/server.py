"""A server's three gRPC listeners, each with TLS, bounded messages and keepalive.

`--grpc-port` serves sidecars, servers and peers. `--agent-port` serves agents. `--peering-port` serves only
the peers that arrive through mesh gateways.
"""

import socket
from typing import Any

import grpc

from weft.host.own_address import address_family
from weft.kernel.addresses import join_host_port
from weft.kernel.errors import PortTaken
from weft.pb.agent.v1 import agent_pb2_grpc
from weft.pb.mesh.v1 import mesh_pb2, observe_pb2
from weft.pb.peering.v1 import peering_pb2_grpc
from weft.pb.registration.v1 import registration_pb2_grpc
from weft.pb.server.v1 import server_pb2_grpc

from ..limits.settings import (
    GRPC_CALLS_MAX,
    GRPC_CONNECTIONS_MAX,
    GRPC_STREAMS_PER_CONNECTION_MAX,
    HEAD_TIMEOUT_S,
)
from ..observe import comeback
from ..push.deltas import DeltaEncoder
from .agents import Agents
from .interceptor import Interceptor
from .mesh import Mesh
from .peering import Peering
from .registration import Registration
from .servers import Servers

REQUEST_BYTES_MAX = 4 * 1024 * 1024  # enough for a Hello with 50,000 names
GRACE_S = 0.25  # how long shutdown waits for open calls; short, because subscriptions never end
_OPTIONS = (
    ("grpc.so_reuseport", 0),  # a second registry on the port must fail, not share it
    ("grpc.max_receive_message_length", REQUEST_BYTES_MAX),
    ("grpc.max_metadata_size", 16 * 1024),
    ("grpc.keepalive_time_ms", 20_000),  # sidecars behind a dead link are noticed in half a minute
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),  # newer gRPC's name for the option above; defaults to 60 s
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ("grpc.http2.bdp_probe", 0),  # it would answer most small messages with a PING
    ("grpc.tsi.max_frame_size", 4096),  # smaller TLS buffers: 25 kB less for each connection
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.max_concurrent_streams", GRPC_STREAMS_PER_CONNECTION_MAX),
    ("grpc.max_allowed_incoming_connections", GRPC_CONNECTIONS_MAX),
    # grpc.aio takes up new calls one by one. gRPC would cancel some of a backlog of over 1,000, and any
    # after 30 s. After a cold start, those sidecars would repeat their handshakes.
    ("grpc.server.max_pending_requests", GRPC_CALLS_MAX),
    ("grpc.server.max_pending_requests_hard_limit", GRPC_CALLS_MAX),
    ("grpc.server_max_unrequested_time_in_server", int(comeback.LONGEST_S)),
    ("grpc.server_handshake_timeout_ms", int(HEAD_TIMEOUT_S * 1000)),
)


class GrpcServer:
    """Serves sidecars, servers and peers on one port."""

    def __init__(
        self, mesh: Mesh, registration: Registration, servers: Servers, peering: Peering, gate: Interceptor
    ) -> None:
        self._mesh = mesh
        self._server = grpc.aio.server(interceptors=(gate,), options=_OPTIONS)
        self._server.add_generic_rpc_handlers((_mesh_handlers(mesh),))
        registration_pb2_grpc.add_RegistrationServicer_to_server(registration, self._server)
        server_pb2_grpc.add_ServersServicer_to_server(servers, self._server)
        peering_pb2_grpc.add_PeeringServicer_to_server(peering, self._server)

    def bind(self, host: str, port: int, credentials: grpc.ServerCredentials) -> int:
        """Returns the bound port. Port 0 picks a free port. Raises PortTaken."""
        return _bind(self._server, host, port, credentials, "--grpc-port")

    async def start(self) -> None:
        await self._server.start()

    async def close(self) -> None:
        await self._server.stop(GRACE_S)
        await self._mesh.close()


class AgentServer:
    """Serves agents, which authenticate by certificate."""

    def __init__(self, agents: Agents, gate: Interceptor) -> None:
        self._server = grpc.aio.server(interceptors=(gate,), options=_OPTIONS)
        agent_pb2_grpc.add_AgentsServicer_to_server(agents, self._server)

    def bind(self, host: str, port: int, credentials: grpc.ServerCredentials) -> int:
        """Returns the bound port. Port 0 picks a free port. Raises PortTaken."""
        return _bind(self._server, host, port, credentials, "--agent-port")

    async def start(self) -> None:
        await self._server.start()

    async def close(self) -> None:
        await self._server.stop(GRACE_S)


class PeeringServer:
    """The listener behind the mesh gateways. It serves only peering, because outsiders can reach it."""

    def __init__(self, peering: Peering, gate: Interceptor) -> None:
        self._server = grpc.aio.server(interceptors=(gate,), options=_OPTIONS)
        peering_pb2_grpc.add_PeeringServicer_to_server(peering, self._server)

    def bind(self, host: str, port: int, credentials: grpc.ServerCredentials) -> int:
        """Returns the bound port. Port 0 picks a free port. Raises PortTaken."""
        return _bind(self._server, host, port, credentials, "--peering-port")

    async def start(self) -> None:
        await self._server.start()

    async def close(self) -> None:
        await self._server.stop(GRACE_S)


def _bind(
    server: grpc.aio.Server, host: str, port: int, credentials: grpc.ServerCredentials, flag: str
) -> int:
    try:
        _try_port(host, port)
        return server.add_secure_port(join_host_port(host, port), credentials)
    except (OSError, RuntimeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "the port is taken"
        raise PortTaken(
            f"gRPC cannot listen on {join_host_port(host, port)} ({reason}): choose another port with {flag}"
        ).at_port(port, error) from error


def _mesh_handlers(mesh: Mesh) -> grpc.GenericRpcHandler[Any, Any]:
    """The same handlers as the generated code's, except that Subscribe uses DeltaEncoder."""
    return grpc.method_handlers_generic_handler(
        mesh_pb2.DESCRIPTOR.services_by_name["Mesh"].full_name,
        {
            "SignCertificate": grpc.unary_unary_rpc_method_handler(
                mesh.SignCertificate,
                mesh_pb2.SignCertificateRequest.FromString,
                mesh_pb2.SignCertificateResponse.SerializeToString,
            ),
            "Subscribe": grpc.stream_stream_rpc_method_handler(
                mesh.Subscribe, mesh_pb2.SubscribeRequest.FromString, DeltaEncoder()
            ),
            "Observe": grpc.stream_stream_rpc_method_handler(
                mesh.Observe,
                observe_pb2.Observation.FromString,
                observe_pb2.ObservationRequest.SerializeToString,
            ),
        },
    )


def _try_port(host: str, port: int) -> None:
    """Test-binds the port, and raises OSError if it is taken. gRPC itself would print the error to stderr."""
    with socket.socket(address_family(host), socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((host, port))
