"""Rules for the proxy's own settings and its inbound policies. Each check raises Unusable."""

from collections.abc import Container
from urllib.parse import urlsplit

from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..kernel.spiffe import InvalidSpiffeId, SpiffeId
from . import values
from .key_sets import keys_of
from .routes import check_editable, check_match
from .targets import CONNECT_TIMEOUT_MS_MAX, CONNECTIONS_MAX
from .values import DAY_MS, PPM_MAX, Unusable, at_most, count, require

ANY_SERVICE = "*"
HEADERS_KB_MAX = 1024  # each caller may hold a header block of this size in memory
BUFFERED_MB_MAX = 65_536  # a larger number is a mistaken unit
BUFFERED_MB_MIN = 16  # all workers share this memory
SILENCE_MS_DEFAULT = 30_000  # KeepAliveTimeout
SILENCE_MS_MIN = 3000  # enough time to send a PING to a peer and get the answer
KEEP_ALIVE_MS_DEFAULT = 1000  # towards the application: gunicorn closes an idle connection after 2 s
APP_CHECKS_MAX = 16
LIMITS_MAX = 512  # the proxy matches each rate limit against each new header block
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


def check_proxy(said: pb.Proxy, *, is_gateway: bool) -> None:
    """A gateway needs no public port, because its listeners may come from a config entry."""
    values.instance_key(said.instance_key)
    own, named = values.identity(said.spiffe_id), (said.trust_domain, said.datacenter, said.service)
    require(
        (own.trust_domain, own.datacenter, own.service) == named,
        f"SPIFFE id {own} is not that of {'/'.join(named)[:200]!r}",
    )
    values.listen_host(said.public_address)
    if said.public_port or not is_gateway:
        values.port(said.public_port)
    for port in filter(None, (said.app_port, said.transparent_port)):
        values.port(port)
    if said.app_socket_path:
        values.socket_path(said.app_socket_path)
    else:
        values.dial_host(said.app_address)
    check_serving(said)


def check_serving(said: pb.Proxy) -> None:
    """Checks the settings for reading requests and for connecting to the application."""
    values.protocol(said.app_protocol)
    at_most(said, max_inbound_connections=CONNECTIONS_MAX, max_request_headers_kb=HEADERS_KB_MAX)
    at_most(said, local_connect_timeout_ms=CONNECT_TIMEOUT_MS_MAX, max_buffered_mb=BUFFERED_MB_MAX)
    require(not 0 < said.max_buffered_mb < BUFFERED_MB_MIN, f"max_buffered_mb is below {BUFFERED_MB_MIN}")
    silence_ms = said.keep_alive_timeout_ms
    require(not 0 < silence_ms < SILENCE_MS_MIN, f"keep_alive_timeout_ms is below {SILENCE_MS_MIN}")
    paths = said.normalization
    values.known("normalization", paths.escaped_slashes, paths.EscapedSlashes.values())
    values.known("normalization", paths.underscored_headers, paths.UnderscoredHeaders.values())


def check_telemetry(said: pb.Telemetry) -> None:
    at_most(said, trace_ppm=PPM_MAX, access_log_ppm=PPM_MAX)
    values.text("otlp_endpoint", said.otlp_endpoint)
    if said.otlp_endpoint and not _is_collector(said.otlp_endpoint):
        schemes = ", ".join(f"{it}://" for it in _OTLP_SCHEMES)
        raise Unusable(f"otlp_endpoint must be host:port after one of {schemes}")
    path = said.access_log_path
    values.text("access_log_path", path)
    require(not path or (path.startswith("/") and "\0" not in path), "access_log_path is not absolute")


def _is_collector(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_place = bool(parts.hostname) and parts.port != 0 and "@" not in parts.netloc
    except ValueError:
        return False
    return has_place and parts.scheme in _OTLP_SCHEMES


def check_limit(said: pb.RateLimit) -> None:
    values.name("a rate limit", said.name)
    rate = said.requests_per_second
    require(0 < rate <= PER_SECOND_MAX, f"requests_per_second {rate} is not above 0 to {PER_SECOND_MAX}")
    at_most(said, burst=PER_SECOND_MAX)
    check_match(said.match)


def check_fault(said: pb.Fault) -> None:
    values.name("a fault", said.name)
    require(said.ends_unix_ms > 0, "does not say when it ends")
    at_most(said, ppm=PPM_MAX, bytes_per_second=2**31 - 1)
    check_match(said.match)
    if said.HasField("abort"):
        http, grpc = said.abort.http_status, said.abort.grpc_status
        require(not said.reset, "can abort or reset, not both")
        require(0 <= grpc <= GRPC_STATUS_MAX and (http or grpc), f"grpc_status {grpc} of an abort is none")
        require(not http or 200 <= http < 600, f"http_status {http} of an abort is not one of 200 to 599")
    delay = said.delay
    values.known("distribution", delay.distribution, pb.Fault.Distribution.values())
    at_most(delay, **dict.fromkeys(("fixed_ms", "mean_ms", "deviation_ms", "most_ms"), DELAY_MS_MAX))
    require(delay.least_ms <= (delay.most_ms or DELAY_MS_MAX), "least_ms of a delay is above most_ms")


def check_source(said: pb.Intentions.Rule) -> None:
    """Refuses a source that no caller's certificate could match."""
    service = "any" if said.source == ANY_SERVICE else said.source
    try:
        SpiffeId(said.source_trust_domain, said.source_datacenter or "any", service)
    except InvalidSpiffeId as error:
        raise Unusable(f"source {error}") from error


def check_intention(said: pb.Intentions.Rule, providers: Container[str]) -> None:
    """`providers` are the names of the JWT providers that can be used."""
    count("permissions", said.permissions, PERMISSIONS_MAX)
    check_jwt(said, providers)
    for permission in said.permissions:
        check_match(permission.match)
        check_jwt(permission, providers)


def check_jwt(owner: pb.Intentions | pb.Intentions.Rule | pb.Permission, providers: Container[str]) -> None:
    if owner.HasField("jwt"):
        check_requirement(owner.jwt)
        for it in owner.jwt.providers:
            require(it.name in providers, f"needs 'jwt-provider/{it.name[:80]}', which is missing or bad")


def check_requirement(said: pb.JwtRequirement) -> None:
    """Refuses a requirement without providers, which a proxy could mistake for "no token needed"."""
    require(said.providers, "asks for a token of no provider")
    count("providers", said.providers, PROVIDERS_MAX)
    for provider in said.providers:
        count("claims", provider.claims, CLAIMS_MAX)
        for it in provider.claims:
            require(0 < len(it.path) <= DEPTH_MAX, f"a claim has {len(it.path)} parts, not 1 to {DEPTH_MAX}")


def check_provider(name: str, said: pb.JwtProvider) -> None:
    require(said.name == name, f"is of provider {said.name[:80]!r}")
    count("locations", said.locations, LOCATIONS_MAX)
    count("audiences", said.audiences, CLAIMS_MAX)
    at_most(said, clock_skew_s=DAY_MS // 1000)
    at_most(said.remote, request_timeout_ms=FETCH_MS_MAX, cache_ms=DAY_MS, retries=FETCH_RETRIES_MAX)
    require(has_keys(said), "has no keys")
    if said.jwks:
        keys_of(said.jwks)
    if said.forward_header:
        check_editable(said.forward_header)
    for location in said.locations:
        _location(location)


def has_keys(said: pb.JwtProvider) -> bool:
    return bool(said.jwks or said.remote.uri)


def _location(said: pb.JwtProvider.Location) -> None:
    require(said.WhichOneof("kind"), "has an unknown kind of location; upgrade Weft")
    if said.HasField("header"):
        check_editable(said.header.name)
        values.ascii_text("a value prefix", said.header.value_prefix)
    else:
        require(said.query_parameter or said.cookie, "has a location with the name ''")
        values.ascii_text("the name of a location", said.query_parameter or said.cookie)
