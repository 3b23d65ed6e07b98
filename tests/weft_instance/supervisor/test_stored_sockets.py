"""A locker keeps listening sockets open while no process has them."""

import socket
from contextlib import ExitStack, closing

import pytest

from weft.host import systemd
from weft_instance.supervisor.stored_sockets import LOCKER, PER_MESSAGE, Locker, stored_by_systemd


@pytest.fixture
def locker():
    with (made := Locker()).socket:
        yield made


def lock_away(locker):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        locker.update({f"127.0.0.1:{listener.getsockname()[1]}": [listener]})
        return listener.getsockname()


def listens(address):
    with socket.socket() as client:
        return client.connect_ex(address) == 0


def test_socket_listens_until_it_is_taken_out_or_the_locker_closes(locker):
    kept, given_up = lock_away(locker), lock_away(locker)
    locker.copy().close()
    assert listens(kept) and listens(given_up)
    locker.update({"{}:{}".format(*given_up): []})
    assert listens(kept) and not listens(given_up)
    locker.socket.close()
    assert not listens(kept)


def test_locker_holds_more_than_one_message_can(locker):
    with ExitStack() as stack:
        sockets = {str(number): [stack.enter_context(socket.socket())] for number in range(PER_MESSAGE + 1)}
        locker.update(sockets)
    with closing(locker.take()) as held:
        assert held.keys() == sockets.keys()
    assert not locker.take()


def test_nobody_else_can_send_to_a_locker(locker):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other, pytest.raises(PermissionError):
        other.sendto(b"[]", locker.socket.getsockname())


def test_next_process_finds_the_sockets_in_systemds_store(locker, monkeypatch):
    address = lock_away(locker)
    monkeypatch.setattr(systemd, "passed_descriptors", lambda: [(LOCKER, locker.socket.dup().detach())])
    with closing(stored_by_systemd.__wrapped__()) as held:
        assert list(held) == ["{}:{}".format(*address)]
    assert not listens(address)
