"""The errors that refuse a request. The texts are those that Consul's clients compare.

ApiError            expected: the caller's request
├── BadRequest      400
├── AclDisabled     401
├── SessionEnded    401
├── Forbidden       403
├── NotFound        404
├── MethodNotAllowed  405
├── BodyTooLarge    413
│   └── ValueTooLarge
├── LimitExceeded   413
├── EntryUnreadable   400
├── CasInvalid        500, as in Consul
├── NameTaken         500, as in Consul
├── NoSuchDatacenter  500, as in Consul
└── NoSuchPeer        500, as in Consul
"""

from collections.abc import Sequence

from weft.kernel.codes import Code, Coded
from weft.kernel.errors import UsageError


class ApiError(UsageError):
    """Expected. The request cannot be served. The error's message becomes the response body."""


class BadRequest(ApiError):
    """Expected. A parameter, a path segment or the body is wrong."""


class AclDisabled(ApiError):
    """Expected. Access control is off. Clients such as py-consul detect this by the status."""

    coded = Coded(Code.ACL_DISABLED)

    def __init__(self) -> None:
        super().__init__("ACL support disabled")


class SessionEnded(ApiError):
    """Expected. A browser's session has expired, lacks its cookie, or has lost its token."""

    def __init__(self) -> None:
        super().__init__("Your session is no longer valid. Sign in again.")


class Forbidden(ApiError):
    """Expected. The caller may not do this."""


class NotFound(ApiError):
    """Expected. Nothing by that name or path."""

    coded = Coded(Code.NOT_FOUND)


class MethodNotAllowed(ApiError):
    """Expected. The path exists, with other methods."""

    def __init__(self, method: str, allowed: Sequence[str]) -> None:
        super().__init__(f"method {method} not allowed")
        self.allowed = tuple(allowed)


class BodyTooLarge(ApiError):
    """Expected. The body is over its bound."""

    TEXT = "Request body too large, max size: {limit} bytes"

    def __init__(self, limit_bytes: int, size_bytes: int) -> None:
        super().__init__(self.TEXT.format(limit=limit_bytes, size=size_bytes))


class ValueTooLarge(BodyTooLarge):
    """Expected. The value of a key is over its bound."""

    TEXT = "Request body({size} bytes) too large, max size: {limit} bytes."


class LimitExceeded(ApiError):
    """Expected. A transaction with too many operations, or too large a value."""


class MissingParameter(ApiError):
    """Expected. A required query parameter is missing. Consul answers 500, and clients compare the text."""

    def __init__(self, name: str) -> None:
        super().__init__(f"required query parameter '{name}' not set")


class CasInvalid(ApiError):
    """Expected. `?cas=` or `?flags=` is not a number; Consul answers 500 here."""

    def __init__(self, text: str) -> None:
        super().__init__(f'strconv.ParseUint: parsing "{text[:50]}": invalid syntax')


class EntryUnreadable(ApiError):
    """Expected. The body cannot be decoded as a config entry."""


class NameTaken(ApiError):
    """Expected. Another prepared query has the name; Consul answers 500 here."""


class NoSuchDatacenter(ApiError):
    """Expected. `?dc=` names a datacenter that this registry does not know."""

    def __init__(self) -> None:
        super().__init__("No path to datacenter")


class NoSuchPeer(ApiError):
    """Expected. No server by that id or address."""

    def __init__(self, kind: str, value: str) -> None:
        super().__init__(f'{kind} "{value[:200]}" was not found in the Raft configuration')
