"""The listeners of gateways that take traffic from outside: ingress-gateway, api-gateway, certificates."""

from dataclasses import dataclass
from typing import ClassVar, NamedTuple

from . import checks
from .entry import Entry
from .fields import derived, flag, integer, nested, objects, port_name, tenancy, text, texts, unsupported
from .ingress_parts import (
    ANY,
    API_GATEWAY,
    GATEWAYS_LEVEL,
    INLINE_CERTIFICATE,
    NO_SDS,
    BackendLimits,
    ClientTimeouts,
    ListenerTls,
    check_edits,
    client_timeouts,
    host,
    plain_host,
    trusted_proxies,
)
from .matching import HeaderEdits, JwtRequirement, port
from .schema import refuse_unless
from .service_defaults import PROTOCOLS
from .service_intentions import providers_of

LISTENERS_MAX = 32
SERVICES_MAX = 512  # half of a proxy's upstream limit, leaving room for the services that `*` matches
PROVIDERS_MAX = 32  # a proxy accepts 64 JWT providers: 32 for its listeners and 32 for its routes
CHAIN_CHARS_MAX = 32 * 1024  # enough for ten certificates with 4096-bit RSA keys
KEY_CHARS_MAX = 16 * 1024
HEADERS_KB_MAX = 1024  # as in service-defaults
TCP = "tcp"


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayTls(ListenerTls):
    enabled: bool = flag(
        "Enabled",
        "Turns TLS on, as Certificates does. Without Certificates, the gateway presents its mesh "
        "certificate, which names no host.",
    )


class TlsSettings(NamedTuple):
    certificates: tuple[str, ...]  # if empty, the gateway presents its mesh certificate
    allows_1_2: bool
    allows_1_3: bool
    cipher_suites: tuple[str, ...]


def tls_settings(gateway: GatewayTls | None, listener: ListenerTls | None) -> TlsSettings | None:
    """Merges the TLS settings; the listener's override the gateway's. Returns None if TLS is off."""
    wide, own = gateway or GatewayTls(), listener or GatewayTls()
    certificates = own.certificates or wide.certificates
    if not (certificates or wide.enabled or (isinstance(own, GatewayTls) and own.enabled)):
        return None
    return TlsSettings(
        tuple(it.name for it in certificates),
        (own.oldest or wide.oldest) != "TLSv1_3",
        (own.newest or wide.newest) != "TLSv1_2",
        own.cipher_suites or wide.cipher_suites,
    )


def _check_tls(path: str, gateway: GatewayTls | None, own: ListenerTls | None) -> None:
    tls = tls_settings(gateway, own)
    if tls is None:
        is_tuned = own and (own.oldest or own.newest or own.cipher_suites)
        refuse_unless(not is_tuned, path, "TLS", "has settings, but TLS is off; name Certificates")
    else:
        refuse_unless(tls.allows_1_2 or tls.allows_1_3, path, "TLS", "MinVersion is above MaxVersion")


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressService(BackendLimits):
    name: str = text(
        "Name",
        "The service. `*` stands for all mesh services that declare the listener's protocol.",
        check=checks.service_or_any,
    )
    port: str = port_name("A named port of the service; its default port by default.")
    hosts: tuple[str, ...] = texts("Hosts", "Host names; `<service>.ingress.*` by default.", check=host)
    request_headers: HeaderEdits | None = nested("RequestHeaders", HeaderEdits, "Edits to request headers.")
    response_headers: HeaderEdits | None = nested(
        "ResponseHeaders", HeaderEdits, "Edits to response headers."
    )
    tls: None = unsupported("TLS", NO_SDS)
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")

    def check(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing: a service or *")
        refuse_unless(self.name != ANY or not self.hosts, path, "Hosts", "not with the service *")
        check_edits(path, "RequestHeaders", [self.request_headers])
        check_edits(path, "ResponseHeaders", [self.response_headers])


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressListener:
    port: int = port("Port", "The port that the gateway listens on.")
    protocol: str = text(
        "Protocol", "`tcp` by default. The others all accept HTTP/1.1 and HTTP/2.", choices=PROTOCOLS
    )
    services: tuple[IngressService, ...] = objects(
        "Services", IngressService, "The services; exactly one for `tcp`.", most=SERVICES_MAX
    )
    tls: GatewayTls | None = nested("TLS", GatewayTls, "Overrides the gateway's TLS settings.")
    timeouts: ClientTimeouts | None = client_timeouts("Overrides the gateway's limits.")  # noqa: RUF009

    @property
    def is_tcp(self) -> bool:
        return self.protocol in ("", TCP)

    def check(self, path: str) -> None:
        refuse_unless(self.port, path, "Port", "is missing")
        refuse_unless(self.services, path, "Services", "is missing")
        first = self.services[0]
        reads_requests = first.name == ANY or first.hosts or first.request_headers or first.response_headers
        refuse_unless(
            not self.is_tcp or (len(self.services) == 1 and not reads_requests),
            path, "Services", 'tcp takes one named service without Hosts or headers; or set Protocol "http"',
        )  # fmt: skip
        names, hosts = set[str](), set[str]()
        for at, it in enumerate(self.services):
            refuse_unless(it.name not in names, path, f"Services[{at}].Name", f"{it.name!r} is there twice")
            own = set(map(plain_host, it.hosts))
            shared = min(own & hosts, default="")
            refuse_unless(not shared, path, f"Services[{at}].Hosts", f"another service has {shared!r} too")
            names.add(it.name)
            hosts |= own


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressGateway(Entry):
    """Opens ports of an ingress gateway, and maps host names to services. Name is the gateway's service."""

    KIND: ClassVar[str] = "ingress-gateway"
    LEVEL: ClassVar[int] = GATEWAYS_LEVEL

    listeners: tuple[IngressListener, ...] = objects(
        "Listeners", IngressListener, "One item per port.", most=LISTENERS_MAX
    )
    tls: GatewayTls | None = nested("TLS", GatewayTls, "TLS settings for all listeners.")
    defaults: BackendLimits | None = nested("Defaults", BackendLimits, "Limits for calls to each service.")
    trusted_proxies: tuple[str, ...] = trusted_proxies()
    timeouts: ClientTimeouts | None = client_timeouts("Time limits for slow clients.")  # noqa: RUF009

    def check(self, path: str) -> None:
        for at, it in enumerate(self.listeners):
            is_new = all(other.port != it.port for other in self.listeners[:at])
            refuse_unless(is_new, path, f"Listeners[{at}].Port", f"{it.port} is there twice")
            _check_tls(f"Listeners[{at}]", self.tls, it.tls)
        count = len({service.name for it in self.listeners for service in it.services})
        refuse_unless(
            count <= SERVICES_MAX, path, "Listeners", f"name {count} services, the most is {SERVICES_MAX}"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerPolicy:
    jwt: JwtRequirement | None = nested("JWT", JwtRequirement, "A JWT that requests must carry.")


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiListener:
    name: str = text("Name", "The name that routes give as SectionName.", check=checks.service_name)
    hostname: str = text("Hostname", "The hosts that the listener serves; all by default.", check=host)
    port: int = port("Port", "The port. HTTP listeners with different host names can share it.")
    protocol: str = text("Protocol", "All but `tcp` accept HTTP/1.1 and HTTP/2.", choices=PROTOCOLS)
    tls: ListenerTls | None = nested("TLS", ListenerTls, "Certificates turn TLS on.")
    default: ListenerPolicy | None = nested(
        "Default", ListenerPolicy, "Holds for rules without a JWT filter."
    )
    override: ListenerPolicy | None = nested("Override", ListenerPolicy, "Holds for all rules, in addition.")
    max_request_headers_kb: int = integer(
        "MaxRequestHeadersKB", "Size limit for a request's headers.", 0, HEADERS_KB_MAX
    )
    timeouts: ClientTimeouts | None = client_timeouts("Overrides the gateway's limits.")  # noqa: RUF009

    @property
    def is_tcp(self) -> bool:
        return self.protocol == TCP

    @property
    def host(self) -> str:
        return plain_host(self.hostname) or ANY

    @property
    def providers(self) -> frozenset[str]:
        return providers_of((), *(it.jwt for it in (self.default, self.override) if it))

    def check(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        refuse_unless(self.port, path, "Port", "is missing")
        refuse_unless(self.protocol, path, "Protocol", "is missing: http or tcp")
        refuse_unless(
            not (self.is_tcp and (self.hostname or self.providers)),
            path, "Protocol", 'tcp has neither host names nor JWTs; leave them out, or write "http"',
        )  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiGateway(Entry):
    """Opens ports of an API gateway, to which routes attach. Name is the gateway's service."""

    KIND: ClassVar[str] = API_GATEWAY
    LEVEL: ClassVar[int] = GATEWAYS_LEVEL

    listeners: tuple[ApiListener, ...] = objects("Listeners", ApiListener, "Listeners.", most=LISTENERS_MAX)
    tls: GatewayTls | None = nested("TLS", GatewayTls, "TLS settings for all listeners.")
    defaults: BackendLimits | None = nested("Defaults", BackendLimits, "Limits for calls to each service.")
    trusted_proxies: tuple[str, ...] = trusted_proxies()
    timeouts: ClientTimeouts | None = client_timeouts("Time limits for slow clients.")  # noqa: RUF009
    ext_authz: None = unsupported("ExtAuthz", "use JWT filters and intentions")
    status: None = derived("Status", "Says what takes effect. Ignored in writes.")

    def check(self, path: str) -> None:
        refuse_unless(self.listeners, path, "Listeners", "is missing: at least one listener is required")
        for at, it in enumerate(self.listeners):
            _check_tls(f"Listeners[{at}]", self.tls, it.tls)
            for other in self.listeners[:at]:
                self._check_pair(f"Listeners[{at}]", it, other)
        count = len({name for it in self.listeners for name in it.providers})
        refuse_unless(
            count <= PROVIDERS_MAX, path, "Listeners", f"name {count} providers, the most is {PROVIDERS_MAX}"
        )

    def _check_pair(self, path: str, it: ApiListener, other: ApiListener) -> None:
        refuse_unless(it.name != other.name, path, "Name", f"{it.name!r} is there twice")
        if it.port != other.port:
            return
        shared = f"listener {other.name!r} has {it.port} too"
        refuse_unless(
            not (it.is_tcp or other.is_tcp) and it.host != other.host,
            path, "Port", f"{shared}; only HTTP listeners with different host names can share a port",
        )  # fmt: skip
        refuse_unless(
            self._of_port(it) == self._of_port(other),
            path, "Port", f"{shared}; give both the same TLS settings and MaxRequestHeadersKB",
        )  # fmt: skip
        refuse_unless(
            it.timeouts == other.timeouts, path, "Port", f"{shared}; give both the same ClientTimeouts"
        )

    def _of_port(self, it: ApiListener) -> object:
        """Returns the settings that listeners on one port must share: they apply before the host is known."""
        tls = tls_settings(self.tls, it.tls)
        return tls and (bool(tls.certificates), tls._replace(certificates=())), it.max_request_headers_kb


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class InlineCertificate(Entry):
    """Holds a certificate and its key for the listeners of ingress gateways."""

    KIND: ClassVar[str] = INLINE_CERTIFICATE
    LEVEL: ClassVar[int] = GATEWAYS_LEVEL

    certificate: str = text("Certificate", "The chain, leaf first.", most=CHAIN_CHARS_MAX, what="PEM")
    # In the catalog, this field holds the encrypted key (see `identity.certificate_keys`).
    private_key: str = text(
        "PrivateKey",
        "The leaf's key. Reads show `<hidden>`, and a write of `<hidden>` keeps the stored key.",
        most=KEY_CHARS_MAX,
        what="PEM",
    )

    def check(self, path: str) -> None:
        refuse_unless(self.certificate, path, "Certificate", "is missing")
        refuse_unless(self.private_key, path, "PrivateKey", "is missing")
