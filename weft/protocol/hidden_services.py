"""Sans-IO. The names that stand, in figures of calls, for all services that a token may not read.

No service can have such a name.
"""

HIDDEN_CALLERS = "(hidden callers)"
HIDDEN_UPSTREAMS = "(hidden upstreams)"
HIDDEN = frozenset((HIDDEN_CALLERS, HIDDEN_UPSTREAMS))
