"""One GET of a small document over HTTPS, bounded in time and size.

asyncio reads the bytes, and `http.client` parses them. Each resolved address is checked, so that a
jwt-provider's URL cannot reach the credentials in a cloud's metadata service. Redirects are not followed.
Proxy variables in the environment are ignored, as they are meant for web browsers.
"""

import asyncio
import http.client
import socket
import ssl
from io import BytesIO
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import cast
from urllib.parse import SplitResult, urlsplit

from weft import __version__
from weft.kernel import dialling, trust
from weft.kernel.blocking import on_disk
from weft.kernel.cloud_metadata import effective_address, is_metadata

from ..errors import FetchFailed

HEAD_BYTES_MAX = 32 * 1024
_CHUNK_BYTES = 16 * 1024
_PORTS = {"https": 443, "http": 80}


async def get(uri: str, timeout_s: float, bytes_max: int) -> bytes:
    """Returns the body of a 200 response. Raises FetchFailed."""
    try:
        async with asyncio.timeout(timeout_s):
            parts, port = _parse_url(uri)
            return _parse_body(uri, await _send_request(parts, port, bytes_max), bytes_max)
    except TimeoutError:
        raise FetchFailed(f"{uri}: no response in {timeout_s:g} s") from None
    except ssl.SSLError as error:
        raise FetchFailed(f"{uri}: {error.reason or error}: {getattr(error, 'verify_message', '')}") from None
    except OSError as error:
        raise FetchFailed(f"{uri}: {error.strerror or error}") from None
    except http.client.HTTPException as error:
        raise FetchFailed(f"{uri}: the response is not HTTP ({type(error).__name__})") from None


def _parse_url(uri: str) -> tuple[SplitResult, int]:
    try:
        parts = urlsplit(uri)
        port = parts.port or _PORTS[parts.scheme]
    except (ValueError, KeyError):
        raise FetchFailed(f"{uri}: is not a valid http or https URL") from None
    if not parts.hostname or not uri.isascii() or not uri.isprintable() or " " in uri:
        raise FetchFailed(f"{uri!r}: is not a valid http or https URL")
    return parts, port


async def _send_request(parts: SplitResult, port: int, bytes_max: int) -> bytes:
    host = cast(str, parts.hostname)
    allowed = _allowed_addresses(parts, await dialling.resolve_host(host, port))
    tls = await on_disk(trust.DIRECTORY, trust.default_context) if parts.scheme == "https" else None
    reader, writer = await dialling.open_connection(host, port, among=allowed, ssl=tls)
    try:
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        lines = (
            f"GET {target} HTTP/1.1",
            f"Host: {parts.netloc.rpartition('@')[2]}",
            "Accept: application/json",
            "Accept-Encoding: identity",
            f"User-Agent: weft/{__version__}",
            "Connection: close\r\n\r\n",
        )
        writer.write("\r\n".join(lines).encode())
        return await _read_response(reader, HEAD_BYTES_MAX + bytes_max)
    finally:
        writer.close()


def _allowed_addresses(parts: SplitResult, addresses: dialling.Addresses) -> dialling.Addresses:
    """Returns the addresses that are safe to dial, or raises FetchFailed if there are none.
    The caller must not resolve the name again, since DNS could then return other addresses."""
    refusals = [_address_error(parts, ip_address(str(it[4][0]).partition("%")[0])) for it in addresses]
    if all(refusals):
        raise FetchFailed(refusals[0])
    return [it for it, refusal in zip(addresses, refusals, strict=True) if not refusal]


def _address_error(parts: SplitResult, address: IPv4Address | IPv6Address) -> str:
    plain = effective_address(str(address))
    if is_metadata(plain) or plain.is_multicast or plain.is_unspecified:
        return f"{parts.hostname} resolves to {address}, a forbidden address"
    if parts.scheme == "http" and not address.is_loopback:
        return f"{parts.geturl()}: a JWKS URL must use https, except on loopback"
    return ""


async def _read_response(reader: asyncio.StreamReader, limit: int) -> bytes:
    received = b""
    while chunk := await reader.read(_CHUNK_BYTES):
        received += chunk
        if len(received) > limit:
            raise FetchFailed(f"the response is over {limit} bytes")
        if _is_complete(received):  # some servers ignore `Connection: close`
            break
    return received


def _is_complete(received: bytes) -> bool:
    head, end, body = received.partition(b"\r\n\r\n")
    if not end:
        return False
    for line in head.lower().split(b"\r\n"):
        name, _, value = line.partition(b":")
        if name == b"content-length" and value.strip().isdigit():
            return len(body) >= int(value)
        if name == b"transfer-encoding":
            return body.endswith(b"0\r\n\r\n")
    return False


class _FakeSocket:
    """A fake socket for `http.client`."""

    def __init__(self, received: bytes) -> None:
        self._received = received

    def makefile(self, _mode: str) -> BytesIO:
        return BytesIO(self._received)


def _parse_body(uri: str, received: bytes, bytes_max: int) -> bytes:
    response = http.client.HTTPResponse(cast(socket.socket, _FakeSocket(received)))
    response.begin()
    if response.status != http.HTTPStatus.OK:
        hint = "; redirects are not followed" if response.getheader("Location") else ""
        raise FetchFailed(f"{uri}: the response status is {response.status}, not 200{hint}")
    body = response.read(bytes_max + 1)
    if len(body) > bytes_max:
        raise FetchFailed(f"the document is over {bytes_max} bytes")
    if response.length:
        raise FetchFailed("the response is truncated")
    return body
