"""Redeems an agent's join token for a certificate.

The agent knows the servers only by the pins in the token. On a first connection, it finds the pinned root
among the server's certificates. It sends the secret on a second connection, which that root verifies.
"""

import asyncio
import re
import ssl
from collections.abc import Callable, Sequence
from urllib.parse import quote, urlsplit

import aiohttp
import structlog
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from google.protobuf import json_format

from ca.bundle import der_to_pem
from weft.host.systemd import notify
from weft.identity.tls import peer_chain
from weft.kernel import dialling, trust
from weft.kernel.errors import WeftError
from weft.kernel.outgoing.sessions import open_session
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.protocol.node_names import to_node_name
from weft.protocol.peers import server_name

from ...identity.join_text import JoinText, public_key_pin, root_pins
from ...identity.old_key import sign_csr
from ...replica.peer_tls import dns_names
from .errors import JoinRefused, NameRefused, ServerSilent, ServersUnreachable, UntrustedServer
from .files import Membership, MembershipFiles
from .lookup import Endpoint, look_up_cluster, one_line
from .schedule import failover_delay_s

log = structlog.get_logger(__name__)

TIMEOUT_S = 15.0  # the timeout of a request, a little longer than a leader election
HTTPS_PORT = 8501
_SERVER_NAME = re.compile(r"server\..+\.weft")


class Joiner:
    """Performs the first join. `servers` are `host:port` of HTTPS listeners, or `http://host:port` on
    loopback. `name` is converted to the node's name. If `datacenter` is empty, the server's certificate
    supplies it."""

    def __init__(
        self,
        servers: Sequence[str],
        text: JoinText,
        name: str,
        datacenter: str,
        files: MembershipFiles,
        random: Callable[[], float],
        *,
        is_ephemeral: bool = False,
    ) -> None:
        self._servers = tuple(servers)
        self._token = text
        self._spelling = name
        self._node = to_node_name(name)
        self._datacenter = datacenter
        self._files = files
        self._random = random
        self._is_ephemeral = is_ephemeral

    async def join(self) -> Membership:
        """Tries the servers in turn until one answers, and saves the membership.

        Raises JoinRefused, MembershipDamaged, EnvironmentProblem.
        """
        key = self._files.pending_key()
        attempts = 0
        while True:
            server = self._servers[attempts % len(self._servers)]
            if not attempts:
                notify(f"STATUS=joining; waiting for {server}")
            try:
                answer = await self._try_server(server, key)
            except JoinRefused:
                raise
            except WeftError as error:
                log.warning("failed to join the cluster; retrying", server=server, error=str(error))
                notify(f"STATUS=has not joined yet: {error}"[:500])
                attempts += 1
                rounds = attempts // len(self._servers)
                await asyncio.sleep(failover_delay_s(rounds + 2, 0.5 + self._random() / 2))
                continue
            membership = Membership.from_response(self._node, key, answer)
            self._files.save_joined(membership)
            log.info("agent joined the cluster", node=self._node, server=server)
            return membership

    async def _try_server(self, server: str, key: ec.EllipticCurvePrivateKey) -> pb.JoinResponse:
        """Verifies one server against the join token's pinned roots, and sends it the join request.

        Raises JoinRefused, UntrustedServer, ServersUnreachable.
        """
        endpoint = await pinned_endpoint(server, self._token.pins, self._datacenter)
        async with open_session() as session:
            return await request_join(
                session,
                endpoint,
                self._token,
                self._node,
                key,
                is_ephemeral=self._is_ephemeral,
                spelling=self._spelling,
            )


async def request_join(
    session: aiohttp.ClientSession,
    endpoint: Endpoint,
    text: JoinText,
    node: str,
    key: ec.EllipticCurvePrivateKey,
    *,
    is_ephemeral: bool = False,
    spelling: str = "",
) -> pb.JoinResponse:
    """Sends the join request. Raises JoinRefused, UntrustedServer, ServersUnreachable."""
    path = f"/v1/join?spelling={quote(spelling, safe='')}{'&ephemeral' if is_ephemeral else ''}"
    answer = await _put(session, endpoint, path, _build_join_request(text, node, key))
    if not set(text.pins) & set(root_pins(answer.cluster.registry_ca_pem)):
        raise UntrustedServer(f"{endpoint.address} has a root certificate that the join token does not pin")
    return answer


async def request_rejoin(
    session: aiohttp.ClientSession,
    endpoint: Endpoint,
    text: JoinText | None,
    membership: Membership,
    key: ec.EllipticCurvePrivateKey,
    request: pb.RejoinRequest,
) -> pb.JoinResponse:
    """Asks a server to readmit the agent. Signs the new CSR with the agent's previous key, as proof of
    identity. Raises JoinRefused, UntrustedServer, ServersUnreachable."""
    old_key = load_pem_private_key(membership.key_pem.encode(), None)
    if not isinstance(old_key, ec.EllipticCurvePrivateKey):
        raise JoinRefused("the agent's stored key must be an EC key")
    request.join.CopyFrom(_build_join_request(text, membership.node, key))
    request.chain_der.extend(membership.chain_der)
    request.signature = sign_csr(old_key, request.join.csr_der)
    request.acl_secret = membership.acl_secret
    return await _put(session, endpoint, "/v1/join/again", request)


def _build_join_request(text: JoinText | None, node: str, key: ec.EllipticCurvePrivateKey) -> pb.JoinRequest:
    csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    return pb.JoinRequest(
        token_id=text.id if text else "",
        secret=text.secret if text else "",
        node=node,
        csr_der=csr.public_bytes(Encoding.DER),
    )


async def _put(
    session: aiohttp.ClientSession, endpoint: Endpoint, path: str, request: pb.JoinRequest | pb.RejoinRequest
) -> pb.JoinResponse:
    """Sends `request` and parses the response. Raises JoinRefused for errors that a retry cannot fix."""
    body = json_format.MessageToJson(request, indent=None)
    status, text = await endpoint.call(session, "PUT", path, TIMEOUT_S, body)
    if status in (400, 403, 409):
        raise (NameRefused if status == 409 else JoinRefused)(f"{endpoint.address} refuses: {one_line(text)}")
    if status != 200:
        raise ServersUnreachable(f"{endpoint.address} returned HTTP {status}: {one_line(text)}")
    try:
        return json_format.Parse(text, pb.JoinResponse(), ignore_unknown_fields=True)
    except json_format.ParseError:
        raise ServersUnreachable(
            f"{endpoint.address} sent an invalid join response: run the same version everywhere"
        ) from None


async def pinned_endpoint(server: str, pins: Sequence[bytes], datacenter: str) -> Endpoint:
    """An endpoint that trusts the pinned root. Sends no data. Raises UntrustedServer, ServersUnreachable."""
    if server.startswith("http://"):
        return Endpoint(server)
    chain = await _fetch_certificates(server)
    context = tls_context_for(_pinned_root(server, chain, pins))
    # Taking the name from an unverified certificate is safe, because the next connection verifies it.
    named = next((name for name in dns_names(chain[0]) if _SERVER_NAME.fullmatch(name)), server_name("dc1"))
    return Endpoint(server, context, server_name(datacenter) if datacenter else named)


async def check_servers(servers: Sequence[str], pins: Sequence[bytes]) -> list[WeftError]:
    """Returns an error for each address at which no server with a pinned root answers. Sends no secret."""

    async def check(server: str) -> WeftError | None:
        try:
            await look_up_cluster(session, await pinned_endpoint(server, pins, ""))
        except WeftError as error:
            return error
        return None

    async with open_session() as session:
        return [error for error in await asyncio.gather(*map(check, servers)) if error]


async def discover_root(server: str, pins: Sequence[bytes]) -> str:
    """The server's pinned root, as PEM. Sends no data. Raises UntrustedServer, ServersUnreachable."""
    return _pinned_root(server, await _fetch_certificates(server), pins)


def _pinned_root(server: str, chain: Sequence[x509.Certificate], pins: Sequence[bytes]) -> str:
    for certificate in chain:
        if public_key_pin(certificate) in pins:
            return der_to_pem(certificate.public_bytes(Encoding.DER))
    raise UntrustedServer(
        f"{server} lacks the root certificate that the join token pins: check the address and the "
        "token; if both are right, the connection is being intercepted"
    )


async def _fetch_certificates(server: str) -> list[x509.Certificate]:
    parts = urlsplit(f"https://{server}")
    context = trust.unverified_context()  # the caller checks the pin instead
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    try:
        async with asyncio.timeout(TIMEOUT_S):
            _, writer = await dialling.open_connection(
                parts.hostname or "", parts.port or HTTPS_PORT, ssl=context
            )
        try:
            if (tls := writer.get_extra_info("ssl_object")) is None:
                raise ConnectionResetError("the server closed the connection")
            chain = peer_chain(tls)
        finally:
            writer.transport.abort()
    except UnicodeError:
        raise ServersUnreachable(f"{server} is neither a host name nor an IP address") from None
    except (OSError, TimeoutError) as error:
        hint = "" if parts.port in (None, HTTPS_PORT) else f"; give its HTTPS port, by default {HTTPS_PORT}"
        raise ServerSilent(f"{server} does not answer ({str(error) or type(error).__name__}){hint}") from None
    return [x509.load_der_x509_certificate(der) for der in chain]


def tls_context_for(root_pem: str) -> ssl.SSLContext:
    context = trust.client_context(root_pem)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context
