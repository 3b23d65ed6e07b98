"""A company's CA that signs whatever a test asks for, and OpenSSL's verdict on a leaf."""

import ssl
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

YEAR = timedelta(days=365)


def pem(*certificates):
    return "".join(it.public_bytes(Encoding.PEM).decode() for it in certificates)


def new_key():
    return ec.generate_private_key(ec.SECP256R1())


def named(common_name):
    return x509.Name.from_rfc4514_string(f"CN={common_name},O=Example")


def _issue(
    subject,
    public_key,
    issuer,
    key,
    *extensions,
    path_length=None,
    ca=True,
    life=YEAR,
    begins=None,
    key_id=b"",
):
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(issuer, subject, public_key, x509.random_serial_number())
    builder = builder.not_valid_before(begins or now - timedelta(days=2)).not_valid_after(now + life)
    own_id = x509.SubjectKeyIdentifier(key_id or x509.SubjectKeyIdentifier.from_public_key(public_key).digest)
    builder = builder.add_extension(own_id, critical=False)
    issuer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    builder = builder.add_extension(issuer_id, critical=False)
    for extension in (x509.BasicConstraints(ca, path_length), *extensions):
        builder = builder.add_extension(extension, critical=True)
    return builder.sign(key, hashes.SHA256())


@dataclass(frozen=True)
class ExternalAuthority:
    """Like a certificate of plain `openssl req -x509`, none has a key usage unless it is given."""

    certificate: x509.Certificate
    key: object

    @classmethod
    def root(cls, *extensions, key=None, name="Root", **fields):
        key, fields = key or new_key(), {"life": 10 * YEAR, **fields}
        return cls(_issue(named(name), key.public_key(), named(name), key, *extensions, **fields), key)

    def subordinate(self, *extensions, name="Issuing", **fields):
        key, fields = new_key(), {"life": 5 * YEAR, **fields}
        return ExternalAuthority(self.certify(named(name), key.public_key(), *extensions, **fields), key)

    def certify(self, subject, public_key, *extensions, **fields):
        return _issue(subject, public_key, self.certificate.subject, self.key, *extensions, **fields)

    def sign(self, request_pem, *extensions, subject=None, **fields):
        request = x509.load_pem_x509_csr(request_pem.encode())
        assert request.is_signature_valid
        fields = {"path_length": 0, **fields}
        return self.certify(subject or request.subject, request.public_key(), *extensions, **fields)


def openssl_refusal(chain_pem, key_pem, roots_pem):
    """Why a TLS client that trusts `roots_pem` refuses a server with this chain, or "" if it accepts it."""
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with TemporaryDirectory() as folder:
        Path(folder, "leaf").write_text(chain_pem + key_pem)
        server.load_cert_chain(Path(folder, "leaf"))
    client.check_hostname = False
    client.load_verify_locations(cadata=roots_pem)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller, called = client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True)
    for side in caller, called:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        caller.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error.verify_message
    return ""
