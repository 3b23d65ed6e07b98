"""`Route` describes one endpoint of the HTTP API: its method, path, handler, permission and options."""

from dataclasses import dataclass, field, replace
from enum import Enum, auto

from ...filter.fields import Struct
from .errors import BodyTooLarge
from .handling import CallHandler, ReadHandler
from .operation import Operation
from .permission import OPEN, Guard


class Requires(Enum):
    NOTHING = auto()  # the handler uses this process's own data
    STATE = auto()  # a consistent view of the catalog; the read may block
    BODY = auto()  # the request's body, and a leader that takes writes
    UPLOAD = auto()  # like BODY, but the body is streamed


class Outage(Enum):
    """The clients that a server still serves while it cannot catch up with the leader."""

    NOBODY = auto()
    OPERATOR = auto()  # clients with the server's configured management token, which no write can delete
    STALE = auto()  # clients that send ?stale
    EVERYBODY = auto()
    UNGATED = auto()  # everybody, with no attempt to catch up: the answer is public, or may be old (DNS)


class PeerScope(Enum):
    """The part of a peer's catalog that a read with `?peer=` needs."""

    SERVICE = auto()
    NODE = auto()
    NAMES = auto()
    NODES = auto()
    ALL = auto()


@dataclass(frozen=True, slots=True)
class Route:
    method: str
    path: str
    handler: ReadHandler | CallHandler
    needs: Requires
    guard: Guard
    outage: Outage = Outage.NOBODY  # STATE routes use `blocking.await_consistency` instead
    at_leader: bool = False  # followers forward the request, unless it has ?stale
    filters: Struct | None = None  # the fields for `?filter=`; None if the route has no filter
    too_large: type[BodyTooLarge] = BodyTooLarge  # the error for an oversized body
    is_cached: bool = False  # answers depend only on the catalog, so `read_cache` may store them
    gives_secrets: bool = False  # a read that returns keys or the whole state; audited like a write
    works_with_full_disk: bool = False  # backups need the route; see `disk_full_reads`
    is_repeated: bool = False  # clients repeat it, to stay alive or to poll, and it seldom changes anything
    reports_check: bool = False  # the request updates the TTL check that the path names
    renews_session: bool = False  # safe to repeat, so a follower retries at the next leader
    # If true, replies get the index headers that Consul's clients expect. STATE routes always send them.
    has_query_meta: bool = False
    peer_scope: PeerScope | None = None  # None if the route refuses `?peer=`
    audited_params: tuple[str, ...] = ()  # the query parameters that the audit log records; never a secret
    operations: tuple[Operation, ...] = ()  # what its declaration says for OpenAPI and the manual
    is_write: bool = field(init=False)  # the rate limits count the request as a write
    is_audited: bool = field(init=False)  # the audit log records every request, and not only denials

    def __post_init__(self) -> None:
        object.__setattr__(self, "is_write", self.needs in (Requires.BODY, Requires.UPLOAD))
        object.__setattr__(self, "is_audited", self.gives_secrets or self.is_write)


def get_route(path: str, handler: CallHandler, guard: Guard) -> Route:
    outage = Outage.UNGATED if guard is OPEN else Outage.STALE
    return Route("GET", path, handler, Requires.NOTHING, guard, outage)


def write(method: str, path: str, handler: CallHandler, guard: Guard) -> Route:
    return Route(method, path, handler, Requires.BODY, guard)


def at_leader(route: Route) -> Route:
    return replace(route, at_leader=True)


def returns_secrets(route: Route) -> Route:
    return replace(route, gives_secrets=True, outage=Outage.OPERATOR)


def process_local(route: Route) -> Route:
    """Marks a route that changes only this process, so an operator can use it in an outage."""
    return replace(route, outage=Outage.OPERATOR)


def diagnostic(route: Route) -> Route:
    """Marks a route that works in an outage. It must show no secret and change nothing."""
    return replace(route, outage=Outage.EVERYBODY)


def maintenance(route: Route) -> Route:
    return replace(route, audited_params=("enable", "reason"))


def ttl_update(route: Route) -> Route:
    return replace(route, is_repeated=True, reports_check=True)


def sign_in_step(route: Route) -> Route:
    """Marks a sign-in route that anybody may call repeatedly. Only failures and new tokens are audited."""
    return replace(route, is_repeated=True)


def session_renewal(route: Route) -> Route:
    """Marks a session renewal route, which only restarts a timer on the leader."""
    return replace(route, is_repeated=True, at_leader=True, renews_session=True)


def with_meta(route: Route) -> Route:
    return replace(route, has_query_meta=True)
