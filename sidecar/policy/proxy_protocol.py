"""The header of HAProxy's PROXY protocol, versions 1 and 2, which names a connection's two ends. Sans-IO."""

import struct
from ipaddress import ip_address
from typing import NamedTuple

from .addresses import IpAddress, parse_ip

HEADER_BYTES_MAX = 4096  # of version 2; load balancers add less than 1 kB of extensions
ENDS = b"x-weft-ends"  # the field of a CONNECT in which an ingress gateway names the ends
_LINE_BYTES_MAX = 107  # of version 1, by its section 2.1
_V1 = b"PROXY "
_V2 = b"\r\n\r\n\0\r\nQUIT\n"
_FIXED_BYTES = 16

# The commands, with the version.
_LOCAL = 0x20
_PROXY = 0x21

_DATAGRAM = 2  # the highest transport
_CRC32C = 3  # the type of the checksum's TLV
_ADDRESSES = [
    struct.Struct(layout) for layout in ("", "!4s4sHH", "!16s16sHH", "216x")
]  # unspecified, IPv4, IPv6, Unix
_MALFORMED = "the PROXY header is malformed"


class Addresses(NamedTuple):
    client: tuple[str, int]
    server: tuple[str, int]

    def to_bytes(self) -> bytes:
        return " ".join(map(str, (*self.client, *self.server))).encode()


def parse_addresses(text: bytes) -> Addresses | None:
    """The inverse of `Addresses.to_bytes`. Returns None for anything else."""
    try:
        client, first, server, second = text[:128].decode().split(" ")
        ends = Addresses((str(_parse_ip(client)), int(first)), (str(_parse_ip(server)), int(second)))
    except ValueError:
        return None
    return ends if all(0 <= port < 65536 for _, port in ends) else None


def read_header(data: bytes) -> tuple[Addresses | None, int] | None:
    """Parses a PROXY header. Returns the client and server addresses, and the header's length.

    Returns None if more bytes are needed. The addresses are None for a load balancer's own connection, such
    as a health check. Raises ValueError.
    """
    length = _header_length(data)
    if not 0 < length <= len(data):
        return None
    return (_read_text if data.startswith(_V1) else _read_binary)(data[:length]), length


def _read_text(line: bytes) -> Addresses | None:
    match line[:-2].decode("latin-1").split(" ") if line.endswith(b"\r\n") else []:
        case [_, "UNKNOWN", *_]:
            return None
        case [_, "TCP4" | "TCP6" as family, client, server, first, second]:
            ends = parse_addresses(f"{client} {first} {server} {second}".encode())
            if ends and (":" in client) == (":" in server) == (family == "TCP6"):
                return ends
    raise ValueError(_MALFORMED)


def _read_binary(data: bytes) -> Addresses | None:
    command = data[12]
    family = data[13] >> 4
    transport = data[13] & 0xF
    if command == _LOCAL:  # section 2.2: the rest is ignored, even the family
        return None
    if command != _PROXY or family >= len(_ADDRESSES) or transport > _DATAGRAM:
        raise ValueError("the PROXY header has an invalid version, command, address family or transport")
    if not family:
        return None
    layout = _ADDRESSES[family]
    if len(data) < _FIXED_BYTES + layout.size:
        raise ValueError(_MALFORMED)
    _verify_checksum(data, _FIXED_BYTES + layout.size)
    match layout.unpack_from(data, _FIXED_BYTES):
        case client, server, first, second:
            addresses = Addresses((str(ip_address(client)), first), (str(ip_address(server)), second))
            return parse_addresses(addresses.to_bytes())
    return None


def _verify_checksum(data: bytes, at: int) -> None:
    """Looks for a CRC32C among the TLVs from `at` on. It covers the header as sent (section 2.2.3)."""
    while at + 3 <= len(data):
        kind = data[at]
        start = at + 3
        at = start + int.from_bytes(data[at + 1 : start], "big")
        if at > len(data):
            raise ValueError(_MALFORMED)
        if kind == _CRC32C:
            import google_crc32c  # few sidecars ever need it

            if data[start:at] != google_crc32c.value(data[:start] + bytes(4) + data[at:]).to_bytes(4, "big"):
                raise ValueError("the PROXY header has a wrong checksum")


def _header_length(data: bytes) -> int:
    """The length of the header that `data` begins with, or 0 if that is not known yet."""
    if _V1.startswith(data[: len(_V1)]):
        length = data.find(b"\n", 0, _LINE_BYTES_MAX) + 1
        if not length and len(data) >= _LINE_BYTES_MAX:
            raise ValueError(f"the PROXY header is over {_LINE_BYTES_MAX} bytes")
        return length
    if not _V2.startswith(data[: len(_V2)]):
        raise ValueError("the connection sent no PROXY header")
    length = _FIXED_BYTES + int.from_bytes(data[14:16], "big") if len(data) >= _FIXED_BYTES else 0
    if length > HEADER_BYTES_MAX:
        raise ValueError(f"the PROXY header is over {HEADER_BYTES_MAX} bytes")
    return length


def build_header(version: int, ends: Addresses | None = None) -> bytes:
    """Builds a PROXY header of `version` 1 or 2 for the client and server addresses `ends`.

    Version 0 gives b"". Without `ends`, the receiver uses the addresses of the connection.
    """
    if not version or ends is None:
        return (b"", b"PROXY UNKNOWN\r\n", _V2 + b"\x20\0\0\0")[version]
    client, server = (_parse_ip(host) for host, _ in ends)
    if client.version != server.version:
        client, server = (
            ip_address(f"::ffff:{address}") if address.version == 4 else address
            for address in (client, server)
        )
    if version == 1:
        return f"PROXY TCP{client.version} {client} {server} {ends.client[1]} {ends.server[1]}\r\n".encode()
    body = client.packed + server.packed + struct.pack("!HH", ends.client[1], ends.server[1])
    return _V2 + struct.pack("!BBH", _PROXY, 0x11 if client.version == 4 else 0x21, len(body)) + body


def _parse_ip(host: str) -> IpAddress:
    return parse_ip(host.partition("%")[0])
