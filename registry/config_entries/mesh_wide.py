"""Entries about the mesh as a whole: mesh, jwt-provider, egress, exported-services."""

import base64
import binascii
import json
from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import Annotated, ClassVar
from urllib.parse import urlsplit

from weft.protocol.audiences import required_audiences

from . import checks
from .affects import (
    AT_ENTRANCE,
    ENDPOINTS,
    NO_PROXY,
    SERVING,
    Affects,
    Calls,
    Guards,
    Proxies,
    Weakened,
    ignored,
)
from .entry import Entry
from .errors import InvalidEntry
from .fields import (
    DAY_MS,
    absent_if_empty,
    duration,
    flag,
    integer,
    integers,
    nested,
    objects,
    tenancy,
    text,
    texts,
    unsupported,
)
from .schema import refuse_unless

JWKS_BYTES_MAX = 64 * 1024  # a few dozen keys
_TRANSPARENT = "set `Proxy.Mode` in each service's registration"
_ALLOWS_PERMISSIVE = Affects(
    Proxies.NONE,
    Calls.NONE,
    Weakened(
        lambda _, new: new, "this lets each service's owner open it to plaintext calls, by", is_evident=True
    ),
)
_TLS_VERSIONS = ("TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3")
ESCAPED_SLASHES = (
    "IMPLEMENTATION_SPECIFIC_DEFAULT",
    "KEEP_UNCHANGED",
    "REJECT_REQUEST",
    "UNESCAPE_AND_FORWARD",
)
# The default age limit for a peer's certificate, equal to a certificate's default lifetime. It bounds how
# long a revoked certificate stays usable while the peering link is down.
LEAF_AGE_MAX_S = 72 * 3600

_MORE_TOKENS = "the JWT provider {name} may accept more tokens with its new"


def _guards_entrance(guard: Weakened) -> Affects:
    return replace(AT_ENTRANCE, guards=guard)


def _adds_audience(old: tuple[str, ...], new: tuple[str, ...]) -> bool:
    before = set(required_audiences(old))
    return bool(before) and not set() < set(required_audiences(new)) <= before


_ISSUER = _guards_entrance(Weakened(lambda old, new: old not in ("", new), _MORE_TOKENS))
_AUDIENCES = _guards_entrance(Weakened(_adds_audience, _MORE_TOKENS))
_CLOCK_SKEW = _guards_entrance(Weakened(lambda old, new: new > old, _MORE_TOKENS))
_KEYS = _guards_entrance(Weakened(lambda old, new: new != old, _MORE_TOKENS, is_evident=True))
_FORWARDING = _guards_entrance(
    Weakened(
        lambda old, new: old and old.header != (new and new.header),
        "this lets clients send their own",
        "{old.header}",
    )
)
_RAW_PATHS = _guards_entrance(
    Weakened(lambda _, new: new, "this lets paths such as /a/../admin bypass", "all path-based guards")
)
_LEAF_AGE = Affects(
    ENDPOINTS,
    Calls.FROM_PEERS | Calls.TO_PEERS,
    Weakened(
        lambda old, new: (new / 1000 or LEAF_AGE_MAX_S) > (old / 1000 or LEAF_AGE_MAX_S),
        "sidecars accept older certificates of peers with the new",
    ),
)
_THROUGH_GATEWAYS = Affects(Proxies.MESH_GATEWAY, Calls.FROM_PEERS | Calls.TO_PEERS)
_NO_TOKEN_CACHE = ignored("sidecars cache verified signatures and check a token's times on each request")
_FORWARD_PROXY = Affects(Proxies.SIDECAR, Calls.TO_OUTSIDE)
_ALLOW_LIST = Affects(Proxies.SIDECAR | Proxies.EGRESS_GATEWAY, Calls.TO_OUTSIDE, Guards.EGRESS)
_EXPORTS = Affects(SERVING | Proxies.MESH_GATEWAY, Calls.FROM_PEERS, Guards.EXPORT)


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestNormalization:
    disabled: Annotated[bool, _RAW_PATHS] = flag(
        "InsecureDisablePathNormalization", "Sidecars authorize paths without normalising them."
    )
    merge_slashes: bool = flag("MergeSlashes", "Treats `//` as `/`.")
    escaped_slashes: str = text(
        "PathWithEscapedSlashesAction",
        "The action for `%2F` and `%5C`. By default, sidecars reject them if any rule reads the path.",
        choices=ESCAPED_SLASHES,
    )
    underscores: str = text(
        "HeadersWithUnderscoresAction",
        "The action for header names with `_`. Sidecars allow them by default.",
        choices=("ALLOW", "REJECT_REQUEST", "DROP_HEADER"),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class IncomingHttp:
    normalization: RequestNormalization | None = nested(
        "RequestNormalization", RequestNormalization, "How sidecars normalise paths before authorization."
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshHttp:
    incoming: Annotated[IncomingHttp | None, AT_ENTRANCE] = nested(
        "Incoming", IncomingHttp, "Settings for inbound requests."
    )
    sanitize: Annotated[bool, ignored("only the sidecar ever writes that header")] = flag(
        "SanitizeXForwardedClientCert", ""
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsVersions:
    min_version: Annotated[str, ignored("sidecars always use TLS 1.3")] = text(
        "TLSMinVersion", "", choices=_TLS_VERSIONS
    )
    max_version: Annotated[str, NO_PROXY] = text(
        "TLSMaxVersion", "Must allow TLS 1.3.", choices=("TLS_AUTO", "TLSv1_3")
    )
    suites: None = unsupported("CipherSuites", "TLS 1.3 has a fixed set of cipher suites")


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshTls:
    incoming: TlsVersions | None = nested("Incoming", TlsVersions, "Inbound connections.")
    outgoing: TlsVersions | None = nested("Outgoing", TlsVersions, "Outbound connections.")


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshPeering:
    through_gateways: Annotated[bool, _THROUGH_GATEWAYS] = flag(
        "PeerThroughMeshGateways", "Peering streams enter and leave this cluster through its mesh gateways."
    )
    leaf_age_max_ms: Annotated[int, _LEAF_AGE] = absent_if_empty(
        duration(
            "MaxLeafAge",
            "Sidecars refuse a peer's leaf certificate that was issued longer ago; 72h by default.",
            365 * DAY_MS,
        )
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Mesh(Entry):
    """Settings for the whole mesh."""

    KIND: ClassVar[str] = "mesh"
    ONLY_NAME: ClassVar[str] = "mesh"

    http: MeshHttp | None = nested("HTTP", MeshHttp, "How sidecars parse requests.")
    tls: MeshTls | None = nested("TLS", MeshTls, "TLS between sidecars.")
    peering: MeshPeering | None = nested("Peering", MeshPeering, "Cluster peering.")
    transparent_proxy: None = unsupported("TransparentProxy", _TRANSPARENT)
    allows_permissive: Annotated[bool, _ALLOWS_PERMISSIVE] = absent_if_empty(
        flag(
            "AllowEnablingPermissiveMutualTLS",
            "Lets a service change its MutualTLSMode to `permissive`. Turning it off closes no service.",
        )
    )
    validate_clusters: None = unsupported(
        "ValidateClusters", "every configuration is compiled before it is used"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalJwks:
    jwks: str = text("JWKS", "The JSON Web Key Set, in base64.", maximum=JWKS_BYTES_MAX * 4 // 3 + 4)
    filename: None = unsupported("Filename", "a file exists on only one machine; give JWKS")

    def validate(self, path: str) -> None:
        refuse_unless(self.jwks, path, "JWKS", "is missing")
        _ = decode_jwks(self.jwks, f"{path}.JWKS")


def decode_jwks(text: str, path: str = "JWKS") -> str:
    """Decodes a base64 JWKS, which must have only public keys, and returns its JSON. Raises InvalidEntry."""
    unpadded = text.rstrip("=")  # a stored entry may have padding after a whole group, which Python refuses
    try:
        raw = base64.b64decode(text if len(unpadded) % 4 else unpadded, validate=True)
        raw.decode()  # UTF-16 without a BOM passes this check, and must: Weft 0.1.0 may have stored it
        keys = json.loads(raw)["keys"]
    except binascii.Error, ValueError, TypeError, KeyError, RecursionError:
        raise InvalidEntry(path, 'must be base64 of UTF-8 JSON: {"keys": [...]}') from None
    if not isinstance(keys, list) or not keys or not all(isinstance(key, dict) for key in keys):
        raise InvalidEntry(path, "has no keys")
    if any("d" in key or "k" in key for key in keys):
        raise InvalidEntry(path, "holds a private or symmetric key: give public keys only")
    return raw.decode(json.detect_encoding(raw))


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicyBackOff:
    base_ms: Annotated[int, ignored("the back-off starts at 100 ms and doubles")] = duration(
        "BaseInterval", ""
    )
    max_ms: Annotated[int, ignored("the longest back-off is 10s")] = duration("MaxInterval", "")


@dataclass(frozen=True, slots=True, kw_only=True)
class JwksRetryPolicy:
    retries: int = integer("NumRetries", "Retries after the first attempt.", 0, 20)
    backoff: RetryPolicyBackOff | None = nested(
        "RetryPolicyBackOff", RetryPolicyBackOff, "The wait between attempts."
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteJwks:
    uri: str = text(
        "URI", "The key set's URL: https, or http on a loopback address.", maximum=2048, check=checks.url
    )
    request_timeout_ms: int = integer("RequestTimeoutMs", "Timeout of a fetch; 1000 by default.", 0, 60_000)
    cache_ms: int = duration("CacheDuration", "How long sidecars cache the keys; 5m by default.")
    retry: JwksRetryPolicy | None = nested("RetryPolicy", JwksRetryPolicy, "Retries of a failed fetch.")
    asynchronously: Annotated[bool, ignored("sidecars choose when to fetch")] = flag(
        "FetchAsynchronously", ""
    )
    use_sni: Annotated[bool, ignored("sidecars always send SNI")] = flag("UseSNI", "")
    cluster: None = unsupported("JWKSCluster", "sidecars connect directly to the URI")

    def validate(self, path: str) -> None:
        safe = self.uri.startswith("https://") or _is_http_on_loopback(self.uri)
        refuse_unless(safe, path, "URI", "must be an https URL, or http on a loopback address")


def _is_http_on_loopback(uri: str) -> bool:
    """Whether `uri` is plain HTTP to a loopback IP address.

    Over plain HTTP to any other address, an attacker could swap a JWKS's keys and forge JWTs.
    """
    parts = urlsplit(uri)
    try:
        return parts.scheme == "http" and ip_address(parts.hostname or "").is_loopback
    except ValueError:
        return False


@dataclass(frozen=True, slots=True, kw_only=True)
class JsonWebKeySet:
    local: LocalJwks | None = nested("Local", LocalJwks, "Keys in the entry.")
    remote: RemoteJwks | None = nested("Remote", RemoteJwks, "Keys that sidecars fetch.")

    def validate(self, path: str) -> None:
        refuse_unless((self.local is None) != (self.remote is None), path, "", "give either Local or Remote")


@dataclass(frozen=True, slots=True, kw_only=True)
class LocationHeader:
    name: str = text("Name", "Header.", check=checks.header_name)
    value_prefix: str = text("ValuePrefix", "Text before the token, such as `Bearer `.")
    forward: bool = flag("Forward", "Forwards the header to the application.")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class LocationName:
    name: str = text("Name", "The name of the parameter or cookie.")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class JwtLocation:
    header: LocationHeader | None = nested("Header", LocationHeader, "A header.")
    query: LocationName | None = nested("QueryParam", LocationName, "A query parameter.")
    cookie: LocationName | None = nested("Cookie", LocationName, "A cookie.")

    def validate(self, path: str) -> None:
        locations = (self.header, self.query, self.cookie)
        refuse_unless(
            sum(location is not None for location in locations) == 1,
            path,
            "",
            "give one of Header, QueryParam, Cookie",
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class JwtForwarding:
    header: str = text("HeaderName", "The header that carries the payload.", check=checks.editable_header)
    pad: bool = flag("PadForwardPayloadHeader", "Adds base64 padding.")

    def validate(self, path: str) -> None:
        refuse_unless(self.header, path, "HeaderName", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class JwtCache:
    size: Annotated[int, _NO_TOKEN_CACHE] = integer("Size", "", 0, 1_000_000)


@dataclass(frozen=True, slots=True, kw_only=True)
class JwtProvider(Entry):
    """Defines a JWT issuer and how sidecars verify its tokens. Intentions refer to it by name."""

    KIND: ClassVar[str] = "jwt-provider"

    issuer: Annotated[str, _ISSUER] = text(
        "Issuer", "The required `iss` claim; any by default.", maximum=1024
    )
    audiences: Annotated[tuple[str, ...], _AUDIENCES] = texts(
        "Audiences",
        'The `aud` claim must contain one of these. A new provider needs it; `["*"]` accepts any.',
    )
    keys: Annotated[JsonWebKeySet | None, _KEYS] = nested(
        "JSONWebKeySet", JsonWebKeySet, "The keys that verify tokens."
    )
    locations: Annotated[tuple[JwtLocation, ...], AT_ENTRANCE] = objects(
        "Locations",
        JwtLocation,
        "Where to look for the token. The first location with a token wins; `Authorization: Bearer` by "
        "default.",
        maximum=8,
    )
    forwarding: Annotated[JwtForwarding | None, _FORWARDING] = nested(
        "Forwarding", JwtForwarding, "Forwards the token's payload to the application."
    )
    clock_skew_s: Annotated[int, _CLOCK_SKEW] = integer(
        "ClockSkewSeconds", "The tolerated clock skew.", 0, 3600, default=30
    )
    cache: JwtCache | None = nested("CacheConfig", JwtCache, "Accepted and ignored.")

    def validate(self, path: str) -> None:
        refuse_unless(self.keys, path, "JSONWebKeySet", "is missing: give Local or Remote")


@dataclass(frozen=True, slots=True, kw_only=True)
class EgressRule:
    name: str = text("Name", "The rule's name, also used in labels.", check=checks.service_name)
    hosts: tuple[str, ...] = texts(
        "Hosts",
        "`api.example.com`, `*.example.com`, an address or a CIDR block. The rule also applies to the SNI.",
        check=checks.external_host,
    )
    ports: tuple[int, ...] = integers("Ports", "Allowed ports; any by default.", 1, 65_535)
    sources: tuple[str, ...] = texts(
        "Sources",
        "The services that may use the rule; all by default. An egress gateway counts by its own name.",
        check=checks.service_name,
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        refuse_unless(self.hosts, path, "Hosts", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class Egress(Entry):
    """Lists destinations outside the mesh that applications may reach through their sidecar. A destination is
    allowed if any rule matches."""

    KIND: ClassVar[str] = "egress"
    ONLY_NAME: ClassVar[str] = "global"

    bind_address: Annotated[str, _FORWARD_PROXY] = text(
        "BindAddress", "The forward proxy's address; 127.0.0.1 by default.", check=checks.ip_address
    )
    bind_port: Annotated[int, _FORWARD_PROXY] = integer(
        "BindPort",
        "The forward proxy's port; 0 disables it. One sidecar per machine serves this port for all local "
        "applications. `egress_bind_port` in `Proxy.Config` gives a sidecar its own port.",
        0,
        65_535,
    )
    default_allow: Annotated[bool, _ALLOW_LIST] = flag(
        "DefaultAllow", "Allows destinations that match no rule."
    )
    rules: Annotated[tuple[EgressRule, ...], _ALLOW_LIST] = objects(
        "Rules", EgressRule, "Allowed destinations, in any order.", maximum=1024
    )

    def validate(self, path: str) -> None:
        names = [rule.name for rule in self.rules]
        for at, name in enumerate(names):
            refuse_unless(name not in names[:at], path, f"Rules[{at}].Name", f"{name!r} is listed twice")
        is_loopback = (
            not self.bind_address or self.bind_address.startswith("127.") or self.bind_address == "::1"
        )
        refuse_unless(
            is_loopback, path, "BindAddress", "must be loopback, else others could call as this service"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Consumer:
    peer: str = text("Peer", "A peer of this cluster.", check=checks.service_name)
    partition: None = tenancy("Partition")
    sameness_group: str = absent_if_empty(
        text("SamenessGroup", "All peers of this sameness group.", check=checks.group_name)
    )

    def validate(self, path: str) -> None:
        refuse_unless(not (self.peer and self.sameness_group), path, "SamenessGroup", "conflicts with Peer")


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportedService:
    name: str = text(
        "Name", "A service, or `*` for all of this cluster's own.", check=checks.service_or_wildcard
    )
    consumers: tuple[Consumer, ...] = objects("Consumers", Consumer, "The peers that may see the service.")
    namespace: None = tenancy("Namespace")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportedServices(Entry):
    """Lists the services that peer clusters may see. A call also needs an intention that names the peer."""

    KIND: ClassVar[str] = "exported-services"
    ONLY_NAME: ClassVar[str] = "default"

    services: Annotated[tuple[ExportedService, ...], _EXPORTS] = objects(
        "Services", ExportedService, "One item per exported service.", maximum=1024
    )
