"""The channel between a runner and its proxy."""

import socket

import pytest

from weft_instance.runner.channel import Channel


@pytest.fixture
def ends():
    one, other = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with one, other:
        yield Channel(one), Channel(other)


def test_message_that_exceeds_the_kernels_buffer_arrives_in_order_with_its_sockets(ends):
    sender, receiver = ends
    large = {"text": "line\n\udcff" * 200_000}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        sender.send(large, [listener])
        sender.send({})
        assert sender.has_unsent
        received = []
        while len(received) < 2:
            received += receiver.receive()
            sender.flush()
        (first, (copy,)), second = received
        with copy:
            assert (first, copy.getsockname(), second) == (large, listener.getsockname(), ({}, []))


def test_last_words_arrive_although_their_sender_left_messages_unread(ends):
    proxy, runner = ends
    runner.send({"step": "end"})
    proxy.send({"gives_up": True})
    proxy.socket.close()
    messages = runner.receive()
    assert next(messages) == ({"gives_up": True}, [])
    with pytest.raises(EOFError):
        next(messages)
    runner.send({})
    assert not runner.has_unsent
