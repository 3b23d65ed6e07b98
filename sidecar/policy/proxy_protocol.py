"""Sans-IO. The header of HAProxy's PROXY protocol, versions 1 and 2, which names a connection's two ends.

The library loads only when a port uses the protocol.
"""

import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

HEADER_BYTES_MAX = 4096  # of version 2; load balancers add less than 1 kB of extensions
ENDS = b"x-weft-ends"  # the field of a CONNECT in which an ingress gateway names the ends
_LINE_BYTES_MAX = 107  # of version 1, by its section 2.1
_V1, _V2, _FIXED_BYTES = b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n", 16


class Ends(NamedTuple):
    client: tuple[str, int]
    server: tuple[str, int]

    def text(self) -> bytes:
        return " ".join(map(str, (*self.client, *self.server))).encode()


def ends_in(text: bytes) -> Ends | None:
    """The inverse of `Ends.text`. Returns None for anything else."""
    try:
        client, first, server, second = text[:128].decode().split(" ")
        ends = Ends((str(_address(client)), int(first)), (str(_address(server)), int(second)))
    except ValueError:
        return None
    return ends if all(0 <= port < 65536 for _, port in ends) else None


def read_header(data: bytes) -> tuple[Ends | None, int] | None:
    """Returns the ends and the header's length, or None if more bytes are needed. Raises ValueError.
    A load balancer names no ends in a connection of its own, such as a health check."""
    from proxyprotocol.detect import ProxyProtocolDetect

    length = _length(data)
    if not 0 < length <= len(data):
        return None
    try:
        result = ProxyProtocolDetect().unpack(data[:length])
    except (ValueError, struct.error):
        raise ValueError("the PROXY header is malformed") from None
    client, server = result.peername, result.sockname
    if isinstance(client, tuple) and isinstance(server, tuple):
        return ends_in(Ends(client[:2], server[:2]).text()), length
    return None, length


def _length(data: bytes) -> int:
    """The length of the header that `data` begins with, or 0 if that is not known yet."""
    if _V1.startswith(data[: len(_V1)]):
        length = data.find(b"\n", 0, _LINE_BYTES_MAX) + 1
        if not length and len(data) >= _LINE_BYTES_MAX:
            raise ValueError(f"the PROXY header is over {_LINE_BYTES_MAX} bytes")
        if 0 < length < len(b"PROXY UNKNOWN\r\n"):
            raise ValueError("the PROXY header is malformed")
        return length
    if not _V2.startswith(data[: len(_V2)]):
        raise ValueError("the connection begins with no PROXY header")
    length = _FIXED_BYTES + int.from_bytes(data[14:16], "big") if len(data) >= _FIXED_BYTES else 0
    if length > HEADER_BYTES_MAX:
        raise ValueError(f"the PROXY header is over {HEADER_BYTES_MAX} bytes")
    return length


def header(version: int, ends: Ends | None = None) -> bytes:
    """Builds a header. Version 0 has none. Without `ends`, the receiver uses those of the connection."""
    if not version or ends is None:
        return (b"", b"PROXY UNKNOWN\r\n", _V2 + b"\x20\0\0\0")[version]
    client, server = (_address(host) for host, _ in ends)
    if client.version != server.version:
        client, server = (ip_address(f"::ffff:{it}") if it.version == 4 else it for it in (client, server))
    if version == 1:
        return f"PROXY TCP{client.version} {client} {server} {ends.client[1]} {ends.server[1]}\r\n".encode()
    body = client.packed + server.packed + struct.pack("!HH", ends.client[1], ends.server[1])
    return _V2 + struct.pack("!BBH", 0x21, 0x11 if client.version == 4 else 0x21, len(body)) + body


def _address(host: str) -> IPv4Address | IPv6Address:
    address = ip_address(host.partition("%")[0])
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
