"""The listeners of gateways that take traffic from outside: ingress-gateway, api-gateway, certificates."""

from dataclasses import dataclass
from typing import Annotated, ClassVar, NamedTuple

from weft.protocol.ports import with_port

from . import checks
from .affects import AT_INGRESS, LISTENERS, Affects, Calls, Proxies
from .entry import Entry
from .ext_authz import ExtAuthz, ext_authz
from .fields import (
    flag,
    integer,
    nested,
    objects,
    port_name,
    read_only,
    tenancy,
    text,
    texts,
    unsupported,
)
from .ingress_parts import (
    ANY,
    API_GATEWAY,
    CHAIN_CHARS_MAX,
    INLINE_CERTIFICATE,
    NO_SDS,
    PASSTHROUGH,
    BackendLimits,
    ClientTimeouts,
    FrontendValidation,
    ListenerTls,
    check_edits,
    check_host,
    client_timeouts,
    normalise_host,
    proxy_protocol_from,
    redirect_to_https,
    trusted_proxies,
)
from .matching import HeaderEdits, JwtRequirement, port
from .schema import refuse_unless
from .service_defaults import PROTOCOLS
from .service_intentions import jwt_provider_names

LISTENERS_MAX = 32
SERVICES_MAX = 512  # half of a proxy's upstream limit, leaving room for the services that `*` matches
PROVIDERS_MAX = 32  # a proxy accepts 64 JWT providers: 32 for its listeners and 32 for its routes
KEY_CHARS_MAX = 16 * 1024
HEADERS_KB_MAX = 1024  # as in service-defaults
TCP = "tcp"
_LOAD_BALANCERS = (
    "Addresses or CIDR blocks of load balancers that send a PROXY header. Nobody else may connect."
)
_BACKENDS = Affects(Proxies.INGRESS, Calls.TO_SOME)


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayTls(ListenerTls):
    enabled: bool = flag(
        "Enabled",
        "Turns TLS on, as Certificates does. Without Certificates, the gateway presents its mesh "
        "certificate, which names no host.",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiListenerTls(ListenerTls):
    mode: str = text(
        "Mode",
        "With `Passthrough`, a `tcp` listener forwards TLS undecrypted if the SNI matches its Hostname.",
        choices=("Terminate", PASSTHROUGH),
    )


class TlsSettings(NamedTuple):
    certificates: tuple[str, ...]  # if empty, the gateway presents its mesh certificate
    allows_1_2: bool
    allows_1_3: bool
    cipher_suites: tuple[str, ...]
    clients: FrontendValidation | None


def tls_settings(gateway: GatewayTls | None, listener: IngressListener | ApiListener) -> TlsSettings | None:
    """Merges the TLS settings; the listener's override the gateway's. Returns None without TLS."""
    if listener.redirects or (isinstance(listener, ApiListener) and listener.is_passthrough):
        return None
    wide = gateway or GatewayTls()
    own = listener.tls or GatewayTls()
    certificates = own.certificates or wide.certificates
    if not (certificates or wide.enabled or (isinstance(own, GatewayTls) and own.enabled)):
        return None
    return TlsSettings(
        tuple(certificate.label for certificate in certificates),
        (own.oldest_version or wide.oldest_version) != "TLSv1_3",
        (own.newest_version or wide.newest_version) != "TLSv1_2",
        own.cipher_suites or wide.cipher_suites,
        own.clients or wide.clients,
    )


def _check_tls(path: str, gateway: GatewayTls | None, listener: IngressListener | ApiListener) -> None:
    tls = tls_settings(gateway, listener)
    own = listener.tls
    refuse_unless(
        not (listener.redirects and (listener.is_tcp or (own and own.certificates))),
        path, "RedirectToHTTPS", 'needs Protocol "http" without TLS',
    )  # fmt: skip
    if tls is None:
        is_tuned = own and (own.oldest_version or own.newest_version or own.cipher_suites or own.clients)
        refuse_unless(not is_tuned, path, "TLS", "has settings, but TLS is off; name Certificates")
    else:
        refuse_unless(tls.allows_1_2 or tls.allows_1_3, path, "TLS", "MinVersion is above MaxVersion")


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressService(BackendLimits):
    name: str = text(
        "Name",
        "The service. `*` stands for all mesh services that declare the listener's protocol.",
        check=checks.service_or_wildcard,
    )
    port: str = port_name("A named port of the service; its default port by default.")
    hosts: tuple[str, ...] = texts("Hosts", "Host names; `<service>.ingress.*` by default.", check=check_host)
    request_headers: HeaderEdits | None = nested("RequestHeaders", HeaderEdits, "Edits to request headers.")
    response_headers: HeaderEdits | None = nested(
        "ResponseHeaders", HeaderEdits, "Edits to response headers."
    )
    tls: None = unsupported("TLS", NO_SDS)
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing: a service or *")
        refuse_unless(self.name != ANY or not self.hosts, path, "Hosts", "is not allowed for the service *")
        check_edits(path, "RequestHeaders", [self.request_headers])
        check_edits(path, "ResponseHeaders", [self.response_headers])


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressListener:
    port: int = port("Port", "The port that the gateway listens on.")
    protocol: str = text(
        "Protocol", "`tcp` by default. The others all accept HTTP/1.1 and HTTP/2.", choices=PROTOCOLS
    )
    services: tuple[IngressService, ...] = objects(
        "Services", IngressService, "The services; exactly one for `tcp`.", maximum=SERVICES_MAX
    )
    tls: GatewayTls | None = nested("TLS", GatewayTls, "Overrides the gateway's TLS settings.")
    timeouts: ClientTimeouts | None = client_timeouts("Overrides the gateway's limits.")  # noqa: RUF009
    proxy_protocol_from: tuple[str, ...] = proxy_protocol_from("Overrides the gateway's list.")
    redirects: bool = redirect_to_https()

    @property
    def is_tcp(self) -> bool:
        return self.protocol in ("", TCP)

    def validate(self, path: str) -> None:
        refuse_unless(self.port, path, "Port", "is missing")
        if self.redirects:
            refuse_unless(not self.services, path, "Services", "cannot be combined with RedirectToHTTPS")
            return
        refuse_unless(self.services, path, "Services", "is missing")
        first = self.services[0]
        reads_requests = first.name == ANY or first.hosts or first.request_headers or first.response_headers
        refuse_unless(
            not self.is_tcp or (len(self.services) == 1 and not reads_requests),
            path, "Services", 'tcp takes one named service without Hosts or headers; or set Protocol "http"',
        )  # fmt: skip
        names = set[str]()
        hosts = set[str]()
        for at, service in enumerate(self.services):
            name = service.name if service.name == ANY else with_port(service.name, service.port)
            refuse_unless(
                name not in names, path, f"Services[{at}].Name", f"{service.name!r} is listed twice"
            )
            is_twin = (
                service.port
                and not service.hosts
                and sum(service.name == other.name for other in self.services) > 1
            )
            refuse_unless(not is_twin, path, f"Services[{at}].Hosts", "is missing: each port needs its own")
            own = set(map(normalise_host, service.hosts))
            shared = min(own & hosts, default="")
            refuse_unless(not shared, path, f"Services[{at}].Hosts", f"another service also has {shared!r}")
            names.add(name)
            hosts |= own


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressGateway(Entry):
    """Opens ports of an ingress gateway, and maps host names to services. Name is the gateway's service."""

    KIND: ClassVar[str] = "ingress-gateway"

    listeners: Annotated[tuple[IngressListener, ...], LISTENERS] = objects(
        "Listeners", IngressListener, "One item per port.", maximum=LISTENERS_MAX
    )
    tls: Annotated[GatewayTls | None, LISTENERS] = nested(
        "TLS", GatewayTls, "TLS settings for all listeners."
    )
    defaults: Annotated[BackendLimits | None, _BACKENDS] = nested(
        "Defaults", BackendLimits, "Limits for calls to each service."
    )
    trusted_proxies: Annotated[tuple[str, ...], LISTENERS] = trusted_proxies()
    proxy_protocol_from: Annotated[tuple[str, ...], LISTENERS] = proxy_protocol_from(_LOAD_BALANCERS)
    timeouts: Annotated[ClientTimeouts | None, AT_INGRESS] = client_timeouts("Time limits for slow clients.")  # noqa: RUF009

    def validate(self, path: str) -> None:
        for at, listener in enumerate(self.listeners):
            is_new = all(other.port != listener.port for other in self.listeners[:at])
            refuse_unless(is_new, path, f"Listeners[{at}].Port", f"{listener.port} is listed twice")
            _check_tls(f"Listeners[{at}]", self.tls, listener)
        count = len({service.name for listener in self.listeners for service in listener.services})
        refuse_unless(
            count <= SERVICES_MAX, path, "Listeners", f"use {count} services; the limit is {SERVICES_MAX}"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerPolicy:
    jwt: JwtRequirement | None = nested("JWT", JwtRequirement, "A JWT that requests must carry.")


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiListener:
    name: str = text("Name", "The name that routes give as SectionName.", check=checks.service_name)
    hostname: str = text("Hostname", "The hosts that the listener serves; all by default.", check=check_host)
    port: int = port("Port", "The port. Listeners with different host names can share it.")
    protocol: str = text("Protocol", "All but `tcp` accept HTTP/1.1 and HTTP/2.", choices=PROTOCOLS)
    tls: ApiListenerTls | None = nested("TLS", ApiListenerTls, "Certificates turn TLS on.")
    default: ListenerPolicy | None = nested(
        "Default", ListenerPolicy, "Applies to rules without a JWT filter."
    )
    override: ListenerPolicy | None = nested("Override", ListenerPolicy, "Also applies to every rule.")
    max_request_headers_kb: int = integer(
        "MaxRequestHeadersKB", "Size limit for a request's headers.", 0, HEADERS_KB_MAX
    )
    timeouts: ClientTimeouts | None = client_timeouts("Overrides the gateway's limits.")  # noqa: RUF009
    proxy_protocol_from: tuple[str, ...] = proxy_protocol_from("Overrides the gateway's list.")
    redirects: bool = redirect_to_https()

    @property
    def is_tcp(self) -> bool:
        return self.protocol == TCP

    @property
    def is_passthrough(self) -> bool:
        return self.tls is not None and self.tls.mode == PASSTHROUGH

    @property
    def host(self) -> str:
        return normalise_host(self.hostname) or ANY

    @property
    def providers(self) -> frozenset[str]:
        return jwt_provider_names((), *(policy.jwt for policy in (self.default, self.override) if policy))

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        refuse_unless(self.port, path, "Port", "is missing")
        refuse_unless(self.protocol, path, "Protocol", "is missing: http or tcp")
        refuse_unless(
            not self.is_passthrough or (self.is_tcp and self.tls == ApiListenerTls(mode=PASSTHROUGH)),
            path, "TLS.Mode", 'Passthrough needs Protocol "tcp", and no other TLS setting',
        )  # fmt: skip
        refuse_unless(
            not (self.is_tcp and ((self.hostname and not self.is_passthrough) or self.providers)),
            path, "Protocol", 'tcp does not support host names or JWTs; remove them, or use "http"',
        )  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiGateway(Entry):
    """Opens ports of an API gateway, to which routes attach. Name is the gateway's service."""

    KIND: ClassVar[str] = API_GATEWAY

    listeners: Annotated[tuple[ApiListener, ...], LISTENERS] = objects(
        "Listeners", ApiListener, "Listeners.", maximum=LISTENERS_MAX
    )
    tls: Annotated[GatewayTls | None, LISTENERS] = nested(
        "TLS", GatewayTls, "TLS settings for all listeners."
    )
    defaults: Annotated[BackendLimits | None, _BACKENDS] = nested(
        "Defaults", BackendLimits, "Limits for calls to each service."
    )
    trusted_proxies: Annotated[tuple[str, ...], LISTENERS] = trusted_proxies()
    proxy_protocol_from: Annotated[tuple[str, ...], LISTENERS] = proxy_protocol_from(_LOAD_BALANCERS)
    timeouts: Annotated[ClientTimeouts | None, AT_INGRESS] = client_timeouts("Time limits for slow clients.")  # noqa: RUF009
    temp_file_mb: Annotated[int, AT_INGRESS] = integer(
        "MaxTempFileMB",
        "MiB of disk for buffered uploads, and as much for downloads; 1024 by default.",
        0,
        1024 * 1024,
    )
    ext_authz: Annotated[ExtAuthz | None, LISTENERS] = ext_authz(
        "An external authorizer for all requests to HTTP listeners."
    )
    status: None = read_only("Status", "Reports whether the entry is in effect. Ignored in writes.")

    def validate(self, path: str) -> None:
        refuse_unless(self.listeners, path, "Listeners", "is missing: at least one listener is required")
        for at, listener in enumerate(self.listeners):
            _check_tls(f"Listeners[{at}]", self.tls, listener)
            for other in self.listeners[:at]:
                self._check_listener_conflict(f"Listeners[{at}]", listener, other)
        count = len({name for listener in self.listeners for name in listener.providers})
        refuse_unless(
            count <= PROVIDERS_MAX, path, "Listeners", f"use {count} providers; the limit is {PROVIDERS_MAX}"
        )

    def _check_listener_conflict(self, path: str, listener: ApiListener, other: ApiListener) -> None:
        refuse_unless(listener.name != other.name, path, "Name", f"{listener.name!r} is listed twice")
        if listener.port != other.port:
            return
        shared = f"listener {other.name!r} also uses port {listener.port}"
        is_same = listener.proxy_protocol_from == other.proxy_protocol_from
        refuse_unless(is_same, path, "Port", f"{shared}; give both the same ProxyProtocolFrom")
        if listener.is_passthrough or other.is_passthrough:
            have_sni = (
                sharer.is_passthrough or tls_settings(self.tls, sharer) for sharer in (listener, other)
            )
            refuse_unless(
                all(have_sni) and listener.host != other.host,
                path, "Port", f"{shared}; give both TLS, and different host names",
            )  # fmt: skip
            return
        refuse_unless(
            not (listener.is_tcp or other.is_tcp) and listener.host != other.host,
            path, "Port", f"{shared}; only HTTP listeners with different host names can share a port",
        )  # fmt: skip
        refuse_unless(
            self._port_settings(listener) == self._port_settings(other),
            path, "Port", f"{shared}; give both the same TLS settings and MaxRequestHeadersKB",
        )  # fmt: skip
        refuse_unless(
            listener.timeouts == other.timeouts, path, "Port", f"{shared}; give both the same ClientTimeouts"
        )

    def _port_settings(self, listener: ApiListener) -> object:
        """Returns the settings that listeners on one port must share: they apply before the host is known."""
        tls = tls_settings(self.tls, listener)
        return tls and (
            bool(tls.certificates),
            tls._replace(certificates=()),
        ), listener.max_request_headers_kb


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class InlineCertificate(Entry):
    """Holds a certificate and its key for the listeners of ingress gateways."""

    KIND: ClassVar[str] = INLINE_CERTIFICATE

    certificate: Annotated[str, AT_INGRESS] = text(
        "Certificate", "The chain, leaf first.", maximum=CHAIN_CHARS_MAX, what="PEM"
    )
    # In the catalog, this field holds the encrypted key (see `identity.certificate_keys`).
    private_key: Annotated[str, AT_INGRESS] = text(
        "PrivateKey",
        "The leaf's key. Reads show `<hidden>`, and a write of `<hidden>` keeps the stored key.",
        maximum=KEY_CHARS_MAX,
        what="PEM",
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.certificate, path, "Certificate", "is missing")
        refuse_unless(self.private_key, path, "PrivateKey", "is missing")
