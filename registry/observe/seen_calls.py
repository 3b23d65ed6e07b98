"""Records in the log which services and methods were called. Counts and logs the calls in audit mode.

Each server writes what its own sidecars report, and retries. So a job that runs once is remembered even if
it runs during an election.
"""

import asyncio
import math
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate, islice
from operator import is_

import structlog

from weft.kernel.errors import WeftError
from weft.kernel.steps import Steps
from weft.pb.catalog.v1.change_pb2 import NoteCalls
from weft.protocol.peers import split_qualified
from weft.protocol.placeholder_names import is_plaintext_caller

from ..catalog.state import State
from ..catalog.tables.last_restore import LAST_RESTORE
from ..catalog.tables.seen_calls import (
    COUNT_MAX,
    PAIRS_MAX,
    SEEN_CALLS,
    SEEN_PLAINTEXT,
    can_add_caller,
    record_calls,
    recorded_plaintext_name,
)
from ..config_entries.checks import NAME
from ..config_entries.service_intentions import AUDIT
from ..errors import OutcomeUnknown
from ..intentions.match import default_action, policy_tables
from ..measurements.flows import Pair
from ..measurements.graph import routed_service
from ..measurements.reporter import is_in_mesh
from ..measurements.tally import Edge, Tally
from ..measurements.verdict import intentions_apply
from ..mesh.gateways.egress_links import find_egress_link
from ..replica.writer import Writer
from .aggregator import Aggregator
from .seen_methods import PendingMethods, knows_of_unnamed
from .traffic import compute_in_slices

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 1.0
REFRESH_MS = 60 * 60 * 1000  # the time of a pair's last call is exact to this
AUDITED_PAIRS_PER_S = 10  # a server writes the counts of known pairs at this pace
AUDITED_S_MIN = 5.0  # and at most this often
LOG_S = 60.0  # a server logs each audited pair at most this often
SETTLED_S = 60.0  # an edge that the log knows is looked up again after this long
BATCH_PAIRS = 500
BATCH_METHODS = 1000  # at up to 200 bytes each


class SeenCalls:
    def __init__(self, writer: Writer, aggregator: Aggregator) -> None:
        self._writer = writer
        self._aggregator = aggregator
        self._reported: dict[Edge, int] = {}  # the calls since the last turn
        self._unnamed: set[Edge] = set()  # those of them with calls that have no method
        self._settled: set[tuple[Edge, bool]] = set()  # (edge, has unnamed calls) that needed no write
        self._settled_for: tuple[object, ...] = ()
        self._settled_s = -math.inf
        self._due: dict[Pair, None] = {}  # to write at once, oldest first
        self._audited: dict[Pair, list[int]] = {}  # [sent, received] that the log lacks
        self._audited_s = self._logged_s = -math.inf
        self._logged: set[Pair] = set()
        self._methods = PendingMethods()
        self._lock = asyncio.Lock()
        self.audited = 0  # all audited calls that this server's sidecars have received
        aggregator.on_own = self._on_report
        aggregator.on_own_methods = self._methods.on_report
        aggregator.on_own_unnamed = self._on_unnamed

    def _on_unnamed(self, edges: Sequence[Edge]) -> None:
        if len(self._unnamed) < PAIRS_MAX:
            self._unnamed.update(edges)

    def _on_report(self, tallies: Sequence[tuple[Edge, Tally]]) -> None:
        reported = self._reported
        if len(reported) >= PAIRS_MAX:
            return
        for edge, tally in tallies:
            if tally.open or tally.ended > tally.refused:
                reported[edge] = reported.get(edge, 0) + tally.ended - tally.refused

    async def run(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            try:
                await self.tick()
            except WeftError as error:
                log.debug("failed to record observed calls; retrying", error=str(error))

    async def flush(self) -> None:
        with suppress(TimeoutError, WeftError):
            async with asyncio.timeout(POLL_INTERVAL_S):
                await self.tick(is_urgent=True)

    async def tick(self, *, is_urgent: bool = False) -> None:
        """Writes the next batch of seen calls and methods to the log, if any are due.

        `is_urgent` makes the calls in audit mode due at once. Raises the errors of `Log.propose`.
        """
        async with self._lock:
            state = self._writer.view()
            now = self._aggregator.now()
            if now - self._logged_s >= LOG_S:
                self._logged = set()
                self._logged_s = now
            await compute_in_slices(self._queue_writes(state))
            await compute_in_slices(self._queue_methods(state))
            pause_s = max(AUDITED_S_MIN, len(self._audited) / AUDITED_PAIRS_PER_S)
            if is_urgent or now - self._audited_s >= pause_s:
                self._due |= dict.fromkeys(self._audited)
                self._audited_s = now
            if self._due:
                await self._write(self._next_batch())

    def _next_batch(self) -> list[Pair]:
        pairs = list(islice(self._due, BATCH_PAIRS))
        totals = accumulate(len(self._methods.due.get(pair).methods) for pair in pairs)
        return [pair for pair, total in zip(pairs, totals, strict=True) if total <= BATCH_METHODS]

    def _queue_methods(self, state: State) -> Steps[None]:
        def may_record(pair: Pair) -> bool:
            if not self._aggregator.rules.may_call(state, *pair):
                return False
            return pair[::-1] in state[SEEN_CALLS] or _can_add_pair(state, Edge(True, *pair), *pair)

        yield from self._methods.queue_writes(state, self._writer.now_ms(), may_record)
        self._due |= dict.fromkeys(self._methods.due.pairs)

    def _queue_writes(self, state: State) -> Steps[None]:
        reported, self._reported = self._reported, {}
        unnamed, self._unnamed = self._unnamed, set()
        now_ms = self._writer.now_ms()
        self._expire_settled(state)
        for edge, calls in reported.items():
            if (key := (edge, edge in unnamed)) in self._settled:
                continue
            if is_plaintext_caller(edge.source):
                if not self._queue_plaintext(state, edge, now_ms):
                    self._settled.add(key)
                yield
                continue
            pair = source, destination = edge.source, routed_service(edge)
            row = state[SEEN_CALLS].get((destination, source))
            ruling = self._aggregator.rules.decide(state, *pair)
            may_queue = ruling.lets_any_in and len(self._due) < PAIRS_MAX
            if may_queue and (row or _can_add_pair(state, edge, *pair)):
                if row is None or now_ms - row.last_ms >= REFRESH_MS:
                    self._due[pair] = None
                if edge in unnamed and not knows_of_unnamed(row, now_ms):
                    self._methods.due.add(pair, (), has_unnamed=True)
                if ruling.intention is None and default_action(state, destination, True) == AUDIT:
                    self._record_audited(pair, edge, calls)
                elif pair not in self._due and pair not in self._methods.due.pairs:
                    self._settled.add(key)
            yield

    def _queue_plaintext(self, state: State, edge: Edge, now_ms: int) -> bool:
        """Returns whether the log lacks a recent call of this plaintext caller, and queues it if so."""
        source = recorded_plaintext_name(state, edge.destination, edge.source)
        row = state[SEEN_PLAINTEXT].get((edge.destination, source))
        is_missing = row is None or now_ms - row.last_ms >= REFRESH_MS
        if is_missing and len(self._due) < PAIRS_MAX:
            self._due[source, edge.destination] = None
        return is_missing

    def _expire_settled(self, state: State) -> None:
        """Clears the cache of edges that needed no write, if it is old or full, or its inputs have changed.

        A fresh row needs no rewrite for days, unless a restore removes it. A changed policy may begin an
        audit.
        """
        now = self._aggregator.now()
        inputs = (*policy_tables(state), state[LAST_RESTORE])
        is_old = now - self._settled_s >= SETTLED_S or len(self._settled) >= PAIRS_MAX
        if is_old or not all(map(is_, inputs, self._settled_for, strict=False)):
            self._settled = set()
            self._settled_for = inputs
            self._settled_s = now

    def _record_audited(self, pair: Pair, edge: Edge, calls: int) -> None:
        if calls:
            self._audited.setdefault(pair, [0, 0])[edge.inbound] += calls
            self.audited += calls * edge.inbound
        if pair not in self._logged:
            self._logged.add(pair)
            log.warning("audit mode: no intention allows these calls", source=pair[0], destination=pair[1])

    async def _write(self, pairs: list[Pair]) -> None:
        rows = []
        for source, destination in pairs:
            sent, received = (
                min(count, COUNT_MAX) for count in self._audited.get((source, destination), (0, 0))
            )
            row = NoteCalls.Pair(
                source=source, destination=destination, audited_sent=sent, audited_received=received
            )
            called = self._methods.due.get((source, destination))
            row.methods.extend(sorted(called.methods))
            row.has_unnamed = called.has_unnamed
            rows.append(row)
        try:
            await self._writer.propose(partial(record_calls, pairs=rows))
        except OutcomeUnknown:  # the log may have the counts already, so the retry names only the pairs
            for pair in pairs:
                self._audited.pop(pair, None)
            raise
        for pair in pairs:
            del self._due[pair]
            self._methods.due.remove(pair)
            self._audited.pop(pair, None)


def _can_add_pair(state: State, edge: Edge, source: str, destination: str) -> bool:
    """Whether calls from `source` to `destination` may be added to the log's record of seen calls.

    Trusts the callee's report of the caller's name, because a short job may have left the catalog.
    """
    if not intentions_apply(state, source, destination) or not NAME.fullmatch(split_qualified(source)[0]):
        return False
    exists = edge.inbound or is_in_mesh(state, destination) or find_egress_link(state, destination)
    return bool(exists) and can_add_caller(state, destination)
