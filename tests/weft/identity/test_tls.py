"""TLS between processes, over real sockets: who gets in, and what OpenSSL alone would let through."""

import ssl
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.support.identity.handshake import failure, shake
from tests.support.identity.pki import Domain, Leaf
from tests.support.sources import PROJECT
from weft.identity.svid import UntrustedPeer, Verifier
from weft.identity.tls import client_context, server_context
from weft.kernel.errors import ConfigError

REAL_NOW = datetime.now(UTC)  # OpenSSL reads the machine's clock
DC1 = Domain("dc1.weft", now=REAL_NOW)
DC2 = Domain("dc2.weft", now=REAL_NOW)
ORDERS = DC1.leaf("orders")
WEB = DC1.leaf("web")
ROOTS = [DC1.root_pem, DC2.root_pem]


def server(leaf: Leaf = ORDERS, roots: list[bytes] = ROOTS) -> ssl.SSLContext:
    return server_context(leaf.chain_pem, leaf.key_pem, roots)


def client(leaf: Leaf = WEB, roots: list[bytes] = ROOTS) -> ssl.SSLContext:
    return client_context(leaf.chain_pem, leaf.key_pem, roots)


def foreign_client(folder: Path | None = None) -> ssl.SSLContext:
    """A client that is not ours and holds to none of our rules; with a folder it has web's certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if folder is not None:
        material = folder / "client.pem"
        material.write_bytes(WEB.chain_pem + WEB.key_pem)
        context.load_cert_chain(material)
    return context


def test_mutual_tls_authenticates_both_sides_and_negotiates_h2() -> None:
    inbound, outbound = shake(server(), client())
    assert (inbound.version, inbound.alpn) == ("TLSv1.3", "h2")
    verifier = Verifier(DC1.bundle)
    assert verifier.verify(inbound.chain_der, REAL_NOW).service == "web"
    assert verifier.verify(outbound.chain_der, REAL_NOW).service == "orders"


def test_a_client_without_a_certificate_is_refused() -> None:
    assert "certificate" in failure(server(), foreign_client())


def test_a_client_of_an_unknown_domain_is_refused() -> None:
    assert failure(server(roots=[DC1.root_pem]), client(DC2.leaf()))


def test_an_expired_client_is_refused() -> None:
    old = DC1.leaf(now=REAL_NOW, ttl=timedelta(days=1))
    assert failure(server(), client(old)) == ""
    past = Domain("dc1.weft", now=REAL_NOW - timedelta(days=5))
    assert "expired" in failure(server(roots=[past.root_pem]), client(past.leaf(), [DC1.root_pem]))


def test_a_server_of_an_unknown_domain_is_refused() -> None:
    assert failure(server(DC2.leaf()), client(roots=[DC1.root_pem]))


def test_tls_1_2_is_refused_whatever_the_certificate(tmp_path: Path) -> None:
    old = foreign_client(tmp_path)
    assert failure(server(), old) == ""
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    assert failure(server(), old)


def resumption(accepting: ssl.SSLContext, folder: Path) -> tuple[bool, bool]:
    """(was a session offered, was it resumed) for a client that tries, and holds a valid certificate."""
    trying = foreign_client(folder)
    _, first = shake(accepting, trying)
    if first.session is None or not first.session.has_ticket:
        return False, False
    again, _ = shake(accepting, trying, first.session)
    return True, bool(again.resumed)


@pytest.mark.invariant("expiry")
def test_a_session_is_never_resumed(tmp_path: Path) -> None:
    assert resumption(server(), tmp_path) == (False, False)


@pytest.mark.invariant("expiry")
def test_resumption_is_detected_when_tickets_are_enabled(tmp_path: Path) -> None:
    careless = server()
    careless.num_tickets = 2
    careless.options &= ~ssl.OP_NO_TICKET
    assert resumption(careless, tmp_path) == (True, True)


@pytest.mark.invariant("trust-domain")
def test_verifier_rejects_cross_domain_certificate_that_openssl_accepts() -> None:
    forged = DC2.forged("spiffe://dc1.weft/ns/default/dc/dc1/svc/web")
    inbound, _ = shake(server(), client(forged))  # the handshake alone would let it in
    with pytest.raises(UntrustedPeer):
        Verifier(DC1.bundle | DC2.bundle).verify(inbound.chain_der, REAL_NOW)


@pytest.mark.invariant("trust-domain")
def test_new_context_distrusts_removed_root() -> None:
    assert failure(server(roots=ROOTS), client(DC2.leaf())) == ""
    assert failure(server(roots=[DC1.root_pem]), client(DC2.leaf()))


LOAD_KEYS = """
import os, tempfile
from tests.weft.identity.test_tls import server
opened = set(os.listdir("/proc/self/fd"))
tempfile.mkstemp = None  # would fail if it were the way
for _ in range(20):
    server()
assert set(os.listdir("/proc/self/fd")) == opened
"""


@pytest.mark.invariant("secrets")
def test_private_keys_are_loaded_without_temp_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A new process has no threads of other tests, which could open or close descriptors."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    subprocess.run([sys.executable, "-c", LOAD_KEYS], cwd=PROJECT, check=True)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("chain", "key", "roots"),
    [
        (b"", WEB.key_pem, ROOTS),
        (WEB.chain_pem, b"", ROOTS),
        (WEB.chain_pem, ORDERS.key_pem, ROOTS),
        (WEB.chain_pem, WEB.key_pem, []),
        (WEB.chain_pem, WEB.key_pem, [b"junk"]),
        (WEB.chain_pem, WEB.key_pem, [b"\xff"]),
    ],
    ids=["no chain", "no key", "another key", "no roots", "junk roots", "binary roots"],
)
def test_invalid_certificate_or_key_raises_config_error(chain: bytes, key: bytes, roots: list[bytes]) -> None:
    with pytest.raises(ConfigError, match="TLS setup failed"):
        client_context(chain, key, roots)
