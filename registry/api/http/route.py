"""What the route table is made of."""

from dataclasses import dataclass, replace
from enum import Enum, auto

from ...filter.fields import Struct
from .errors import BodyTooLarge
from .handling import CallHandler, ReadHandler
from .permission import OPEN, Guard


class Requires(Enum):
    """What serving a route takes."""

    NOTHING = auto()  # answered from what this agent knows
    STATE = auto()  # a consistent view of the catalog: index headers, may block
    BODY = auto()  # the request's body, and a leader that takes writes
    UPLOAD = auto()  # the same with a body that is taken in blocks


class Outage(Enum):
    """Whom a server serves while it is cut off. Otherwise it catches up before it judges a token."""

    NOBODY = auto()
    OPERATOR = auto()  # the management token of its own file, which no write can delete
    STALE = auto()  # clients that say ?stale
    EVERYBODY = auto()
    UNGATED = auto()  # the server never catches up: the answer is public, or may be old as in DNS


@dataclass(frozen=True, slots=True)
class Route:
    method: str
    path: str
    handler: ReadHandler | CallHandler
    needs: Requires
    guard: Guard
    outage: Outage = Outage.NOBODY  # reads of the STATE have the gate of `blocking` instead
    at_leader: bool = False  # other servers ask the leader, unless the client says ?stale
    filters: Struct | None = None  # fields that `?filter=` may ask for; None: there is no such parameter
    too_large: type[BodyTooLarge] = BodyTooLarge  # what is said to a body over its bound
    is_kept: bool = False  # answers of the read depend on the catalog only, and are kept as bytes (`memo`)
    gives_secrets: bool = False  # a read that hands out keys or everything there is: audited as writes are
    rescues: bool = False  # a backup needs it, so a full disk does not stop it (`rescue`)
    is_heartbeat: bool = False  # clients repeat it to stay alive, and it seldom changes anything

    @property
    def changes(self) -> bool:
        """Whether it is a write, for limits."""
        return self.needs in (Requires.BODY, Requires.UPLOAD)

    @property
    def is_audited(self) -> bool:
        """Whether each request is told of in the audit log, and not only the refused ones."""
        return self.gives_secrets or self.changes


def read(path: str, handler: ReadHandler, guard: Guard) -> Route:
    return Route("GET", path, handler, Requires.STATE, guard)


def ask(path: str, handler: CallHandler, guard: Guard) -> Route:
    return Route(
        "GET", path, handler, Requires.NOTHING, guard, Outage.UNGATED if guard is OPEN else Outage.STALE
    )


def write(method: str, path: str, handler: CallHandler, guard: Guard) -> Route:
    return Route(method, path, handler, Requires.BODY, guard)


def at_leader(route: Route) -> Route:
    return replace(route, at_leader=True)


def by(fields: Struct, route: Route) -> Route:
    """Rows of the list may be filtered by these fields."""
    return replace(route, filters=fields)


def secret(route: Route) -> Route:
    return replace(route, gives_secrets=True, outage=Outage.OPERATOR)


def of_process(route: Route) -> Route:
    """It changes this process only, so an operator can use it in an outage."""
    return replace(route, outage=Outage.OPERATOR)


def diagnostic(route: Route) -> Route:
    """It shows no secret and changes nothing, and people need it most in an outage."""
    return replace(route, outage=Outage.EVERYBODY)


def heartbeat(route: Route) -> Route:
    return replace(route, is_heartbeat=True)


def kept(route: Route) -> Route:
    return replace(route, is_kept=True)
