"""The mesh's certificates: one root per trust domain, one leaf per service instance or agent. Sans-IO.

The profile is SPIFFE's X.509-SVID; sections are cited where a rule comes from it. Serial numbers, keys
and the time are arguments, so equal arguments give equal content (ECDSA signatures differ).
"""

from dataclasses import dataclass
from datetime import datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from weft.identity.instance_mark import instance_mark
from weft.identity.spiffe import AgentId, SpiffeId
from weft.kernel.limits import CLOCK_SKEW_S, CSR_BYTES_MAX
from weft.kernel.timestamps import rfc3339

from .errors import CsrRefused, IssueRefused

PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey

RSA_BITS_MIN = 2048
RSA_BITS_MAX = 4096  # verifying a larger key would cost every peer too much CPU
LEAF_TTL_DEFAULT = timedelta(hours=72)
# Leaf certificates renew halfway through their TTL, so a shorter TTL would allow no time for a retry.
LEAF_TTL_MIN = timedelta(seconds=10)
LEAF_TTL_MAX = timedelta(days=366)
ROOT_TTL_DEFAULT = timedelta(days=3650)
SERIAL_MAX = 2**159 - 1  # RFC 5280, 4.1.2.2: positive, at most 20 octets


@dataclass(frozen=True, slots=True)
class IssuedLeaf:
    """A new leaf, and the facts that the registry records. Times are in UTC, in whole seconds."""

    leaf_der: bytes
    serial: int
    not_before: datetime
    not_after: datetime


def new_root(
    trust_domain: str,
    key: ec.EllipticCurvePrivateKey,
    serial: int,
    now: datetime,
    ttl: timedelta = ROOT_TTL_DEFAULT,
) -> x509.Certificate:
    """The self-signed signing certificate of a trust domain (X.509-SVID 3.1 and 4).

    Raises IssueRefused on a bad serial or lifetime, InvalidSpiffeId on a bad trust domain.
    """
    SpiffeId(trust_domain, "dc", "service")  # raises if the trust domain is invalid in a SPIFFE id
    # path_length=1 allows one intermediate: the next root, which this root cross-signs in a rotation.
    name = root_name(trust_domain, key_identifier(key.public_key()))
    builder = root_builder(name, key, serial, now, ttl, path_length=1)
    return builder.add_extension(_trust_domain_san(trust_domain), critical=False).sign(key, hashes.SHA256())


def signing_request(trust_domain: str, key: ec.EllipticCurvePrivateKey) -> x509.CertificateSigningRequest:
    """Returns the CSR with which an external CA certifies `key` as a CA that may issue only leaves."""
    return (
        x509.CertificateSigningRequestBuilder()
        .subject_name(root_name(trust_domain, key_identifier(key.public_key())))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signing=True), critical=True)
        .add_extension(_trust_domain_san(trust_domain), critical=False)
        .sign(key, hashes.SHA256())
    )


def twin_root(
    trust_domain: str,
    original: x509.Certificate,
    key: ec.EllipticCurvePrivateKey,
    serial: int,
    now: datetime,
    ends: datetime,
) -> x509.Certificate:
    """A self-signed root with the subject, key and key id of `original`, valid from `now` until `ends`.

    A leaf names its issuer by these three, so it verifies under both certificates. Raises IssueRefused.
    """
    ttl = ends - _whole_seconds(now)
    key_id = _key_id_of(original, key.public_key())
    builder = root_builder(original.subject, key, serial, now, ttl, path_length=1, key_id=key_id)
    return builder.add_extension(_trust_domain_san(trust_domain), critical=False).sign(key, hashes.SHA256())


def redate_root_cert(
    root: x509.Certificate, key: ec.EllipticCurvePrivateKey, serial: int, now: datetime
) -> x509.Certificate:
    """Reissues a root whose notBefore is in the future, so that it is valid from `now`. Name, key and expiry
    stay the same, so all leaves verify under both versions. Raises IssueRefused."""
    return twin_root(_trust_domain(root), root, key, serial, now, root.not_valid_after_utc)


def cross_sign(
    successor: x509.Certificate,
    root: x509.Certificate,
    root_key: ec.EllipticCurvePrivateKey,
    serial: int,
    now: datetime,
) -> x509.Certificate:
    """Signs the new root's name and key with the old `root` (RFC 4158, 1.5.1).

    Peers that trust only the old root can verify a new leaf if its chain includes this cross-certificate. The
    cross-certificate expires when either root does. Raises IssueRefused if the roots' trust domains differ or
    `root` is not valid now.
    """
    domain = _trust_domain(root)
    if _trust_domain(successor) != domain or not domain:
        raise IssueRefused("cross-signing failed: the two roots must have the same trust domain")
    if not root.not_valid_before_utc <= now < root.not_valid_after_utc:
        raise IssueRefused(f"the CA root is not valid at {rfc3339(now)}, so it cannot cross-sign")
    _check_serial(serial)
    key = successor.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise IssueRefused("cross-signing failed: the new root's key must be an EC key")
    identifier = root.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    return (
        _ca_builder(key, _key_id_of(successor, key), serial, path_length=0)
        .subject_name(successor.subject)
        .issuer_name(root.subject)
        .not_valid_before(max(successor.not_valid_before_utc, root.not_valid_before_utc))
        .not_valid_after(min(successor.not_valid_after_utc, root.not_valid_after_utc))
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier), critical=False
        )
        .add_extension(_trust_domain_san(domain), critical=False)
        .sign(root_key, hashes.SHA256())
    )


def issue_leaf_for_key(
    root: x509.Certificate,
    root_key: ec.EllipticCurvePrivateKey,
    public_key: PublicKey,
    identity: SpiffeId | AgentId,
    serial: int,
    now: datetime,
    ttl: timedelta = LEAF_TTL_DEFAULT,
    instance_key: str = "",
) -> IssuedLeaf:
    """Signs a key for `identity`. The caller has checked possession of the key. Raises IssueRefused."""
    owner = _trust_domain(root)
    if owner != identity.trust_domain:
        raise IssueRefused(f"the root of {owner} cannot sign for {identity}; use that domain's own root")
    uri = x509.UniformResourceIdentifier(identity.uri)
    # The subject is empty, because the URI is the only identity. RFC 5280, 4.2.1.6 then requires the SAN
    # extension to be critical.
    builder = leaf_builder(root, public_key, x509.Name([]), serial, now, ttl)
    if instance_key:
        builder = builder.add_extension(instance_mark(instance_key), critical=False)
    san = x509.SubjectAlternativeName([uri])
    signed = builder.add_extension(san, critical=True).sign(root_key, hashes.SHA256())
    return to_issued_leaf(signed)


def csr_public_key(csr_der: bytes) -> PublicKey:
    """Returns the key of a CSR (PKCS#10, DER). The CSR's signature proves possession of the private key.

    Raises CsrRefused if the CSR is malformed or not signed by that key, or if the key is weak.
    """
    if len(csr_der) > CSR_BYTES_MAX:
        raise CsrRefused(f"certificate request has {len(csr_der)} bytes; the limit is {CSR_BYTES_MAX}")
    try:
        csr = x509.load_der_x509_csr(csr_der)
        key = csr.public_key()
        authentic = csr.is_signature_valid
    except (ValueError, UnsupportedAlgorithm, InvalidSignature) as error:
        raise CsrRefused("certificate request cannot be read; send PKCS#10 as DER") from error
    if not authentic:
        raise CsrRefused("certificate request is not signed by its own key; sign it with that key")
    return _check_key_type(key)


def root_builder(
    name: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    serial: int,
    now: datetime,
    ttl: timedelta,
    path_length: int,
    backdated_by: timedelta = timedelta(0),
    key_id: bytes = b"",
) -> x509.CertificateBuilder:
    """Prepares an unsigned root: a CA that signs only certificates and CRLs (X.509-SVID 4.1-4.3)."""
    _check_serial(serial)
    if ttl <= timedelta(0):
        raise IssueRefused(f"root lifetime {ttl}: must be positive")
    public = key.public_key()
    key_id = key_id or key_identifier(public)
    return (
        _ca_builder(public, key_id, serial, path_length)
        .subject_name(name)
        .issuer_name(name)
        .not_valid_before(_backdate(now, ttl) - backdated_by)
        .not_valid_after(_whole_seconds(now) + ttl)
        .add_extension(x509.AuthorityKeyIdentifier(key_id, None, None), critical=False)
    )


def _ca_builder(
    public: ec.EllipticCurvePublicKey, key_id: bytes, serial: int, path_length: int
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .public_key(public)
        .serial_number(serial)
        .add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
        .add_extension(_key_usage(signing=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(key_id), critical=False)
    )


def leaf_builder(
    root: x509.Certificate,
    public_key: PublicKey,
    subject: x509.Name,
    serial: int,
    now: datetime,
    ttl: timedelta,
    *,
    begins_with_root: bool = False,
) -> x509.CertificateBuilder:
    """Prepares an unsigned leaf without its SAN: a TLS client and server, not a CA (X.509-SVID 4.1-4.3)."""
    _check_serial(serial)
    if not LEAF_TTL_MIN <= ttl <= LEAF_TTL_MAX:
        raise IssueRefused(f"leaf lifetime {ttl}: must be from {LEAF_TTL_MIN} to {LEAF_TTL_MAX}")
    if not root.not_valid_before_utc <= now < root.not_valid_after_utc:
        raise IssueRefused(f"the CA root is not valid at {rfc3339(now)}; check the clock, or rotate it")
    begins = root.not_valid_before_utc
    identifier = root.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(root.subject)
        .public_key(public_key)
        .serial_number(serial)
        .not_valid_before(begins if begins_with_root else max(_backdate(now, ttl), begins))
        .not_valid_after(
            min(_whole_seconds(now) + ttl, root.not_valid_after_utc)
        )  # a leaf never outlives its root
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signing=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(_BOTH_ROLES), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier), critical=False
        )
    )


def to_issued_leaf(leaf: x509.Certificate) -> IssuedLeaf:
    return IssuedLeaf(
        leaf.public_bytes(serialization.Encoding.DER),
        leaf.serial_number,
        leaf.not_valid_before_utc,
        leaf.not_valid_after_utc,
    )


def key_identifier(key: ec.EllipticCurvePublicKey) -> bytes:
    """The subject key identifier of a root with this key (RFC 5280, 4.2.1.2, method 1)."""
    return x509.SubjectKeyIdentifier.from_public_key(key).digest


def _key_id_of(certificate: x509.Certificate, key: ec.EllipticCurvePublicKey) -> bytes:
    """Returns the certificate's subject key identifier, or computes one from `key` if it has none.

    An external CA may compute the identifier in another way than Weft does, or omit it.
    """
    try:
        return certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
    except x509.ExtensionNotFound:
        return key_identifier(key)


def root_name(trust_domain: str, key_id: bytes) -> x509.Name:
    """Returns a root's subject. It includes the key id, so that an issuer name identifies one root."""
    return common_name(f"Weft CA {key_id.hex()[:8]} {trust_domain}")


def _trust_domain_san(trust_domain: str) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName([x509.UniformResourceIdentifier(f"spiffe://{trust_domain}")])


def common_name(text: str) -> x509.Name:
    """Builds a subject with this common name. The name is only for display, and no check depends on it."""
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text[:64])])  # RFC 5280, A.1: 64 characters


def _check_key_type(key: object) -> PublicKey:
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1 | ec.SECP384R1):
        return key
    if isinstance(key, rsa.RSAPublicKey) and RSA_BITS_MIN <= key.key_size <= RSA_BITS_MAX:
        return key
    raise CsrRefused(
        f"certificate request: key type is not accepted; use P-256, P-384 or RSA of {RSA_BITS_MIN} "
        f"to {RSA_BITS_MAX} bits"
    )


def _trust_domain(root: x509.Certificate) -> str:
    """Returns the trust domain in a root's URI SAN, or "" for the servers' root, which has none."""
    try:
        names = root.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ""
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    return uris[0].removeprefix("spiffe://") if len(uris) == 1 else ""


def _check_serial(serial: int) -> None:
    if not 0 < serial <= SERIAL_MAX:
        raise IssueRefused("serial number: must be positive and at most 20 octets (RFC 5280, 4.1.2.2)")


def _backdate(now: datetime, ttl: timedelta) -> datetime:
    """Returns a notBefore slightly in the past, for peers whose clock is behind. It goes back at most a tenth
    of `ttl`, so that a short-lived certificate is not due for renewal at once."""
    return _whole_seconds(now - min(timedelta(seconds=CLOCK_SKEW_S), ttl / 10))


def _whole_seconds(moment: datetime) -> datetime:
    return moment.replace(microsecond=0)  # X.509 times have no fractions


def _key_usage(signing: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signing,
        key_cert_sign=signing,
        crl_sign=signing,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


_BOTH_ROLES = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
