"""Records which services called which in the last month, which gRPC methods, and who called in plaintext.

Learning intentions and planning a change both read this record.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import lru_cache

from weft.kernel.steps import Steps
from weft.pb.catalog.v1 import change_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.placeholder_names import OTHER_PLAINTEXT_CALLERS, is_plaintext_caller

from ...config_entries.fields import DAY_MS
from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..state import State
from ..table import Expiry, Table
from ..tree import Tree

RETENTION_DAYS = 32  # a monthly job may pause for 31 days
PAIRS_MAX = 100_000  # at about 500 bytes each
CALLERS_MAX = 2048  # per destination, because its sidecar can invent callers
COUNT_MAX = 2**53  # the largest exact integer in JSON
METHODS_MAX = 100_000  # rows of SEEN_METHODS
METHODS_PER_DESTINATION_MAX = 2048  # about as many permissions fit into one entry
METHODS_PER_PAIR_MAX = 120  # a caller can invent methods, and its intention holds 128 permissions
PLAINTEXT_PAIRS_MAX = 20_000  # rows of SEEN_PLAINTEXT that name their caller
PLAINTEXT_CALLERS_MAX = 256  # of one destination, because anyone may call it, from any address


@dataclass(frozen=True, slots=True)
class SeenCall:
    """Records when `source` first and last called `destination` with a call that the intentions let pass.

    Both sides count the audited calls, since one may not report.
    """

    destination: str
    source: str
    first_ms: int
    last_ms: int
    audited_sent: int = 0
    audited_received: int = 0
    by_method: bool = False  # whether methods were recorded with the last call
    unnamed_ms: int = 0

    @property
    def last_unnamed_ms(self) -> int:
        """The time of the pair's last call whose gRPC method is not recorded in SEEN_METHODS, or 0."""
        return self.unnamed_ms if self.by_method else self.last_ms

    @property
    def audited(self) -> int:
        return max(self.audited_sent, self.audited_received)


SEEN_CALLS = Table(Layout("seen_call", SeenCall), place=86, key=("destination", "source"))
_EXPIRY = Expiry(SEEN_CALLS, SEEN_CALLS.index("last_ms", "destination", "source"), RETENTION_DAYS * DAY_MS)

# Apart from SEEN_CALLS, so that strangers cannot fill that, and no intention is learned for them.
SEEN_PLAINTEXT = Table(Layout("seen_plaintext", SeenCall), place=123, key=("destination", "source"))
_PLAINTEXT_BY_TIME = SEEN_PLAINTEXT.index("last_ms", "destination", "source")
_PLAINTEXT_EXPIRY = Expiry(SEEN_PLAINTEXT, _PLAINTEXT_BY_TIME, RETENTION_DAYS * DAY_MS)


@dataclass(frozen=True, slots=True)
class SeenMethod:
    """When `source` last called one gRPC method of `destination`.

    A call counts if the destination's sidecar allowed it, whatever the application answered.
    """

    destination: str
    source: str
    method: str  # package.Service/Method
    last_ms: int


SEEN_METHODS = Table(Layout("seen_method", SeenMethod), place=99, key=("destination", "source", "method"))
_METHODS_BY_TIME = SEEN_METHODS.index("last_ms", "destination", "source", "method")
_METHODS_EXPIRY = Expiry(SEEN_METHODS, _METHODS_BY_TIME, RETENTION_DAYS * DAY_MS)


def room_for_methods(state: State, destination: str, source: str) -> int:
    """Returns how many more methods SEEN_METHODS can store for this pair of services within its limits."""
    rows = state[SEEN_METHODS]
    return min(
        METHODS_MAX - len(rows),
        METHODS_PER_DESTINATION_MAX - _count_methods(rows, destination),
        METHODS_PER_PAIR_MAX - len(list(rows.prefix((destination, source)))),
    )


@lru_cache(1)  # a report asks for each caller of a service whose record is full
def _count_methods(rows: Tree[SeenMethod], destination: str) -> int:
    return len(list(rows.prefix((destination,))))


def can_add_caller(state: State, destination: str) -> bool:
    rows = state[SEEN_CALLS]
    return len(rows) < PAIRS_MAX and len(list(rows.prefix((destination,)))) < CALLERS_MAX


def recorded_plaintext_name(state: State, destination: str, source: str) -> str:
    """Returns the name under which SEEN_PLAINTEXT records the caller. Those beyond the limits share one."""
    rows = state[SEEN_PLAINTEXT]
    if (destination, source) in rows:
        return source
    is_full = (
        len(rows) >= PLAINTEXT_PAIRS_MAX or len(list(rows.prefix((destination,)))) >= PLAINTEXT_CALLERS_MAX
    )
    return OTHER_PLAINTEXT_CALLERS if is_full else source


def record_calls(stamp: Stamp, pairs: Iterable[change_pb2.NoteCalls.Pair]) -> Command:
    command = new_command(stamp)
    noted = command.note_calls
    noted.by_method = True
    for pair in pairs:
        (noted.plaintext if is_plaintext_caller(pair.source) else noted.pairs).append(pair)
    return command


@handles("note_calls")
def _apply_note_calls(draft: Draft, command: change_pb2.NoteCalls) -> Steps[str]:
    for pair in command.pairs:
        key = pair.destination, pair.source
        old = draft.state[SEEN_CALLS].get(key)
        if old or can_add_caller(draft.state, pair.destination):
            old = old or SeenCall(*key, draft.now_ms, last_ms=0)
            sent = min(COUNT_MAX, old.audited_sent + pair.audited_sent)
            received = min(COUNT_MAX, old.audited_received + pair.audited_received)
            row = SeenCall(*key, old.first_ms, draft.now_ms, sent, received)
            if command.by_method:
                all_fit = yield from _put_methods(draft, pair)
                unnamed_ms = draft.now_ms if pair.has_unnamed or not all_fit else old.last_unnamed_ms
                row = replace(row, by_method=True, unnamed_ms=unnamed_ms)
            draft.put(SEEN_CALLS, row)
        yield
    for pair in command.plaintext:
        _put_plaintext(draft, pair)
        yield
    return ""


def _put_plaintext(draft: Draft, pair: change_pb2.NoteCalls.Pair) -> None:
    key = pair.destination, recorded_plaintext_name(draft.state, pair.destination, pair.source)
    old = draft.state[SEEN_PLAINTEXT].get(key)
    draft.put(SEEN_PLAINTEXT, SeenCall(*key, old.first_ms if old else draft.now_ms, draft.now_ms))


def _put_methods(draft: Draft, pair: change_pb2.NoteCalls.Pair) -> Steps[bool]:
    """Records the pair's methods as called now. Returns False if a size limit left some of them out."""
    key = pair.destination, pair.source
    new = [method for method in pair.methods if (*key, method) not in draft.state[SEEN_METHODS]]
    left_out = set(new[room_for_methods(draft.state, *key) :]) if new else set()
    for method in pair.methods:
        if method not in left_out:
            draft.put(SEEN_METHODS, SeenMethod(*key, method, draft.now_ms))
        yield
    return not left_out
