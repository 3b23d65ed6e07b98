"""acme-certificate: a certificate that the servers order from a public authority, and renew."""

import re
from dataclasses import dataclass
from typing import Annotated, ClassVar

from .affects import AT_INGRESS, NO_PROXY
from .entry import Entry
from .errors import InvalidEntry
from .fields import flag, read_only, text, texts
from .ingress_parts import ACME_CERTIFICATE, CHAIN_CHARS_MAX, check_host, normalise_host
from .schema import refuse_unless

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
_is_name = re.compile(r"([a-z0-9-]+\.)*[a-z][a-z0-9-]*").fullmatch
_is_directory = re.compile(r"https://[A-Za-z0-9.:\[\]-]+(/[!-~]*)?").fullmatch
_is_email = re.compile(r"[^@\s,]+@[^@\s,]+").fullmatch


def _check_hostname(value: str, path: str) -> None:
    if not _is_name(value.lower().removesuffix(".")):
        raise InvalidEntry(
            path, f"HTTP-01 cannot validate {value[:64]!r}: use an ASCII name (xn--) without * or port"
        )
    check_host(value, path)


@dataclass(frozen=True, slots=True, kw_only=True)
class AcmeCertificate(Entry):
    """Has the servers order and renew a certificate by ACME, for the gateways whose listeners name it."""

    KIND: ClassVar[str] = ACME_CERTIFICATE

    hostnames: Annotated[tuple[str, ...], AT_INGRESS] = texts(
        "Hostnames", "The certificate's hosts. Port 80 of each must reach the gateway.", check=_check_hostname
    )
    directory: Annotated[str, NO_PROXY] = text(
        "Directory", f"The ACME directory URL, such as `{LETS_ENCRYPT}`."
    )
    accepts_terms: Annotated[bool, NO_PROXY] = flag(
        "AcceptTerms", "You agree to the authority's terms of service."
    )
    email: Annotated[str, NO_PROXY] = text("Email", "The contact address for a new ACME account.")
    roots: Annotated[str, NO_PROXY] = text(
        "CACertificates", "Roots that verify a private ACME server.", maximum=CHAIN_CHARS_MAX, what="PEM"
    )
    status: None = read_only("Status", "The certificate's expiry, and any order error. Ignored in writes.")

    @property
    def hosts(self) -> list[str]:
        return sorted(set(map(normalise_host, self.hostnames)))

    def validate(self, path: str) -> None:
        refuse_unless(self.hostnames, path, "Hostnames", "is missing")
        refuse_unless(
            _is_directory(self.directory), path, "Directory", f"must be a URL such as {LETS_ENCRYPT}"
        )
        refuse_unless(self.accepts_terms, path, "AcceptTerms", "must be true; read the CA's terms first")
        refuse_unless(not self.email or _is_email(self.email), path, "Email", "must be one email address")
