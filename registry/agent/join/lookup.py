"""Asks a server which cluster it belongs to. Servers with the same keys may be of different clusters."""

import ssl
from dataclasses import dataclass

import aiohttp
from google.protobuf import json_format

from weft.kernel.outgoing.bodies import BodyTooLarge, read_all
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.protocol.releases import too_old

from .errors import (
    CertificateTimeInvalid,
    ServerBusy,
    ServerSilent,
    ServersUnreachable,
    ServerTooOld,
    UntrustedServer,
)

RESPONSE_BYTES_MAX = 1024 * 1024
# The lookup timeout; it covers a handshake with a busy server, which answers from memory.
LOOKUP_TIMEOUT_S = 4.0
HOSTNAME_MISMATCH = 62  # X509_V_ERR_HOSTNAME_MISMATCH
OUT_OF_DATE = (9, 10)  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A server's HTTPS listener and how to verify it. On loopback, `address` may be `http://host:port`."""

    address: str
    context: ssl.SSLContext | None = None
    name: str = ""

    async def call(
        self, session: aiohttp.ClientSession, method: str, path: str, within_s: float, body: str | None = None
    ) -> tuple[int, str]:
        """Returns the response's status and body. Raises UntrustedServer, ServersUnreachable."""
        is_plain = self.address.startswith("http://")
        try:
            async with session.request(
                method,
                f"{self.address if is_plain else f'https://{self.address}'}{path}",
                data=body,
                ssl=self.context or True,
                server_hostname=None if is_plain else self.name,
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(within_s),
            ) as answer:
                content = await read_all(answer.content, RESPONSE_BYTES_MAX)
                return answer.status, content.decode("utf-8", "replace")
        except BodyTooLarge as error:
            raise ServersUnreachable(f"{self.address}: {error}") from None
        except (aiohttp.ClientError, TimeoutError, OSError, UnicodeError) as error:
            raise self._translate_error(error) from None

    def _translate_error(self, error: Exception) -> UntrustedServer | ServersUnreachable:
        code = getattr(error.__cause__, "verify_code", 0)
        if code == HOSTNAME_MISMATCH:
            return UntrustedServer(f"{self.address} is not {self.name}: omit or correct --datacenter")
        if code in OUT_OF_DATE:
            return CertificateTimeInvalid(
                f"by this machine's clock, the certificate of {self.address} "
                f"{'is not valid yet' if code == OUT_OF_DATE[0] else 'has expired'}"
            )
        if code:
            return UntrustedServer(f"{self.address} has a certificate that the servers' root has not signed")
        cause = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
        return ServerSilent(f"{self.address} does not answer ({str(cause) or type(cause).__name__})")


async def look_up_cluster(session: aiohttp.ClientSession, endpoint: Endpoint) -> pb.ClusterResponse:
    """Returns the server's description of its cluster. Raises UntrustedServer, ServersUnreachable."""
    status, text = await endpoint.call(session, "GET", "/v1/join/cluster", LOOKUP_TIMEOUT_S)
    if status == 404:
        raise ServerTooOld(too_old(f"server {endpoint.address}"))
    if status != 200:
        raise ServerBusy(f"{endpoint.address} returned HTTP {status}: {one_line(text)}")
    try:
        return json_format.Parse(text, pb.ClusterResponse(), ignore_unknown_fields=True)
    except json_format.ParseError:
        raise ServersUnreachable(f"{endpoint.address} is not a Weft server") from None


def one_line(text: str) -> str:
    return " ".join(text.split())[:300]
