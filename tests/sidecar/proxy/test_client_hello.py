"""The name in a TLS client's first bytes, as OpenSSL writes them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sidecar.proxy.client_hello import Hello, server_name
from tests.support.identity.handshake import hello


def test_sni_is_parsed_once_client_hello_is_complete() -> None:
    data = hello("API.pay.example")
    assert server_name(data) == "api.pay.example"
    assert all(server_name(data[:end]) is Hello.PENDING for end in range(1, len(data)))


def test_missing_sni_and_non_tls_are_detected() -> None:
    assert server_name(hello(None)) is Hello.NAMELESS
    assert server_name(b"GET / HTTP/1.1") is Hello.NO_TLS
    assert server_name(b"\x16\x03\x01\xff\xff") is Hello.NAMELESS


@given(st.integers(5, 200), st.binary(min_size=1, max_size=20))
@pytest.mark.system
def test_corrupt_client_hello_is_nameless_or_gives_a_name_that_it_holds(at: int, put: bytes) -> None:
    data = hello("a.example")
    corrupt = data[:at] + put + data[at + len(put) :]
    found = server_name(corrupt)
    assert found is Hello.NAMELESS or (isinstance(found, str) and found.encode() in corrupt.lower())
