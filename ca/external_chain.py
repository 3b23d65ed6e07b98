"""Orders and checks the chain from the mesh's CA up to an external root (RFC 5280, section 6). Sans-IO.

A chain begins with the certificate for the mesh's key, and ends with the root or an intermediate CA. The mesh
itself trusts none of them, so the checks answer one question: will others who trust that root accept the
mesh's leaves? They are as lenient as OpenSSL, because companies' roots often lack what the Web PKI demands.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID

from weft.kernel.durations import format_duration
from weft.kernel.limits import CERTIFICATE_BYTES_MAX
from weft.kernel.timestamps import rfc3339

from .errors import ChainRefused
from .name_constraints import describe_name, names_of, normal_name, violation

Chain = Sequence[x509.Certificate]

CHAIN_CERTIFICATES_MAX = 8  # with the root; companies have two to four tiers
OFFERED_MAX = 64  # bounds the signatures that are verified while the chain is built
KEY_ID_BYTES_MAX = 64  # a SHA-512 digest

_TLS_ROLES = {ExtendedKeyUsageOID.SERVER_AUTH: "serverAuth", ExtendedKeyUsageOID.CLIENT_AUTH: "clientAuth"}
# A verifier refuses a certificate with a critical extension that it does not know. OpenSSL knows these.
_MAY_BE_CRITICAL = {
    *(ExtensionOID.BASIC_CONSTRAINTS, ExtensionOID.KEY_USAGE, ExtensionOID.EXTENDED_KEY_USAGE),
    *(ExtensionOID.SUBJECT_ALTERNATIVE_NAME, ExtensionOID.NAME_CONSTRAINTS),
    *(ExtensionOID.CERTIFICATE_POLICIES, ExtensionOID.POLICY_CONSTRAINTS, ExtensionOID.POLICY_MAPPINGS),
    *(ExtensionOID.INHIBIT_ANY_POLICY, ExtensionOID.CRL_DISTRIBUTION_POINTS, ExtensionOID.OCSP_NO_CHECK),
    x509.ObjectIdentifier("2.16.840.1.113730.1.1"),  # Netscape's certificate type
}
_CONSTRAINTS_OF_GO = (x509.DNSName, x509.IPAddress, x509.RFC822Name, x509.UniformResourceIdentifier)
_MALFORMED = (ValueError, TypeError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)


def build_chain(offered: Chain, keys: Sequence[ec.EllipticCurvePublicKey], now: datetime) -> Chain:
    """Returns the chain for the first of `keys` that has a certificate, with verified signatures.

    `offered` may have any order, duplicates, and certificates that are not needed. Raises ChainRefused.
    """
    offered = list(dict.fromkeys(offered))
    if len(offered) > OFFERED_MAX:
        raise ChainRefused(f"{len(offered)} certificates are too many; give only those of the chain")
    for number, certificate in enumerate(offered, 1):
        _check_readable(certificate, number)
    # Of two versions of a certificate, prefer one that is valid, then a root, then the longer-lived.
    offered.sort(
        key=lambda certificate: (
            _is_valid(certificate, now),
            _is_root(certificate),
            certificate.not_valid_after_utc,
        ),
        reverse=True,
    )
    ours = next((certificate for key in keys for certificate in offered if _has_key(certificate, key)), None)
    if ours is None:
        raise ChainRefused(
            "no certificate is for this CA's key; have the request from `weft ca csr` signed, "
            "and give that certificate with its chain"
        )
    chain = [ours]
    while len(chain) == 1 or not _is_root(chain[-1]):
        if _lacks_only_root(chain, offered):
            break
        if len(chain) == CHAIN_CERTIFICATES_MAX:
            raise ChainRefused(
                f"the chain has over {CHAIN_CERTIFICATES_MAX} certificates; use a CA nearer to the root"
            )
        chain.append(
            _find_issuer(chain[-1], [certificate for certificate in offered if certificate not in chain])
        )
    return chain


def check_chain(chain: Chain, trust_domain: str, now: datetime, life_min: timedelta) -> None:
    """Raises ChainRefused unless leaves of `trust_domain` verify through `chain` for at least `life_min`."""
    _check_ours(chain[0])
    for depth, certificate in enumerate(chain):
        _check_validity(certificate, now, life_min)
        _check_is_ca(certificate, chain[:depth], is_root=_is_root(certificate))
        _check_purposes(certificate)
        _check_names(certificate, chain[:depth], trust_domain)


def chain_warnings(chain: Chain) -> Iterator[str]:
    """Yields warnings about the chain: what could not be checked, and what only some verifiers refuse."""
    if chain and not _is_root(chain[-1]):
        yield (
            f"the chain does not include {_quote(chain[-1].issuer)}, so its expiry and constraints are not "
            "checked; to check them, install the chain again with every certificate up to the root"
        )
    for depth, certificate in enumerate(chain):
        if missing := _missing_roles(certificate):
            yield (
                f"{_label(certificate)} allows {missing} only through anyExtendedKeyUsage, "
                "which OpenSSL does not accept in TLS"
            )
        if _requires_policy_of_leaves(certificate, chain[:depth]):
            yield (
                f"{_label(certificate)} requires an explicit policy, but leaves have none, so Go and Java "
                "refuse them; have it issued without requireExplicitPolicy"
            )
        if _has_constraint_unknown_to_go(certificate):
            yield (
                f"{_label(certificate)} has critical name constraints on other names than DNS, IP, email "
                "and URI, so Go refuses the leaves; have them issued as not critical"
            )


def chain_end(chain: Chain) -> datetime:
    return min(certificate.not_valid_after_utc for certificate in chain)


def without_root(chain: Chain) -> Chain:
    return chain[:-1] if _is_root(chain[-1]) else chain


def _lacks_only_root(chain: Chain, offered: Chain) -> bool:
    """Whether to accept `chain` as complete although the issuer of its last certificate is not offered.

    CAs often hand out a chain without its root. But an offered CA that the chain does not reach shows that an
    intermediate is missing.
    """
    reached = {certificate.subject for certificate in chain}
    has_issuer = any(_names_as_issuer(chain[-1], certificate) for certificate in offered)
    return (
        len(chain) > 1 and not has_issuer and all(certificate.subject in reached for certificate in offered)
    )


def _check_readable(certificate: x509.Certificate, number: int) -> None:
    try:
        names_of(certificate)
        normal_name(certificate.issuer)
    except _MALFORMED:
        raise ChainRefused(
            f"certificate {number} has a malformed name or extension; have it issued again"
        ) from None


def _has_key(certificate: x509.Certificate, key: ec.EllipticCurvePublicKey) -> bool:
    try:
        return certificate.public_key() == key
    except ValueError, UnsupportedAlgorithm:
        return False


def _is_valid(certificate: x509.Certificate, now: datetime) -> bool:
    return certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc


def _is_root(certificate: x509.Certificate) -> bool:
    """Whether the certificate names itself as its issuer. The signature is not checked.

    Verifiers do not check a root's own signature, and many old roots have one with SHA-1.
    """
    return _names_as_issuer(certificate, certificate)


def _names_as_issuer(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    wanted = _extension(certificate, x509.AuthorityKeyIdentifier)
    key_id = _extension(issuer, x509.SubjectKeyIdentifier)
    if wanted and wanted.key_identifier and key_id and wanted.key_identifier != key_id.digest:
        return False
    return certificate.issuer == issuer.subject


def _find_issuer(certificate: x509.Certificate, others: Chain) -> x509.Certificate:
    named = [other for other in others if _names_as_issuer(certificate, other)]
    if not named:
        raise ChainRefused(
            f"the chain is incomplete: the certificate of {_quote(certificate.issuer)}, which signed "
            f"{_label(certificate)}, is missing; give every certificate up to and including the root"
        )
    for issuer in named:
        try:
            if isinstance(certificate.signature_hash_algorithm, hashes.SHA1 | hashes.MD5):
                raise UnsupportedAlgorithm("weak hash")
            certificate.verify_directly_issued_by(issuer)
        except UnsupportedAlgorithm:
            raise ChainRefused(
                f"{_label(certificate)} has a weak or unknown signature algorithm; "
                "have it signed with SHA-256 or stronger"
            ) from None
        except InvalidSignature, ValueError, TypeError:
            continue
        return issuer
    raise ChainRefused(
        f"the signature on {_label(certificate)} is not from the given {_quote(certificate.issuer)}; "
        "give the certificate of the CA that signed it"
    )


def _check_ours(certificate: x509.Certificate) -> None:
    """Checks the subject and key identifier of the certificate for the mesh's key. Raises ChainRefused.

    The mesh's own self-signed root copies these two fields.
    """
    if not certificate.subject.rdns:
        raise ChainRefused("the signed certificate has no subject; have it issued with a common name")
    key_id = _extension(certificate, x509.SubjectKeyIdentifier)
    if key_id and not 0 < len(key_id.digest) <= KEY_ID_BYTES_MAX:
        raise ChainRefused(
            f"the subject key identifier of {_label(certificate)} has {len(key_id.digest)} bytes; "
            f"have it issued with 1 to {KEY_ID_BYTES_MAX}"
        )


def _check_validity(certificate: x509.Certificate, now: datetime, life_min: timedelta) -> None:
    label = _label(certificate)
    begins = certificate.not_valid_before_utc
    ends = certificate.not_valid_after_utc
    if now < begins:
        raise ChainRefused(
            f"{label} is not valid before {rfc3339(begins)}; install it then, or correct the clocks"
        )
    if ends <= now:
        raise ChainRefused(f"{label} expired at {rfc3339(ends)}; have it issued again")
    if ends - now < life_min:
        raise ChainRefused(
            f"{label} expires too soon, at {rfc3339(ends)}: the chain must last another "
            f"{format_duration(life_min.total_seconds())}; have it issued for longer, or lower LeafCertTTL"
        )


def _check_is_ca(certificate: x509.Certificate, below: Chain, *, is_root: bool) -> None:
    label = _label(certificate)
    basic = _extension(certificate, x509.BasicConstraints)
    usage = _extension(certificate, x509.KeyUsage)
    is_old_root = is_root and (certificate.version is x509.Version.v1 or usage is not None)
    if not (basic.ca if basic else is_old_root):
        raise ChainRefused(
            f"{label} is not a CA certificate; have it issued as a subordinate CA (basicConstraints CA:TRUE)"
        )
    if usage and not usage.key_cert_sign:
        raise ChainRefused(f"{label} may not sign certificates; have it issued with keyUsage keyCertSign")
    count = sum(lower.subject != lower.issuer for lower in below)
    if basic and basic.path_length is not None and basic.path_length < count:
        raise ChainRefused(
            f"{label} has path length {basic.path_length}, but the chain needs {count}; "
            "have the request signed by a CA that may issue subordinate CAs"
        )
    for extension in certificate.extensions:
        if extension.critical and extension.oid not in _MAY_BE_CRITICAL:
            raise ChainRefused(
                f"{label} has the critical extension {extension.oid.dotted_string}, which verifiers refuse; "
                "have it issued without"
            )
    if len(certificate.public_bytes(Encoding.DER)) > CERTIFICATE_BYTES_MAX:
        raise ChainRefused(f"{label} has over {CERTIFICATE_BYTES_MAX} bytes; have a smaller one issued")


def _check_purposes(certificate: x509.Certificate) -> None:
    purposes = _extension(certificate, x509.ExtendedKeyUsage) or ()
    if (
        missing := _missing_roles(certificate)
    ) and ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE not in purposes:
        raise ChainRefused(
            f"the extendedKeyUsage of {_label(certificate)} lacks {missing}; "
            "have it issued with serverAuth and clientAuth, because each leaf is both"
        )


def _missing_roles(certificate: x509.Certificate) -> str:
    """Names the TLS purposes (serverAuth, clientAuth) that extendedKeyUsage leaves out, or returns ""."""
    purposes = _extension(certificate, x509.ExtendedKeyUsage)
    if purposes is None:
        return ""
    return " and ".join(name for oid, name in _TLS_ROLES.items() if oid not in purposes)


def _requires_policy_of_leaves(certificate: x509.Certificate, below: Chain) -> bool:
    """Whether the certificate's requireExplicitPolicy takes effect at or before the mesh's leaves.

    The number counts down with each certificate below. Verifiers ignore a root's policy constraints.
    """
    constraints = _extension(certificate, x509.PolicyConstraints)
    if constraints is None or constraints.require_explicit_policy is None or _is_root(certificate):
        return False
    return constraints.require_explicit_policy <= 1 + sum(lower.subject != lower.issuer for lower in below)


def _has_constraint_unknown_to_go(certificate: x509.Certificate) -> bool:
    return any(
        not isinstance(subtree, _CONSTRAINTS_OF_GO)
        for extension in certificate.extensions
        if extension.critical and isinstance(extension.value, x509.NameConstraints)
        for subtree in (
            *(extension.value.permitted_subtrees or ()),
            *(extension.value.excluded_subtrees or ()),
        )
    )


def _check_names(certificate: x509.Certificate, below: Chain, trust_domain: str) -> None:
    constraints = _extension(certificate, x509.NameConstraints)
    if constraints is None:
        return
    # A leaf has no subject, and one URI in the trust domain as its only name.
    if reason := violation(x509.UniformResourceIdentifier(f"spiffe://{trust_domain}"), constraints):
        raise ChainRefused(
            f"{_label(certificate)} {reason}, but leaves are named spiffe://{trust_domain}/...; "
            f"have its name constraints permit URI:{trust_domain}"
        )
    for subordinate in below:
        if subordinate.subject == subordinate.issuer:
            continue
        for name in names_of(subordinate):
            if reason := violation(name, constraints):
                raise ChainRefused(
                    f"{_label(certificate)} {reason}, but {_label(subordinate)} is named "
                    f"{describe_name(name)}; have that issued with a permitted name, or permit this one"
                )


def _extension[E: x509.ExtensionType](certificate: x509.Certificate, kind: type[E]) -> E | None:
    return next(
        (extension.value for extension in certificate.extensions if isinstance(extension.value, kind)), None
    )


def _label(certificate: x509.Certificate) -> str:
    return _quote(certificate.subject)


def _quote(name: x509.Name) -> str:
    return f'"{name.rfc4514_string()[:200]}"'
