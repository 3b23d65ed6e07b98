"""The user at the other end of a local connection."""

import os
import socket

import pytest

from tests.support.waiting import eventually
from weft.host.connection_owner import peer_uid


@pytest.mark.parametrize(
    ("host", "dialled"), [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")]
)
def test_only_an_open_connection_has_a_user(host, dialled):
    with socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as server:
        client = socket.create_connection((dialled, server.getsockname()[1]))
        with server.accept()[0] as ours:
            ends = ours.getpeername(), ours.getsockname()
            assert peer_uid(*ends) == os.geteuid()
            client.shutdown(socket.SHUT_WR)
            assert peer_uid(*ends) == os.geteuid()
            client.close()
            eventually(lambda: peer_uid(*ends) is None, "the kernel calls a closed socket root's")
