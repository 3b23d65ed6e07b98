"""Validation of the proxy's own settings and its inbound policies. Each check raises Unusable."""

from collections.abc import Container
from urllib.parse import urlsplit

from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..identity.spiffe import InvalidSpiffeId, SpiffeId
from . import values
from .claims import claims_of
from .filters import check_ext_authz
from .key_sets import parse_jwks
from .routes import check_editable, check_match
from .targets import CONNECT_TIMEOUT_MS_MAX, CONNECTIONS_MAX
from .values import DAY_MS, PPM_MAX, Unusable, check_count, check_max, require

ANY_SERVICE = "*"
HEADERS_KB_MAX = 1024  # each caller may hold a header block of this size in memory
BUFFERED_MB_MAX = 65_536  # with a larger number, the user has probably mistaken the unit
BUFFERED_MB_MIN = 16  # the smallest MaxBufferedMB; all of a proxy's workers share this memory
SILENCE_MS_DEFAULT = 30_000  # the default of KeepAliveTimeout
SILENCE_MS_MIN = 3000  # the smallest KeepAliveTimeout: enough to send a PING and get the answer
KEEP_ALIVE_MS_DEFAULT = 1000  # idle time of connections to the application; gunicorn closes them at 2 s
INBOUND_REQUESTS_MAX = 1_000_000
APP_CHECKS_MAX = 16
LIMITS_MAX = 512  # rate limits per proxy; each is matched against each new header block
FAULTS_MAX = 256
PERMISSIONS_MAX = 256  # per intention; the proxy tries them in order for each new header block
PROVIDERS_MAX = 64  # per JWT requirement
CLAIMS_MAX = 64
DEPTH_MAX = 16  # segments in a claim's path
LOCATIONS_MAX = 16
FETCH_MS_MAX = 60_000
FETCH_RETRIES_MAX = 100
PER_SECOND_MAX = 1_000_000
DELAY_MS_MAX = 60_000
GRPC_STATUS_MAX = 16
_OTLP_SCHEMES = ("http", "https", "grpc", "grpcs")


def check_proxy(proxy: pb.Proxy, *, is_gateway: bool) -> None:
    """Checks a proxy's identity and addresses. A gateway may lack a public port, because its listeners may
    come from a config entry."""
    values.check_instance_key(proxy.instance_key)
    own = values.parse_spiffe_id(proxy.spiffe_id)
    named = proxy.trust_domain, proxy.datacenter, proxy.service
    matches = (own.trust_domain, own.datacenter, own.service) == named
    require(matches, f"SPIFFE id {own} does not match {'/'.join(named)[:200]!r}")
    values.check_listen_host(proxy.public_address)
    if proxy.public_port or not is_gateway:
        values.check_port_number(proxy.public_port)
    for port in filter(None, (proxy.app_port, proxy.transparent_port)):
        values.check_port_number(port)
    if proxy.app_socket_path:
        values.check_socket_path(proxy.app_socket_path)
    else:
        values.check_dial_host(proxy.app_address)
    if proxy.plaintext_address:
        values.check_listen_host(proxy.plaintext_address)
        values.check_port_number(proxy.plaintext_port)
    check_app_settings(proxy)


def check_app_settings(proxy: pb.Proxy) -> None:
    values.check_protocol(proxy.app_protocol)
    check_max(proxy, max_inbound_connections=CONNECTIONS_MAX, max_request_headers_kb=HEADERS_KB_MAX)
    check_max(proxy, proxy_protocol=2, max_inbound_requests=INBOUND_REQUESTS_MAX)
    check_max(proxy, local_connect_timeout_ms=CONNECT_TIMEOUT_MS_MAX, max_buffered_mb=BUFFERED_MB_MAX)
    require(not 0 < proxy.max_buffered_mb < BUFFERED_MB_MIN, f"max_buffered_mb is below {BUFFERED_MB_MIN}")
    silence_ms = proxy.keep_alive_timeout_ms
    require(not 0 < silence_ms < SILENCE_MS_MIN, f"keep_alive_timeout_ms is below {SILENCE_MS_MIN}")
    _check_normalization(proxy.normalization)


def _check_normalization(paths: pb.PathNormalization) -> None:
    values.check_enum("normalization", paths.escaped_slashes, paths.EscapedSlashes.values())
    values.check_enum("normalization", paths.underscored_headers, paths.UnderscoredHeaders.values())


def check_telemetry(telemetry: pb.Telemetry) -> None:
    check_max(telemetry, trace_ppm=PPM_MAX, access_log_ppm=PPM_MAX)
    values.check_length("otlp_endpoint", telemetry.otlp_endpoint)
    if telemetry.otlp_endpoint and not _is_otlp_url(telemetry.otlp_endpoint):
        schemes = ", ".join(f"{scheme}://" for scheme in _OTLP_SCHEMES)
        raise Unusable(f"otlp_endpoint must be host:port, prefixed with one of {schemes}")
    path = telemetry.access_log_path
    values.check_length("access_log_path", path)
    require(not path or (path.startswith("/") and "\0" not in path), "access_log_path is not absolute")


def _is_otlp_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_place = bool(parts.hostname) and parts.port != 0 and "@" not in parts.netloc
    except ValueError:
        return False
    return has_place and parts.scheme in _OTLP_SCHEMES


def check_limit(limit: pb.RateLimit) -> None:
    values.check_name("a rate limit", limit.name)
    rate = limit.requests_per_second
    require(0 < rate <= PER_SECOND_MAX, f"requests_per_second {rate} must be in (0, {PER_SECOND_MAX}]")
    check_max(limit, burst=PER_SECOND_MAX)
    check_match(limit.match)


def check_fault(fault: pb.Fault) -> None:
    values.check_name("a fault", fault.name)
    require(fault.ends_unix_ms > 0, "a fault must have an end time")
    check_max(fault, ppm=PPM_MAX, bytes_per_second=2**31 - 1)
    check_match(fault.match)
    if fault.HasField("abort"):
        http = fault.abort.http_status
        grpc = fault.abort.grpc_status
        require(not fault.reset, "can abort or reset, not both")
        require(0 <= grpc <= GRPC_STATUS_MAX and (http or grpc), f"abort has invalid grpc_status {grpc}")
        require(not http or 200 <= http < 600, f"http_status {http} of an abort must be from 200 to 599")
    delay = fault.delay
    values.check_enum("distribution", delay.distribution, pb.Fault.Distribution.values())
    check_max(delay, **dict.fromkeys(("fixed_ms", "mean_ms", "deviation_ms", "most_ms"), DELAY_MS_MAX))
    require(delay.least_ms <= (delay.most_ms or DELAY_MS_MAX), "least_ms of a delay is above most_ms")


def check_source(rule: pb.Intentions.Rule) -> None:
    """Refuses a source that no caller's certificate could match."""
    service = "any" if rule.source == ANY_SERVICE else rule.source
    try:
        SpiffeId(rule.source_trust_domain, rule.source_datacenter or "any", service)
    except InvalidSpiffeId as error:
        raise Unusable(f"source {error}") from error


def check_intention(rule: pb.Intentions.Rule, providers: Container[str]) -> None:
    """Checks an intention's permissions and JWT requirements. `providers` names the usable JWT providers."""
    check_count("permissions", rule.permissions, PERMISSIONS_MAX)
    check_jwt(rule, providers)
    for permission in rule.permissions:
        check_match(permission.match)
        check_jwt(permission, providers)


def check_peer_check(check: pb.PeerCheck) -> None:
    check_intention(check.rule, providers=())
    _check_normalization(check.normalization)


def check_guards(intentions: pb.Intentions, providers: Container[str]) -> None:
    """Validates the JWT requirements and external authorisers that apply to all callers. Raises Unusable.

    `providers` names the usable JWT providers.
    """
    check_jwt(intentions, providers)
    if intentions.HasField("ext_authz"):
        check_ext_authz(intentions.ext_authz)
    for authorizer in intentions.all_ext_authz:
        check_ext_authz(authorizer)


def check_jwt(owner: pb.Intentions | pb.Intentions.Rule | pb.Permission, providers: Container[str]) -> None:
    if owner.HasField("jwt"):
        check_requirement(owner.jwt)
        for provider in owner.jwt.providers:
            require(
                provider.name in providers,
                f"needs 'jwt-provider/{provider.name[:80]}', which is missing or invalid",
            )


def check_requirement(requirement: pb.JwtRequirement) -> None:
    """Refuses a requirement without providers, which a proxy could mistake for "no token needed"."""
    require(requirement.providers, "a JWT requirement must name a provider")
    check_count("providers", requirement.providers, PROVIDERS_MAX)
    for provider in requirement.providers:
        check_count("claims", claims_of(provider), CLAIMS_MAX)
        for claim in claims_of(provider):
            require(
                0 < len(claim.path) <= DEPTH_MAX,
                f"a claim needs 1 to {DEPTH_MAX} parts, not {len(claim.path)}",
            )


def check_provider(name: str, provider: pb.JwtProvider) -> None:
    require(provider.name == name, f"name does not match provider {provider.name[:80]!r}")
    check_count("locations", provider.locations, LOCATIONS_MAX)
    check_count("audiences", provider.audiences, CLAIMS_MAX)
    check_max(provider, clock_skew_s=DAY_MS // 1000)
    check_max(provider.remote, request_timeout_ms=FETCH_MS_MAX, cache_ms=DAY_MS, retries=FETCH_RETRIES_MAX)
    require(has_keys(provider), "has no keys")
    if provider.jwks:
        parse_jwks(provider.jwks)
    if provider.forward_header:
        check_editable(provider.forward_header)
    for location in provider.locations:
        _check_location(location)


def has_keys(provider: pb.JwtProvider) -> bool:
    return bool(provider.jwks or provider.remote.uri)


def _check_location(location: pb.JwtProvider.Location) -> None:
    require(location.WhichOneof("kind"), "has an unknown kind of location; upgrade Weft")
    if location.HasField("header"):
        check_editable(location.header.name)
        values.check_ascii("a value prefix", location.header.value_prefix)
    else:
        require(location.query_parameter or location.cookie, "a token location must have a name")
        values.check_ascii("the name of a location", location.query_parameter or location.cookie)
