"""The frozen configuration of an ingress gateway. A host pattern is a name, `*.suffix`, `prefix.*` or `*`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network

from weft.guards.kinds import Guards

from .snapshot import Role
from .traffic import Address, HttpMatch, Route

Networks = tuple[IPv4Network | IPv6Network, ...]
TEMP_FILE_BYTES = 1024 * 1024 * 1024  # the default of `MaxTempFileMB`; nginx allows each response as much


@dataclass(frozen=True, slots=True)
class Certificate:
    name: str
    chain_pem: bytes = field(repr=False)  # empty if the certificate's config entry is missing
    key_pem: bytes = field(repr=False)  # empty if the registry could not decrypt the key
    is_spare: bool = False  # serves only a host that has no other valid certificate


@dataclass(frozen=True, slots=True)
class PortTls:
    certificates: tuple[Certificate, ...]  # if empty, the gateway presents its mesh certificate
    allows_1_2: bool
    allows_1_3: bool
    ciphers: str  # for TLS 1.2, in OpenSSL's notation
    client_roots_pem: bytes = field(default=b"", repr=False)  # if set, clients need a certificate from these
    is_client_optional: bool = False


@dataclass(frozen=True, slots=True)
class Redirect:
    """An HTTP redirect that the gateway sends itself. An empty field keeps that part of the request's URL."""

    status: int
    scheme: str
    host: str
    port: int
    path: str
    prefix: str
    only_replaces_port: bool  # `port` holds only for a request that names a port
    query: str = ""  # with its "?"


@dataclass(frozen=True, slots=True)
class DirectResponse:
    status: int
    content_type: str
    body: str


@dataclass(frozen=True, slots=True)
class Cors:
    origins: tuple[str, ...]
    methods: tuple[str, ...]
    headers: tuple[str, ...]
    exposed_headers: tuple[str, ...]
    credentials: bool
    max_age_s: int


@dataclass(frozen=True, slots=True)
class IngressRule:
    hosts: tuple[str, ...]
    route: Route  # here each `Split.target` is an upstream's name, not a target id
    guards: Guards = ()
    keep_slashes: bool = False  # see `PathPolicy.keep_slashes`
    keep_path: bool = False
    answer: Redirect | DirectResponse | None = None  # if set, the route has no splits
    cors: Cors | None = None
    grpc_web: bool = False
    vouched: frozenset[bytes] = frozenset()  # the headers that its backends get only from authorisers
    host_rewrite: str = ""
    path_rewrite: str = ""  # replaces the whole path, but not the query
    buffering: bool = False
    request_bytes_max: int = 0  # 0: no limit
    backends: frozenset[str] = frozenset()  # the ports that its splits name, each in one spelling


@dataclass(frozen=True, slots=True)
class IngressListener:
    host: str
    rules: tuple[IngressRule, ...]  # in order of precedence


@dataclass(frozen=True, slots=True)
class ClientTimeouts:
    """Guards against slow clients, in seconds. 0: no limit."""

    head_s: float = 10.0  # the time allowed to send a request's headers
    idle_s: float = 300.0  # the longest pause between requests
    body_s: float = 120.0  # the longest pause within a request's body
    send_s: float = 60.0  # the longest that a client may stall a response, by TCP or by flow control
    tunnel_idle_s: float = 0.0  # the longest silence in both directions, on a TCP port or in a tunnel


@dataclass(frozen=True, slots=True)
class IngressPort:
    listen: Address
    listeners: tuple[IngressListener, ...]
    is_tcp: bool = False
    tls: PortTls | None = None
    header_list_max: int = 0  # the size limit of a request's headers; 0 uses the proxy's limit
    trusted_proxies: Networks = ()
    client_timeouts: ClientTimeouts = ClientTimeouts()
    proxy_protocol_from: Networks = ()  # if set, only these may connect, and they send a PROXY header
    server_name: str = ""  # if set, TLS connections with a matching SNI are passed through undecrypted
    passed_through: tuple[str, ...] = ()  # the server names of all ports with this number
    relayed: frozenset[bytes] = frozenset()  # further headers that a trusted proxy may send
    cleaned: frozenset[bytes] = frozenset()  # the headers that no visitor of a TCP port may write
    acme_thumbprints: Mapping[str, str] = field(default_factory=dict)  # by host
    # The gateway's HTTPS ports, if a trusted proxy may end TLS and send their requests to this plain port.
    https_ports: tuple[IngressPort, ...] = ()
    # The listeners of the gateway's other HTTP ports, with each port's own guards. A rewrite may lead there.
    neighbours: tuple[tuple[Guards, tuple[IngressListener, ...]], ...] = ()


@dataclass(frozen=True, slots=True)
class Inherited:
    """The conditions on calls (`Guard`) that each route of one upstream inherits from its target services."""

    routes: tuple[tuple[HttpMatch | None, Guards], ...]
    tcp: Guards
    rewrites: tuple[Route, ...] = ()  # its routes' matches and prefix rewrites, if it has such a rewrite
    # The same, if one leads to another service with hidden paths; each with its `GuardedRoute.hidden_by`.
    into_hidden: tuple[tuple[Route, frozenset[str]], ...] = ()


@dataclass(frozen=True, slots=True)
class Ingress(Role):
    ports: tuple[IngressPort, ...] = ()
    inherited: Mapping[str, Inherited] = field(default_factory=dict)  # by upstream
    temp_file_bytes: int = TEMP_FILE_BYTES  # for buffered uploads, and again for downloads
