"""Forwards requests that only the leader can answer, such as signing or the health of the servers.

The log forwards ordinary reads and writes itself. The caller's token or credential travels along, and the
leader checks it again.
"""

import ssl
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl, urlencode

import aiohttp
import grpc

from weft.kernel import codes, trust
from weft.kernel.aio import Tasks
from weft.kernel.backoff import exponential_delay
from weft.kernel.durations import parse_duration_s
from weft.kernel.errors import ConfigError, UsageError
from weft.kernel.outgoing.bodies import BodyTooLarge, read_all
from weft.kernel.outgoing.channels import open_channel
from weft.kernel.outgoing.sessions import open_session
from weft.pb.agent.v1.agent_pb2 import Rival
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.mesh.v1 import mesh_pb2_grpc
from weft.pb.server.v1.server_pb2 import (
    ProxiesRequest,
    ProxiesResponse,
    ReportAgentsRequest,
    ReportAgentsResponse,
    ReportRequest,
    RootsRequest,
    RootsResponse,
    TapRequest,
    TapResponse,
)
from weft.pb.server.v1.server_pb2_grpc import ServersStub
from weft.protocol.warning_header import WARNINGS

from ..errors import NotReady
from ..identity.management import token_header
from ..replica.peer_tls import Material
from ..replica.port import Log
from .servers import GRPC_META, HTTPS_META, find_server

FORWARDED = "X-Weft-Forwarded"
"""Marks a forwarded request, so that no server forwards it again."""

TIMEOUT_S = 30.0
WAIT_S_MAX = 25.0  # caps a blocking query, so that it ends within TIMEOUT_S even with jitter
REPORT_TIMEOUT_S = 2.0  # the timeout for sending a report; the next one follows within a second
REPORT_TIMEOUT_S_MAX = 8.0  # after timeouts; still within a new leader's grace period
RESPONSE_BYTES_MAX = 16 * 1024 * 1024
_REQUEST_HEADERS = ("Accept", "Authorization", "Cache-Control", "X-Consul-Token")
_RESPONSE_HEADERS = (
    *("Content-Type", "Cache-Control", "X-Cache", "X-Consul-Index"),
    *("X-Consul-KnownLeader", "X-Consul-LastContact", "X-Consul-Effective-Consistency"),
    *("X-Consul-Results-Filtered-By-ACLs", WARNINGS, codes.HEADER, codes.FACTS_HEADER),
)


@dataclass(frozen=True, slots=True)
class Forwarded:
    status: int
    body: bytes
    headers: Mapping[str, str]


class LeaderClient:
    """Calls the leader or another server. `material` returns the current TLS roots, and `name` is the DNS
    name in every server's certificate."""

    def __init__(self, log: Log, material: Material, name: str) -> None:
        self._log = log
        self._material = material
        self._name = name
        self._session: aiohttp.ClientSession | None = None
        self._context: tuple[bytes, ssl.SSLContext] | None = None
        self._channel: tuple[str, bytes, grpc.aio.Channel] | None = None
        self._ending = Tasks()
        self._late_reports = 0  # reports of agents in a row that have timed out

    @property
    def is_elsewhere(self) -> bool:
        return not self._log.is_leader()

    def _address(self, port_meta: str) -> str:
        """Returns the leader's address for the port that `port_meta` names. Raises NotReady if unknown."""
        leader = find_server(self._log.view(), self._log.status().leader_id)
        address = leader.address(port_meta) if leader else ""
        if not address:
            raise NotReady("there is no leader now; retry later")
        return address

    async def forward_http(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> Forwarded:
        """Forwards an HTTP request to the leader, and returns its response. Raises NotReady.

        `target` is the path with its query.
        """
        url = f"https://{self._address(HTTPS_META)}{_cap_blocking_wait(target)}"
        sent = {name: headers[name] for name in _REQUEST_HEADERS if name in headers} | {FORWARDED: "1"}
        try:
            async with self._http_session().request(
                method,
                url,
                headers=sent,
                data=body or None,
                ssl=self._tls_context(),
                server_hostname=self._name,
            ) as answer:
                text = await read_all(answer.content, RESPONSE_BYTES_MAX)
                returned = {
                    name: answer.headers[name] for name in _RESPONSE_HEADERS if name in answer.headers
                }
                return Forwarded(answer.status, text, returned)
        except (aiohttp.ClientError, BodyTooLarge, TimeoutError, OSError) as error:
            raise NotReady(f"the leader does not answer ({error}); retry later") from error

    def get(
        self, address: str, target: str, token: str
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Sends an HTTPS GET to the server at `address`. Raises aiohttp.ClientError, OSError."""
        sent = token_header(token) | {FORWARDED: "1"}
        url = f"https://{address}{target}"
        return self._http_session().get(
            url, headers=sent, ssl=self._tls_context(), server_hostname=self._name
        )

    def _http_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = open_session(timeout=aiohttp.ClientTimeout(total=TIMEOUT_S))
        return self._session

    def _tls_context(self) -> ssl.SSLContext:
        """Returns the client TLS context. It is cached until the roots change, because aiohttp pools
        connections by context."""
        roots = self._material().roots_pem
        if self._context is None or self._context[0] != roots:
            self._context = (roots, _build_tls_context(roots))
        return self._context[1]

    async def sign(
        self, request: pb.SignCertificateRequest, metadata: Sequence[tuple[str, str]]
    ) -> pb.SignCertificateResponse:
        """Asks the leader to sign a certificate. Raises NotReady, grpc.aio.AioRpcError."""
        stub: Any = mesh_pb2_grpc.MeshStub(self._cached_channel(self._address(GRPC_META)))
        response: pb.SignCertificateResponse = await stub.SignCertificate(
            request, metadata=metadata, timeout=TIMEOUT_S
        )
        return response

    async def report(self, request: ReportRequest, metadata: Sequence[tuple[str, str]]) -> None:
        """Sends this server's measurements to the leader. Raises the same errors as `sign`."""
        stub: Any = ServersStub(self._cached_channel(self._address(GRPC_META)))
        await stub.Report(request, metadata=metadata, timeout=REPORT_TIMEOUT_S)

    async def report_agents(
        self, request: ReportAgentsRequest, metadata: Sequence[tuple[str, str]]
    ) -> ReportAgentsResponse:
        """Reports this server's agents to the leader. Raises the same errors as `sign`.

        A timeout drops the connection. Otherwise TCP's back-off could double the length of a partition, and
        the leader would declare this server's agents dead meanwhile. The next report gets a longer timeout,
        because a new connection to a busy leader may need that.
        """
        timeout_s = exponential_delay(REPORT_TIMEOUT_S, REPORT_TIMEOUT_S_MAX, self._late_reports)
        stub: Any = ServersStub(self._cached_channel(self._address(GRPC_META)))
        try:
            answer: ReportAgentsResponse = await stub.ReportAgents(
                request, metadata=metadata, timeout=timeout_s
            )
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                self._late_reports += 1
                self._close_channel()
            raise
        self._late_reports = 0
        return answer

    async def tap(
        self, address: str, request: TapRequest, metadata: Sequence[tuple[str, str]]
    ) -> AsyncIterator[TapResponse]:
        """Streams tap events from the sidecars of another server. Raises the same errors as `sign`."""
        async with self._open_channel(address) as channel:
            stub: Any = ServersStub(channel)
            async for response in stub.Tap(request, metadata=metadata):
                yield response

    async def list_proxies(
        self, address: str, request: ProxiesRequest, metadata: Sequence[tuple[str, str]], timeout_s: float = 0
    ) -> ProxiesResponse:
        """Asks the gRPC listener of any other server for its sidecars. Raises grpc.aio.AioRpcError."""
        async with self._open_channel(address) as channel:
            stub: Any = ServersStub(channel)
            timeout_s = timeout_s or REPORT_TIMEOUT_S
            answer: ProxiesResponse = await stub.Proxies(request, metadata=metadata, timeout=timeout_s)
        return answer

    async def roots(
        self, address: str, request: RootsRequest, metadata: Sequence[tuple[str, str]]
    ) -> RootsResponse:
        """Asks any other server about a rotation of the servers' root. Raises grpc.aio.AioRpcError."""
        async with self._open_channel(address) as channel:
            stub: Any = ServersStub(channel)
            answer: RootsResponse = await stub.Roots(request, metadata=metadata, timeout=REPORT_TIMEOUT_S)
        return answer

    async def meet(self, address: str, own: Rival, metadata: Sequence[tuple[str, str]]) -> Rival:
        """Exchanges the id and time of the last restore or recovery with the server at `address`.

        `own` describes this server, and the result the other. The two servers use this to detect that both a
        restored and an old cluster run. Raises grpc.aio.AioRpcError.
        """
        async with self._open_channel(address) as channel:
            stub: Any = ServersStub(channel)
            answer: Rival = await stub.Meet(own, metadata=metadata, timeout=REPORT_TIMEOUT_S)
        return answer

    def _cached_channel(self, address: str) -> grpc.aio.Channel:
        roots = self._material().roots_pem
        if self._channel and self._channel[:2] == (address, roots):
            return self._channel[2]
        self._close_channel()
        channel = self._open_channel(address)
        self._channel = (address, roots, channel)
        return channel

    def _open_channel(self, address: str) -> grpc.aio.Channel:
        return open_channel(
            address,
            grpc.ssl_channel_credentials(self._material().roots_pem),
            options=(
                ("grpc.ssl_target_name_override", self._name),
                ("grpc.max_reconnect_backoff_ms", 1000),
                # Share no connections between channels, so that a new channel cannot inherit a dead one.
                ("grpc.use_local_subchannel_pool", 1),
            ),
        )

    def _close_channel(self) -> None:
        if self._channel:
            channel = self._channel[2]
            self._channel = None
            self._ending.spawn(channel.close(TIMEOUT_S), "closing the leader channel")

    async def close(self) -> None:
        if self._channel:
            await self._channel[2].close(None)
        await self._ending.close()
        if self._session:
            await self._session.close()


def _cap_blocking_wait(target: str) -> str:
    """Caps a blocking query's wait at WAIT_S_MAX. The client sees an unchanged index, and asks again."""
    path, _, query = target.partition("?")
    pairs = parse_qsl(query, keep_blank_values=True)
    params = dict(pairs)
    try:
        if "index" not in params or 0 < parse_duration_s(params.get("wait") or "0s") <= WAIT_S_MAX:
            return target
    except UsageError:  # the leader will report the invalid duration
        return target
    return (
        f"{path}?{urlencode([*(pair for pair in pairs if pair[0] != 'wait'), ('wait', f'{WAIT_S_MAX:g}s')])}"
    )


def _build_tls_context(roots_pem: bytes) -> ssl.SSLContext:
    context = trust.client_context()
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    try:
        context.load_verify_locations(cadata=roots_pem.decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        raise ConfigError(f"--tls-ca cannot be used ({error}); specify a PEM file") from error
    return context
