"""acme-certificate: a certificate that the servers order from a public authority, and renew."""

import re
from dataclasses import dataclass
from typing import ClassVar

from .entry import Entry
from .errors import InvalidEntry
from .fields import PUBLIC_FIELDS_LEVEL, derived, flag, text, texts
from .ingress_parts import ACME_CERTIFICATE, CHAIN_CHARS_MAX, host, plain_host
from .schema import refuse_unless

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
_is_name = re.compile(r"([a-z0-9-]+\.)*[a-z][a-z0-9-]*").fullmatch
_is_directory = re.compile(r"https://[A-Za-z0-9.:\[\]-]+(/[!-~]*)?").fullmatch
_is_email = re.compile(r"[^@\s,]+@[^@\s,]+").fullmatch


def _hostname(value: str, path: str) -> None:
    if not _is_name(value.lower().removesuffix(".")):
        raise InvalidEntry(
            path, f"HTTP-01 cannot prove {value[:64]!r}: write ASCII (xn--), without * and port"
        )
    host(value, path)


@dataclass(frozen=True, slots=True, kw_only=True)
class AcmeCertificate(Entry):
    """Has the servers order and renew a certificate by ACME, for the gateways whose listeners name it."""

    KIND: ClassVar[str] = ACME_CERTIFICATE
    LEVEL: ClassVar[int] = PUBLIC_FIELDS_LEVEL

    hostnames: tuple[str, ...] = texts(
        "Hostnames", "Port 80 of each must lead to the gateway.", check=_hostname
    )
    directory: str = text("Directory", f"The authority's URL, such as `{LETS_ENCRYPT}`.")
    accepts_terms: bool = flag("AcceptTerms", "You agree to the authority's terms of service.")
    email: str = text("Email", "The contact of a new account.")
    roots: str = text(
        "CACertificates", "The roots of a private authority's own HTTPS.", most=CHAIN_CHARS_MAX, what="PEM"
    )
    status: None = derived(
        "Status", "Says when the certificate ends, and why an order fails. Ignored in writes."
    )

    @property
    def hosts(self) -> list[str]:
        return sorted(set(map(plain_host, self.hostnames)))

    def check(self, path: str) -> None:
        refuse_unless(self.hostnames, path, "Hostnames", "is missing")
        refuse_unless(
            _is_directory(self.directory), path, "Directory", f"must be a URL such as {LETS_ENCRYPT}"
        )
        refuse_unless(self.accepts_terms, path, "AcceptTerms", "read the authority's terms, then write true")
        refuse_unless(not self.email or _is_email(self.email), path, "Email", "must be one address")
