"""The spellings of the proxy's variables."""

from base64 import b64decode

import pytest

from weft.kernel.errors import ConfigError
from weft.kernel.outgoing.proxies import proxy_for


@pytest.mark.parametrize("variable", ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"])
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("http://proxy.corp:3128", ("http", "proxy.corp", 3128)),
        (" HTTP://proxy.corp:3128/ ", ("http", "proxy.corp", 3128)),
        ("proxy.corp:3128", ("http", "proxy.corp", 3128)),
        ("http://proxy.corp", ("http", "proxy.corp", 80)),
        ("https://proxy.corp", ("https", "proxy.corp", 443)),
        ("http://[fd00::1]:3128", ("http", "fd00::1", 3128)),
        ("ann:secret@10.0.0.1:3128", ("http", "10.0.0.1", 3128)),
    ],
)
def test_address_is_read_in_usual_spellings(variable, text, expected):
    proxy = proxy_for("idp.example", 443, {variable: text})
    assert (proxy.scheme, proxy.host, proxy.port) == expected


def test_lower_case_wins_unless_it_is_empty():
    assert proxy_for("idp.example", 443, {"https_proxy": "a", "HTTPS_PROXY": "b"}).host == "a"
    assert proxy_for("idp.example", 443, {"https_proxy": "", "HTTPS_PROXY": "b"}).host == "b"


def test_http_proxy_does_not_apply_to_https():
    assert proxy_for("idp.example", 443, {"http_proxy": "proxy.corp:3128"}) is None


@pytest.mark.parametrize("written", ["p@ss/w#rd?:", "p%40ss%2Fw%23rd%3F%3A"])
def test_password_is_sent_but_never_printed(written):
    proxy = proxy_for("idp.example", 443, {"https_proxy": f"http://CORP\\ann:{written}@proxy.corp:3128"})
    secret = proxy.headers["Proxy-Authorization"].removeprefix("Basic ")
    assert b64decode(secret) == b"CORP\\ann:p@ss/w#rd?:"
    assert not [it for it in (secret, "ann", written) if it in f"{proxy} {proxy!r}"]


@pytest.mark.parametrize(
    "text", ["socks5://ann:secret@proxy:1080", "ann:secret", "http://ann:secret@", "proxy:99999", "a b:1"]
)
def test_unusable_address_is_refused_without_quoting_it(text):
    with pytest.raises(ConfigError) as refused:
        proxy_for("idp.example", 443, {"HTTPS_PROXY": text})
    assert str(refused.value) == "HTTPS_PROXY names no HTTP proxy: write http://[user:password@]host:port"


@pytest.mark.parametrize("variable", ["no_proxy", "NO_PROXY"])
@pytest.mark.parametrize(
    ("exempt", "host", "is_direct"),
    [
        ("", "localhost", True),
        ("", "127.0.0.2", True),
        ("", "::1", True),
        ("*", "idp.corp", True),
        ("*", "10.1.2.3", True),
        ("corp", "idp.corp", True),
        (".corp", "idp.corp", True),
        ("*.corp", "idp.corp", True),
        (".idp.corp", "idp.corp", True),
        ("IDP.Corp.", "idp.CORP.", True),
        ("corp", "notcorp", False),
        ("idp.corp:443", "idp.corp", True),
        ("idp.corp:8443", "idp.corp", False),
        (" a , idp.corp ,", "idp.corp", True),
        ("a idp.corp", "idp.corp", True),
        (",.,", "idp.corp", False),
        ("10.0.0.0/8", "10.1.2.3", True),
        ("10.1.2.1/24", "10.1.2.3", True),
        ("10.0.0.0/8", "11.1.2.3", False),
        ("10.0.0.0/8", "idp.corp", False),
        ("10.1.2.3:443", "10.1.2.3", True),
        ("2.3", "10.1.2.3", False),
        ("fd00::/8", "fd00::1", True),
        ("fd00:0::1", "fd00::1", True),
        ("[fd00::1]:443", "fd00::1", True),
        ("fd00::/8,10.0.0.0/99,[", "10.1.2.3", False),
    ],
)
def test_no_proxy_is_read_in_usual_spellings(variable, exempt, host, is_direct):
    assert (proxy_for(host, 443, {"https_proxy": "proxy.corp:3128", variable: exempt}) is None) == is_direct
