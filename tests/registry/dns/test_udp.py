"""The UDP listener on a wildcard address. Its socket is tied to loopback."""

import asyncio
import socket

import pytest

from registry.dns.udp import UdpListener

DEADLINE_S = 20.0


@pytest.mark.parametrize(
    ("wildcard", "asked"), [("0.0.0.0", "127.0.0.53"), ("::", "127.0.0.53"), ("::", "::1")]
)
async def test_answer_comes_from_address_that_was_asked(wildcard: str, asked: str) -> None:
    if wildcard == "::" and not has_ipv6():
        pytest.skip("the machine has no IPv6")
    sock = datagram_socket(wildcard)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
    listener = UdpListener(sock, (wildcard, 0), lambda wire, client: client.send(wire.upper()))
    try:
        with datagram_socket(asked) as client:
            client.setblocking(False)
            client.sendto(b"query", (asked, sock.getsockname()[1]))
            async with asyncio.timeout(DEADLINE_S):
                answer, source = await asyncio.get_running_loop().sock_recvfrom(client, 512)
    finally:
        listener.close()
    assert (answer, source[0]) == (b"QUERY", asked)


def datagram_socket(address: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)


def has_ipv6() -> bool:
    try:
        with datagram_socket("::1") as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True
