"""Types that the config entries of ingress gateways share: host names, references, TLS settings, backends."""

import ipaddress
import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from weft.protocol.peers import qualified
from weft.protocol.ports import with_port

from . import checks
from .errors import InvalidEntry
from .fields import (
    flag,
    nested,
    objects,
    optional_duration,
    port_name,
    tenancy,
    text,
    texts,
    unsupported,
)
from .matching import HeaderEdits
from .peer_name import check_peer_name
from .schema import refuse_unless
from .service_defaults import Limits, PassiveHealthCheck

API_GATEWAY = "api-gateway"
INLINE_CERTIFICATE = "inline-certificate"
ACME_CERTIFICATE = "acme-certificate"
ANY = "*"
PASSTHROUGH = "Passthrough"
CHAIN_CHARS_MAX = 32 * 1024  # enough for ten certificates with 4096-bit RSA keys
HOST_CHARS_MAX = 253  # RFC 1035, 2.3.4
EDITS_MAX = 64  # the most header edits that a gateway accepts in one list
TLS_VERSIONS = ("TLS_AUTO", "TLSv1_2", "TLSv1_3")
CIPHER_SUITES = {
    f"TLS_ECDHE_{key}_WITH_{iana}": f"ECDHE-{key}-{openssl}"
    for key in ("ECDSA", "RSA")
    for iana, openssl in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
    )
}
"""Maps IANA names to OpenSSL names, for the TLS 1.2 suites that HTTP/2 permits (RFC 9113, 9.2.2)."""

NO_SDS = "write an inline-certificate, and name it in the listener's TLS.Certificates"
_HOST = re.compile(r"\*|(\*\.)?[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*|\[[0-9a-f:.]{2,45}\]")
_PORT = re.compile(r":[0-9]{1,5}\Z")


def normalise_host(value: str) -> str:
    return _PORT.sub("", value).lower().removesuffix(".")


def check_host(value: str, path: str) -> None:
    if len(value) > HOST_CHARS_MAX or not value.isascii() or not _HOST.fullmatch(normalise_host(value)):
        raise InvalidEntry(path, f"{value[:64]!r} must be a host like shop.example.com or *.example.com")


def _check_cidr(value: str, path: str) -> None:
    try:
        ipaddress.ip_network(value)
    except ValueError:
        raise InvalidEntry(path, f"{value[:64]!r} must be an IP or CIDR block like 10.0.0.0/8") from None


def trusted_proxies() -> Any:
    return texts(
        "TrustedProxies",
        "Addresses or CIDR blocks of load balancers whose `X-Forwarded-*` headers the gateway keeps.",
        check=_check_cidr,
    )


def check_edits(path: str, name: str, edits: Iterable[HeaderEdits | None]) -> None:
    """Refuses too many or unsendable header edits, which would make a gateway reject its configuration."""
    present = [edit for edit in edits if edit]
    values = [value for edit in present for value in (*edit.add.values(), *edit.set.values())]
    count = len(values) + sum(len(edit.remove) for edit in present)
    refuse_unless(count <= EDITS_MAX, path, name, f"has {count} edits; the limit is {EDITS_MAX}")
    refuse_unless(
        all(value.isascii() and value.isprintable() and value == value.strip() for value in values),
        path, name, "has an invalid header value: use printable ASCII without a space at either end",
    )  # fmt: skip


def acme_label(name: str) -> str:
    return f"{ACME_CERTIFICATE}/{name}"


def certificate_key(label: str) -> tuple[str, str]:
    """Returns the kind and the name of the config entry that a gateway's certificate label refers to."""
    kind, _, name = label.rpartition("/")
    return kind or INLINE_CERTIFICATE, name


def proxy_protocol_from(doc: str) -> Any:
    return texts("ProxyProtocolFrom", doc, check=_check_cidr)


def redirect_to_https() -> Any:
    return flag("RedirectToHTTPS", "Redirects each host that another listener serves with TLS.")


@dataclass(frozen=True, slots=True, kw_only=True)
class FrontendValidation:
    roots: str = text(
        "CACertificates", "The CAs that issue client certificates.", maximum=CHAIN_CHARS_MAX, what="PEM"
    )
    is_optional: bool = flag("Optional", "Also admits clients without a certificate.")

    def validate(self, path: str) -> None:
        refuse_unless(self.roots, path, "CACertificates", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateRef:
    kind: str = text(
        "Kind", "The entry's kind; the first by default.", choices=(INLINE_CERTIFICATE, ACME_CERTIFICATE)
    )
    name: str = text("Name", "The entry's name.", check=checks.service_name)
    section: None = unsupported("SectionName", "a certificate has no sections")
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")

    @property
    def label(self) -> str:
        """The certificate's name at a gateway."""
        return acme_label(self.name) if self.kind == ACME_CERTIFICATE else self.name

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerTls:
    certificates: tuple[CertificateRef, ...] = objects(
        "Certificates", CertificateRef, "The gateway picks one by SNI. The first is the default.", maximum=32
    )
    min_version: str = text("MinVersion", "The oldest version; 1.2 by default.", choices=TLS_VERSIONS)
    max_version: str = text("MaxVersion", "The newest version; 1.3 by default.", choices=TLS_VERSIONS)
    tls_min_version: str = text("TLSMinVersion", "Another name for MinVersion.", choices=TLS_VERSIONS)
    tls_max_version: str = text("TLSMaxVersion", "Another name for MaxVersion.", choices=TLS_VERSIONS)
    cipher_suites: tuple[str, ...] = texts(
        "CipherSuites", "The suites for TLS 1.2; all of these by default.", choices=tuple(CIPHER_SUITES)
    )
    clients: FrontendValidation | None = nested(
        "FrontendValidation", FrontendValidation, "Asks clients for a certificate."
    )
    sds: None = unsupported("SDS", NO_SDS)

    @property
    def oldest_version(self) -> str:
        return self.min_version or self.tls_min_version

    @property
    def newest_version(self) -> str:
        return self.max_version or self.tls_max_version

    def validate(self, path: str) -> None:
        twice = (self.min_version and self.tls_min_version) or (self.max_version and self.tls_max_version)
        refuse_unless(not twice, path, "", "sets a TLS version in both of its alias fields; remove one")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientTimeouts:
    """Timeouts against slow clients. The attribute names match those in the proxy's configuration."""

    head_ms: int | None = optional_duration(
        "RequestHeaders", "Time limit for a request's headers; 10s by default."
    )
    idle_ms: int | None = optional_duration("Idle", "Time limit between requests; 5m by default.")
    body_ms: int | None = optional_duration(
        "RequestBody", "The longest pause within a request's body; 2m by default."
    )
    send_ms: int | None = optional_duration(
        "Send", "The longest time in which a client may read nothing of a response; 1m by default."
    )
    tunnel_idle_ms: int | None = optional_duration(
        "TunnelIdle",
        "Time limit with no data in either direction, for TCP connections and WebSockets; none by default.",
    )


def client_timeouts(doc: str) -> Any:
    return nested("ClientTimeouts", ClientTimeouts, f"{doc} `0s` turns one off.")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackendLimits(Limits):
    """Circuit breakers and ejection for the gateway's calls to a service."""

    passive: PassiveHealthCheck | None = nested("PassiveHealthCheck", PassiveHealthCheck, "Ejection.")


@dataclass(frozen=True, slots=True, kw_only=True)
class Backend:
    name: str = text("Name", "The service.", check=checks.service_name)
    peer: str = text("Peer", "The peer that exports the service.", check=check_peer_name)
    port: str = port_name("A named port of the service; its default port by default.")
    limits: BackendLimits | None = nested("Limits", BackendLimits, "Overrides the gateway's Defaults.")
    tls: None = unsupported("TLS", NO_SDS)
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")

    @property
    def upstream(self) -> str:
        return with_port(self.service, self.port)

    @property
    def service(self) -> str:
        return qualified(self.name, self.peer)

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
