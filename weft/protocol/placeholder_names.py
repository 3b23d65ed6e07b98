"""The names that stand in for a service in figures and logs. No service can have such a name. Sans-IO.

A plaintext caller has reached a permissive service without a certificate. Its name says where a call came
from, and proves nothing.
"""

OTHER_PLAINTEXT_CALLERS = "(plaintext)"
"""Stands for the addresses beyond a sidecar's limit."""

_PREFIX = "(plaintext "

# In figures of calls, these stand for all services that a token may not read.
HIDDEN_CALLERS = "(hidden callers)"
HIDDEN_UPSTREAMS = "(hidden upstreams)"
HIDDEN = frozenset((HIDDEN_CALLERS, HIDDEN_UPSTREAMS))


def plaintext_caller(origin: str) -> str:
    """`origin` is an IP address or the name of a node."""
    return f"{_PREFIX}{origin})"


def is_plaintext_caller(name: str) -> bool:
    return name.startswith(_PREFIX) or name == OTHER_PLAINTEXT_CALLERS


def origin_of(name: str) -> str:
    """Returns the address or node in the name of a plaintext caller, or "" for any other name."""
    return name[len(_PREFIX) : -1] if name.startswith(_PREFIX) else ""
