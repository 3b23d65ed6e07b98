"""Errors for requests that exceed a limit. Sans-IO.

LimitError        expected: a later retry may succeed
├── RateExceeded    requests a second, of all or of one source
├── TooManyWatches  parked blocking queries, of all, one token or one source
├── TooManyCalls    gRPC calls under way, of all or of one source
├── TooManySignIns  requests to an identity provider for anonymous callers
└── TooSlow         a request that takes too long to arrive
"""

from weft.kernel.errors import WeftError


class LimitError(WeftError):
    """Root of the errors for exceeded limits."""


class RateExceeded(LimitError):
    """Expected. More requests a second than allowed."""


class TooManyWatches(LimitError):
    """Expected. More parked blocking queries than allowed."""


class TooManyCalls(LimitError):
    """Expected. More gRPC calls under way than allowed."""


class TooManySignIns(LimitError):
    """Expected. The rate limit on unsuccessful sign-ins at an identity provider is exceeded."""

    def __init__(self) -> None:
        super().__init__("too many unsuccessful sign-ins; wait a few seconds, then sign in again")


class TooSlow(LimitError):
    """Expected. The rest of a request did not come in time."""
