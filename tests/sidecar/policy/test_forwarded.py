"""The client's address behind a trusted balancer."""

from ipaddress import ip_network
from types import SimpleNamespace

import pytest

from sidecar.policy.forwarded import identify_client


@pytest.mark.parametrize(
    ("hop", "address"),
    [
        ("192.0.2.1:51234", "192.0.2.1"),
        ("[2001:db8::1]:443", "2001:db8::1"),
        ("[2001:db8::1]", "2001:db8::1"),
        ("2001:db8::1:443", "2001:db8::1:443"),
        ("2001:db8::1:51234", "2001:db8::1"),
        ("2001:db8:1:2:3:4:5:6:443", "2001:db8:1:2:3:4:5:6"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2:3:4:5:6"),
        ("1:2:3:4:5:6::7", "1:2:3:4:5:6:0:7"),
        ("::ffff:192.0.2.1:443", "192.0.2.1"),
        ("unknown:80", "10.0.0.1"),
    ],
)
def test_x_forwarded_for_entry_may_include_port(hop, address):
    head = SimpleNamespace(fields=[(b"x-forwarded-for", hop.encode())], value=lambda _: None)
    assert identify_client(head, "10.0.0.1", False, (ip_network("10.0.0.0/8"),)).address == address


def test_empty_entries_of_x_forwarded_for_are_skipped():
    head = SimpleNamespace(fields=[(b"x-forwarded-for", b"192.0.2.1, ,10.1.1.1,")], value=lambda _: None)
    assert identify_client(head, "10.0.0.1", False, (ip_network("10.0.0.0/8"),)).address == "192.0.2.1"
