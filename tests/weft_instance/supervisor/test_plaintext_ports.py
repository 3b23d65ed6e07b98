"""The supervisor does not take its sidecar's plaintext listener for an exposed application."""

import pytest

from weft.host.listening import Listener
from weft.protocol.readiness import PLAINTEXT_PORTS
from weft_instance.supervisor import plaintext_ports


@pytest.mark.parametrize(("is_open", "inodes"), [(True, {2}), (False, set())])
def test_only_a_socket_that_the_sidecar_holds_is_its_own(is_open, inodes):
    page = {PLAINTEXT_PORTS: [{"host": "192.0.2.1", "port": 80, "open": is_open}]}
    found = [
        Listener(host, False, False, at) for at, host in enumerate(("127.0.0.1", "192.0.2.9", "192.0.2.1"))
    ]
    assert plaintext_ports.sidecar_listeners(page, [80], lambda _: found) == inodes
