"""The machine's roots, and the rules by which clients verify."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from weft.kernel import trust

HOST = "app.corp"


class Company:
    """A root without key usage, as `openssl req -x509` makes it, and a server with a leaf of that root."""

    def __init__(self, folder, name):
        root_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
        now = datetime.now(UTC)

        def sign(subject, owner, extension):
            names = (x509.Name.from_rfc4514_string(f"CN={it}") for it in (name, subject))
            builder = x509.CertificateBuilder(*names, owner.public_key(), 1, now, now + timedelta(days=1))
            signed = builder.add_extension(extension, critical=False).sign(root_key, hashes.SHA256())
            return signed.public_bytes(Encoding.PEM)

        self.root = folder / f"{name}.pem"
        self.root.write_bytes(sign(name, root_key, x509.BasicConstraints(ca=True, path_length=None)))
        leaf = folder / f"{name}-leaf.pem"
        secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        leaf.write_bytes(sign(HOST, key, x509.SubjectAlternativeName([x509.DNSName(HOST)])) + secret)
        self._server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._server.load_cert_chain(leaf)

    def is_trusted_by(self, context):
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(down, up, server_hostname=HOST)
        for side in (client, self._server.wrap_bio(up, down, server_side=True)):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        try:
            client.do_handshake()
        except ssl.SSLCertVerificationError:
            return False
        return True


@pytest.fixture
def company(tmp_path, monkeypatch):
    """Its root is the distribution's bundle, and OpenSSL knows no paths, as in the standalone build."""
    made = Company(tmp_path, "company")
    monkeypatch.setattr(trust, "BUNDLES", (str(tmp_path / "absent"), str(made.root)))
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: SimpleNamespace(cafile=None, capath=None))
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"):
        monkeypatch.delenv(name, raising=False)
    return made


def test_plain_root_is_accepted_on_every_python(company):
    root = company.root.read_text()
    for context in (trust.default_context(), trust.web_context(root), trust.client_context(root)):
        assert company.is_trusted_by(context)


def test_given_roots_replace_those_of_machine(company, tmp_path):
    assert not company.is_trusted_by(trust.web_context(Company(tmp_path, "other").root.read_text()))


def test_ssl_cert_file_adds_roots_also_for_grpc(company, tmp_path, monkeypatch):
    other = Company(tmp_path, "other")
    assert not other.is_trusted_by(trust.default_context())
    monkeypatch.setenv("SSL_CERT_FILE", str(other.root))
    for it in (company, other):
        assert it.is_trusted_by(trust.default_context())
        assert it.root.read_bytes() in trust.grpc_roots()


def test_both_variables_replace_bundle(company, tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(Company(tmp_path, "other").root))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path / "absent"))
    assert not company.is_trusted_by(trust.default_context())


def test_changed_bundle_applies_without_restart(company, tmp_path):
    assert trust.default_context() is trust.default_context()
    other = Company(tmp_path, "other")
    other.root.replace(company.root)
    assert other.is_trusted_by(trust.default_context())
    assert not company.is_trusted_by(trust.default_context())
