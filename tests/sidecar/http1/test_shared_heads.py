"""Parsed heads that the decoders of several connections share."""

import pytest

from sidecar.h2.placement import WHOLE_PATH
from sidecar.http1.decoder import Decoder
from sidecar.http1.shared_heads import SHARED_BYTES_MAX, SharedHeads


def decoded(shared, caller, target="/", line="accept: */*", **settings):
    decoder = Decoder(requests=True, **settings)
    decoder.share_heads(shared, caller)
    return decoder.decode_head(f"GET {target} HTTP/1.0\r\n{line}\r\n\r\n".encode())


@pytest.mark.invariant("caches")
def test_head_is_shared_only_under_one_caller_and_default_host():
    shared = SharedHeads()
    first = decoded(shared, "a", "/orders/1?all", "cookie: ann")
    second = decoded(shared, "a", "/orders/2", "cookie: bob")
    assert second.head is first.head
    assert (second.path(), second.extra.value(b"cookie")) == (b"/orders/2", b"bob")
    assert decoded(shared, "b").head is not first.head
    assert decoded(shared, "a", authority=b"other").head.authority == b"other"


@pytest.mark.parametrize(
    ("target", "line"),
    [
        ("/", "Authorization: Bearer s3cret"),
        ("/", "cookie: s3cret"),
        ("/", "x-session-token: s3cret"),
        ("/a?access_token=s3cret", "accept: */*"),
        ("/a;jsessionid=s3cret", "accept: */*"),
    ],
)
def test_head_with_a_secret_is_not_shared(target, line):
    shared = SharedHeads()
    promoted = frozenset((b"authorization", b"cookie", b"x-session-token", WHOLE_PATH))
    decoded(shared, "a", target, line, promoted=promoted)
    assert not shared.messages
    decoded(shared, "a", promoted=promoted)
    assert len(shared.messages) == 1


def test_shared_heads_are_bounded_in_bytes():
    shared = SharedHeads()
    for number in range(200):
        decoded(shared, number % 3, line=f"host: {number:03000}")
        held = sum(len(stable) + message.head.size for (_, stable), message in shared.messages.items())
        assert 0 < held <= SHARED_BYTES_MAX
