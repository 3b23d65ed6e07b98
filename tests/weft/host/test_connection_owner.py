"""The user at the other end of a local connection."""

import os
import socket

from weft.host.connection_owner import peer_uid


def test_only_an_open_connection_has_a_user():
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname())
        with server.accept()[0] as ours:
            assert peer_uid(ours) == os.geteuid()
            client.close()
            assert peer_uid(ours) is None  # the kernel calls a closed socket root's
