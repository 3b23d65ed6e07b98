"""The caller of a request, and the checks of its permissions."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from weft.kernel.codes import Code
from weft.kernel.errors import UsageError
from weft.pb.catalog.v1.command_pb2 import Condition

from ..errors import NoServers
from .access import PLAIN, Access
from .authorizer import ALLOW_ALL, Authorizer
from .runs import Runs

_IMPLICIT = " The anonymous token is used implicitly when a request does not specify a token."

NAME_CHARS_MAX = 128  # fits every service; a header must stay small


class PermissionDenied(UsageError):
    """Expected. The token lacks a permission that the request needs. The message is the same as Consul's."""


class DeniedByDownPolicy(PermissionDenied):
    """Expected. No server is reachable, and the ACL down policy is "deny". The token may well be valid."""


@dataclass(frozen=True, slots=True)
class Caller:
    """A token's rights. Errors name the token by `accessor_id`. The audit log also shows its `holder`."""

    may: Authorizer
    accessor_id: str = ""
    is_anonymous: bool = False
    holder: str = ""
    runs: Runs | None = None  # set if the caller acts by a machine's right
    # The rows of the catalog that give these rights. The caller's writes take effect only while they do.
    conditions: tuple[Condition, ...] = field(default=(), compare=False)

    @property
    def is_instance(self) -> bool:
        return self.runs is not None and self.runs.is_instance

    def require_token(self) -> None:
        """Refuses an instance's credential, for a right that would outlast it. Raises PermissionDenied."""
        if self.is_instance:
            raise self.denied_error(f"service:{Access.WRITE.word}")

    def require(self, resource: str, label: str, access: Access) -> None:
        """Raises PermissionDenied unless the caller has `access` to the `resource` named `label`."""
        if not self.may.allows(resource, label, access):
            raise self.denied_error(f"{resource}:{access.word}", "" if resource in PLAIN else label)

    def require_hiding_name(self, resource: str, label: str, access: Access) -> None:
        """Like `require`, for an object that the caller named by id. The caller might not know the object's
        name (`label`), so the error reveals it only to a caller with read access."""
        if not self.may.allows(resource, label, Access.READ):
            raise self.denied_error(f"{resource}:{access.word}")
        self.require(resource, label, access)

    def require_all(self, resource: str, prefix: str, access: Access) -> None:
        """Requires access to every label that begins with `prefix`. Raises PermissionDenied."""
        if not self.may.allows_all(resource, access, prefix):
            raise self.denied_error(f"{resource}:{access.word}", prefix)

    def require_intention(self, destination: str, access: Access) -> None:
        """Raises PermissionDenied unless the caller has `access` to the intentions of `destination`."""
        if not self.may.allows_intention(destination, access):
            raise self.denied_error(f"intention:{access.word}", destination)

    def denied_error(self, permission: str, label: str = "") -> PermissionDenied | NoServers:
        if self.runs and self.runs.is_assumed:
            return NoServers("No known Consul servers")
        who = "anonymous token" if self.is_anonymous else f"token with AccessorID '{self.accessor_id}'"
        on = f' on "{label[:256]}"' if label else ""
        hint = f".{_IMPLICIT}" if self.is_anonymous else ""
        if self.runs and self.runs.explanation:
            hint = f": {self.runs.explanation}"
        error = PermissionDenied(f"Permission denied: {who} lacks permission '{permission}'{on}{hint}")
        return error.with_code(Code.PERMISSION_DENIED, **({"name": label[:NAME_CHARS_MAX]} if label else {}))


UNRESTRICTED = Caller(ALLOW_ALL)
"""The caller when access control is off, as in `weft dev` on loopback."""


class ReadFilter:
    __slots__ = ("_may", "has_filtered")

    def __init__(self, caller: Caller) -> None:
        self._may = caller.may
        self.has_filtered = False

    def filter[T](self, rows: Iterable[T], readable: Callable[[Authorizer, T], bool]) -> list[T]:
        visible = []
        for row in rows:
            if readable(self._may, row):
                visible.append(row)
            else:
                self.has_filtered = True
        return visible
