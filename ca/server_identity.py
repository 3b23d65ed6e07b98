"""The servers' own certificates, under a separate root. Sans-IO.

If servers used the mesh's root, a service could pose as a server, and a server as a service. The servers'
root names no trust domain, so it can issue no SVID.
"""

import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from .authority import (
    LEAF_TTL_DEFAULT,
    ROOT_TTL_DEFAULT,
    IssuedLeaf,
    PublicKey,
    common_name,
    key_identifier,
    leaf_builder,
    root_builder,
    to_issued_leaf,
)
from .errors import IssueRefused

NAMES_MAX = 64  # the most DNS names and IP addresses in one server certificate
# How far the notBefore of the servers' root lies in the past. Machines pin this root, so it must be valid
# even if it was created while the clock was ahead.
ROOT_BACKDATED = timedelta(days=3650)
_HOST = re.compile(
    r"(?=.{1,253}$)([A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?)(\.[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?)*"
)


def new_server_root(
    datacenter: str,
    key: ec.EllipticCurvePrivateKey,
    serial: int,
    now: datetime,
    ttl: timedelta = ROOT_TTL_DEFAULT,
) -> x509.Certificate:
    """Creates the root certificate with which sidecars verify the servers. Raises IssueRefused."""
    # Some clients find an issuer by its name alone, and hold two roots during a rotation.
    name = common_name(f"Weft server CA {key_identifier(key.public_key()).hex()[:8]} {datacenter}")
    builder = root_builder(name, key, serial, now, ttl, path_length=0, backdated_by=ROOT_BACKDATED)
    return builder.sign(key, hashes.SHA256())


def issue_server(
    root: x509.Certificate,
    root_key: ec.EllipticCurvePrivateKey,
    public_key: PublicKey,
    hosts: Sequence[str],
    serial: int,
    now: datetime,
    ttl: timedelta = LEAF_TTL_DEFAULT,
) -> IssuedLeaf:
    """Issues a server's TLS certificate for `hosts`: DNS names and IP addresses. Raises IssueRefused.

    It has the same notBefore as its root, so it stays valid if a clock that was ahead is set back.
    """
    if not 1 <= len(hosts) <= NAMES_MAX:
        raise IssueRefused(f"server certificate: must have 1 to {NAMES_MAX} names or addresses")
    names = x509.SubjectAlternativeName([_to_general_name(host) for host in hosts])
    builder = leaf_builder(root, public_key, common_name(hosts[0]), serial, now, ttl, begins_with_root=True)
    return to_issued_leaf(builder.add_extension(names, critical=False).sign(root_key, hashes.SHA256()))


def _to_general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        if not _HOST.fullmatch(host):
            raise IssueRefused(f"server name {host[:80]!r}: must be a DNS name or an IP address") from None
        return x509.DNSName(host)
