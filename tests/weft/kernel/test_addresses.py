import pytest

from weft.kernel import addresses


@pytest.mark.parametrize(
    "host, text",
    [
        ("db", "db:80"),
        ("10.0.0.1", "10.0.0.1:80"),
        ("::1", "[::1]:80"),
        ("fe80::1%eth0", "[fe80::1%eth0]:80"),
        ("", ":80"),
    ],
)
def test_joined_address_splits_into_its_parts(host, text) -> None:
    assert addresses.join_host_port(host, 80) == text
    assert addresses.split_host_port(text) == (addresses.host_of(text), addresses.port_of(text)) == (host, 80)


@pytest.mark.parametrize(
    "text", ["db", "db:", "db:0", "db:65536", "db:٨٠", "::1:80", "[::1]", "[::1]80", "[::1:80"]
)
def test_malformed_address_is_rejected(text) -> None:
    with pytest.raises(ValueError):
        addresses.split_host_port(text)


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("my_db", ("my_db", 80)),
        ("db.example.:81", ("db.example.", 81)),
        ("10.0.0.1", ("10.0.0.1", 80)),
        ("0::1", ("::1", 80)),
        ("[::1]", ("::1", 80)),
        ("[0::1]:81", ("::1", 81)),
    ],
)
def test_users_address_gets_the_default_port(text, address) -> None:
    assert addresses.parse_address(text, 80) == address


@pytest.mark.parametrize("text", ["", ":80", "db:", "db:0", "a b", "a/b:80", "http://db", "[::g]:80", "dß"])
def test_users_address_needs_a_valid_host_and_port(text) -> None:
    with pytest.raises(ValueError):
        addresses.parse_address(text, 80)


def test_authority_needs_no_port() -> None:
    assert [addresses.split_authority(it) for it in ("db", "[::1]", "[::1].example")] == [
        ("db", ""),
        ("::1", ""),
        ("", ""),
    ]


def test_loopback_and_ipv6_hosts_are_recognised() -> None:
    hosts = ["localhost", "127.0.0.2", "::1", "::", "10.0.0.1", "localhost.example", "db:80", ""]
    assert list(filter(addresses.is_loopback, hosts)) == ["localhost", "127.0.0.2", "::1"]
    assert list(filter(addresses.is_ipv6, hosts)) == ["::1", "::"]
