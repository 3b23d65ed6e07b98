"""The frozen configuration for inbound requests: permissions, tokens, limits and faults.

`policy` builds it from the registry's validated resources, as part of `snapshot.Inbound`. Times are seconds.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum

from .traffic import HttpMatch


@dataclass(frozen=True, slots=True)
class Claim:
    """A test of one JWT claim: the claim at `path` must equal `value`.

    If `value` is a string, a list that contains it also matches.
    """

    path: tuple[str, ...]
    value: str | bool
    is_word: bool = False  # `value` may be any of the claim's space-separated words (RFC 6749, 3.3)


@dataclass(frozen=True, slots=True)
class ProviderClaims:
    """Requires a JWT from `provider` that has all of `claims`."""

    provider: str
    claims: tuple[Claim, ...] = ()


Requirement = tuple[ProviderClaims, ...]
"""A valid token from any listed provider satisfies the requirement. An empty requirement needs no token."""


@dataclass(frozen=True, slots=True)
class Permission:
    """An L7 rule of an intention, which allows or denies the requests that it matches.

    The first matching permission decides. If `match` is None, every request matches.
    """

    allow: bool
    match: HttpMatch | None = None
    jwt: Requirement = ()  # required in addition to `match`
    excepted: tuple[int, ...] = ()  # it skips the requests that these other permissions match
    is_implied: bool = False  # the registry has added it, for gRPC's health checks
    is_variant: bool = False  # the registry has added it, for another spelling of a guarded path


class TokenSource(Enum):
    HEADER = "header"
    QUERY = "query_parameter"
    COOKIE = "cookie"


@dataclass(frozen=True, slots=True)
class TokenLocation:
    place: TokenSource
    name: str
    value_prefix: str = ""  # precedes the token in a header
    forward: bool = False  # whether the application receives the header with the token


BEARER = TokenLocation(TokenSource.HEADER, "authorization", "Bearer ")


@dataclass(frozen=True, slots=True)
class RemoteKeys:
    uri: str
    timeout_s: float = 1.0
    cache_s: float = 300.0
    retries: int = 0  # immediate retries after a failed fetch


@dataclass(frozen=True, slots=True)
class JwtProvider:
    """An issuer of tokens. Its key set is either the JSON in `jwks`, or fetched from `remote`."""

    name: str
    issuer: str = ""  # empty accepts any issuer
    audiences: tuple[str, ...] = ()  # a token must name one of these; empty accepts any
    clock_skew_s: float = 30.0
    jwks: str = ""
    remote: RemoteKeys | None = None
    locations: tuple[TokenLocation, ...] = (BEARER,)  # the first location with a token is used
    forward_header: str = ""  # if set, the application gets the payload in this header, as base64url
    pad_forward_header: bool = False


@dataclass(frozen=True, slots=True)
class RateLimit:
    """A token bucket: `per_second` requests on average, `burst` at once."""

    name: str
    per_second: float
    burst: float
    match: HttpMatch | None = None
    per_caller: bool = False


class Distribution(Enum):
    FIXED = "fixed"
    UNIFORM = "uniform"
    NORMAL = "normal"
    EXPONENTIAL = "exponential"


@dataclass(frozen=True, slots=True)
class Delay:
    """An injected delay: `fixed_s`, or a random time between `least_s` and `most_s`."""

    distribution: Distribution = Distribution.FIXED
    fixed_s: float = 0.0
    mean_s: float = 0.0
    deviation_s: float = 0.0
    least_s: float = 0.0
    most_s: float = 60.0


@dataclass(frozen=True, slots=True)
class Abort:
    """An injected error response, sent instead of the application's. Both statuses are always set."""

    http_status: int
    grpc_status: int


@dataclass(frozen=True, slots=True)
class Fault:
    name: str
    ppm: int  # the share of requests, in parts per million
    match: HttpMatch | None = None
    delay: Delay | None = None
    abort: Abort | None = None
    bytes_per_second: int = 0  # throttles the response body; 0 means no limit
    reset: bool = False
    ends_s: float = 0.0  # the Unix time at which the fault expires


class EscapedSlashes(Enum):
    """The handling of %2F and %5C in a path."""

    UNSET = ""  # REJECT if the sidecar's decisions depend on the path, else KEEP
    KEEP = "keep"
    REJECT = "reject"
    UNESCAPE = "unescape"


class UnderscoreAction(Enum):
    """The handling of header names with "_", which some applications treat as "-"."""

    ALLOW = "allow"
    REJECT = "reject"
    DROP = "drop"


@dataclass(frozen=True, slots=True)
class PathPolicy:
    """How a path is normalised before authorisation. The application receives the same path."""

    disabled: bool = False
    merge_slashes: bool = False
    escaped_slashes: EscapedSlashes = EscapedSlashes.UNSET
    underscored: UnderscoreAction = UnderscoreAction.ALLOW
    keep_slashes: bool = False  # passes %2F, %5C and "//" on; overrides `merge_slashes`, `escaped_slashes`
    keep_path: bool = False  # never changes a path; where rules read it, refuses it instead


@dataclass(frozen=True, slots=True)
class PeerCheck:
    """The permissions of the intention `name`, for our requests to `targets`, which may end in a peer."""

    targets: tuple[str, ...]
    name: str
    permissions: tuple[Permission, ...]
    paths: PathPolicy


@dataclass(frozen=True, slots=True)
class ExtAuthz:
    """An external authoriser, which the proxy calls as `upstream`."""

    upstream: str
    is_grpc: bool
    path_prefix: bytes
    sent: frozenset[bytes]  # the request headers that an HTTP authoriser gets
    vouched: frozenset[bytes]  # the headers that the application gets only from the authoriser
    timeout_s: float
    allows_on_failure: bool
    status_on_error: int
    context: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class Admission:
    """The checks that apply to every inbound request, from any caller."""

    jwt: Requirement = ()  # required in addition to any JWT that the caller's intention requires
    providers: Mapping[str, JwtProvider] = field(default_factory=dict)  # the JWT providers in use, by name
    paths: PathPolicy = PathPolicy()
    limits: tuple[RateLimit, ...] = ()  # a request must pass every matching limit
    faults: tuple[Fault, ...] = ()  # each matching fault strikes at random, independently of the others
    ext_authz: ExtAuthz | None = None
    vouched: frozenset[bytes] = frozenset()  # the headers that only an authoriser may set, on any port
