"""The frozen configuration of an ingress gateway. A host pattern is a name, `*.suffix`, `prefix.*` or `*`."""

from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network

from .admission import Requirement
from .snapshot import Role
from .traffic import Address, Route

Networks = tuple[IPv4Network | IPv6Network, ...]


@dataclass(frozen=True, slots=True)
class Certificate:
    name: str
    chain_pem: bytes = field(repr=False)  # empty if the certificate's config entry is missing
    key_pem: bytes = field(repr=False)  # empty if the registry could not decrypt the key


@dataclass(frozen=True, slots=True)
class PortTls:
    certificates: tuple[Certificate, ...]  # if empty, the gateway presents its mesh certificate
    allows_1_2: bool
    allows_1_3: bool
    ciphers: str  # for TLS 1.2, in OpenSSL's notation


@dataclass(frozen=True, slots=True)
class IngressRule:
    hosts: tuple[str, ...]
    route: Route  # here each `Split.target` is an upstream's name, not a target id
    jwt: tuple[Requirement, ...] = ()  # a request must satisfy all of them
    refusal: str = ""  # if set, every matching request is refused with this reason
    keep_slashes: bool = False  # see `PathPolicy.keep_slashes`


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


@dataclass(frozen=True, slots=True)
class Ingress(Role):
    ports: tuple[IngressPort, ...]
