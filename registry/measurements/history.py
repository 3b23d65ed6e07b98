"""The last hour of traffic, in compressed 10 s intervals ("steps") with counters and quantiles only.

The history also keeps sums per minute and per ten minutes, so a long query adds only a few blocks.

Both sidecars report a call, and their reports can fall into neighbouring steps. The history counts the call
once: it drops the called side's flow if the caller reported that pair one step earlier or later.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from weft.kernel.steps import Steps

from .columns import CHUNK_FLOWS, Chunk, Columns, Sum, filter_rows, pack_flows, to_columns
from .flows import Figures, Flow, LeftOut, Pair, Traffic, busiest, merge_figures

STEP_S = 10
HOUR_S = 3600
MINUTE_STEPS = 6
SUM_STEPS = (MINUTE_STEPS, 60)  # sizes of the precomputed sums, in 10 s intervals; each must divide the next
BYTES_MAX = 128 * 1024 * 1024  # the history's memory limit; a busy pair of services takes 15 bytes per Block
PAIRS_MAX = 100_000  # the most pairs of services in `History.totals`, at about 300 bytes each

Totals = dict[Pair, tuple[int, int]]
"""Maps (caller, reached service) to (requests, denials)."""


@dataclass(slots=True, eq=False)
class Block:
    """The traffic of `steps` consecutive 10 s intervals. `number` is the first interval's sequence number."""

    number: int
    steps: int
    since_s: float
    until_s: float
    left_out: LeftOut
    flows: list[Chunk]
    instances: list[Chunk]
    refused_hosts: Mapping[Pair, int]
    forbidden: Mapping[Pair, int]
    total: Figures  # the sum of all flows
    # Readers skip these (source, destination) pairs, because the next interval counts the same calls.
    repeated: set[Pair] = field(default_factory=set)

    @property
    def bytes(self) -> int:
        return sum(len(chunk.data) for chunk in (*self.flows, *self.instances))

    def columns(self, chunk: Chunk, repeated: set[Pair] | None = None) -> Columns:
        columns = chunk.columns()
        repeated = repeated or self.repeated
        if not repeated:
            return columns
        pairs = zip(columns["source"], columns["destination"], strict=True)
        return filter_rows(columns, [pair not in repeated for pair in pairs])


class History:
    """An hour of traffic in 10 s steps. Above BYTES_MAX or PAIRS_MAX, the oldest steps are dropped early."""

    def __init__(self) -> None:
        self.steps: deque[Block] = deque()  # oldest first
        self.sums: dict[tuple[int, int], Block] = {}  # by (number, steps)
        self.totals: Totals = {}
        self.bytes = 0
        self._recorded = 0
        self._by_callers: set[Pair] = set()  # the pairs that callers reported in the newest step
        self._by_called: list[Flow] = []  # the newest step's flows that only the called side reported
        self._callers_total = Figures()  # the sum of the newest step's flows that callers reported

    def record(self, step: Traffic) -> Steps[None]:
        flows = _drop_duplicates(step.flows, self._by_callers)
        by_callers = set[Pair]()
        parts = []
        for start in range(0, len(flows), CHUNK_FLOWS):
            some = flows[start : start + CHUNK_FLOWS]
            _add_to_totals(self.totals, some)
            by_callers |= _reported_by_callers(some)
            parts.append(merge_figures([flow.figures for flow in some if flow.by_caller]))
            yield
        if repeated := self._duplicate_flows(by_callers):
            _add_to_totals(self.totals, repeated, -1)
            self.steps[-1].repeated.update(flow[:2] for flow in repeated)
            self.steps[-1].total = self._total(_drop_duplicates(self._by_called, by_callers))
        self._by_called = [flow for flow in flows if not flow.by_caller]
        self._by_callers = by_callers
        self._callers_total = merge_figures(parts)
        yield from self._roll_up()
        block = yield from self._build_block(self._recorded, 1, step, flows, self._total(self._by_called))
        self.steps.append(block)
        self._recorded += 1
        while self.steps and self._is_over_limit(step.until_s):
            yield from self._evict_oldest()

    def _total(self, by_called: Iterable[Flow]) -> Figures:
        return merge_figures([self._callers_total, *(flow.figures for flow in by_called)])

    def _build_block(
        self, number: int, steps: int, span: Traffic, flows: Sequence[Flow], total: Figures
    ) -> Steps[Block]:
        chunks = yield from pack_flows(flows)
        instances = yield from pack_flows(span.instances)
        times = span.since_s, span.until_s
        block = Block(
            number, steps, *times, span.left_out, chunks, instances, span.refused_hosts, span.forbidden, total
        )
        self.bytes += block.bytes
        return block

    def _roll_up(self) -> Steps[None]:
        """Builds the one-minute and ten-minute sums that the newest recorded interval completes, if any."""
        for steps in SUM_STEPS:
            first = self._recorded - steps
            if first % steps == 0 and self.steps and self.steps[0].number <= first:
                blocks = self._covering_blocks(first, self._recorded)
                span = yield from _sum_blocks(blocks)
                total = merge_figures([block.total for block in blocks])
                self.sums[first, steps] = yield from self._build_block(first, steps, span, span.flows, total)

    def _evict_oldest(self) -> Steps[None]:
        oldest = self.steps.popleft()
        sums = (self.sums.pop((oldest.number, steps), None) for steps in SUM_STEPS)
        self.bytes -= sum(block.bytes for block in (oldest, *sums) if block)
        for chunk in oldest.flows:
            _add_to_totals(self.totals, _drop_duplicates(chunk.flows(), oldest.repeated), -1)
            yield

    def _is_over_limit(self, now_s: float) -> bool:
        is_old = round(now_s - self.steps[0].until_s) >= HOUR_S
        return is_old or self.bytes > BYTES_MAX or len(self.totals) > PAIRS_MAX

    def _covering_blocks(self, first: int, end: int) -> list[Block]:
        """Returns the fewest blocks that cover the stored 10 s intervals with numbers in [first, end)."""
        blocks = []
        oldest = self.steps[0].number if self.steps else end
        first = max(first, oldest)
        while first < end:
            sums = (self.sums.get((first, steps)) for steps in reversed(SUM_STEPS) if first + steps <= end)
            blocks.append(next(filter(None, sums), None) or self.steps[first - oldest])
            first += blocks[-1].steps
        return blocks

    def totals_with(self, later: Sequence[Flow]) -> Totals:
        """Returns the requests and denials per pair of services, over the whole history plus `later`.

        `later` are the flows that the history has not recorded yet.
        """
        totals = dict(self.totals)
        _add_to_totals(totals, self._duplicate_flows(_reported_by_callers(later)), -1)
        _add_to_totals(totals, _drop_duplicates(later, self._by_callers))
        return totals

    def _duplicate_flows(self, by_callers: set[Pair]) -> list[Flow]:
        """Returns the newest interval's callee-reported flows for the pairs of services in `by_callers`.

        The callers have since reported those pairs too, so the calls would otherwise count twice.
        """
        return [flow for flow in self._by_called if flow[:2] in by_callers and self.steps]

    def step_at(self, at_s: float) -> Block | None:
        """Returns the 10 s interval that contains `at_s`, or the newest one if `at_s` is just after it."""
        step = next((block for block in reversed(self.steps) if block.since_s <= at_s), None)
        if step is None or at_s >= step.until_s + (STEP_S if step is self.steps[-1] else 0):
            return None
        return step

    def sum_until(self, last: Block, steps: int) -> Steps[Traffic]:
        return _sum_blocks(self._covering_blocks(last.number + 1 - steps, last.number + 1))

    def sum_recent(self, later: Traffic, steps: int) -> Steps[Traffic]:
        """Sums the newest `steps` recorded intervals and `later`, the traffic that is not recorded yet."""
        repeated = {flow[:2] for flow in self._duplicate_flows(_reported_by_callers(later.flows))}
        rest = later, _drop_duplicates(later.flows, self._by_callers), repeated
        return _sum_blocks(self._covering_blocks(self._recorded - steps, self._recorded), rest)

    def minute_blocks(self) -> list[Block]:
        return [block for block in self.sums.values() if block.steps == MINUTE_STEPS]


def _sum_blocks(
    blocks: Sequence[Block], rest: tuple[Traffic, Sequence[Flow], set[Pair]] | None = None
) -> Steps[Traffic]:
    """Sums the blocks. `rest` is (later traffic, its flows to add, pairs to skip in the last block)."""
    flows = Sum()
    instances = Sum()
    for block in blocks:
        flows.next_span()
        instances.next_span()
        for chunk in block.flows:
            flows.add(block.columns(chunk, rest[2] if rest and block is blocks[-1] else None))
            yield
        for chunk in block.instances:
            instances.add(chunk.columns())
            yield
    spans: list[Block | Traffic] = [*blocks]
    span_s: float = STEP_S * sum(block.steps for block in blocks)
    if rest:
        later = rest[0]
        spans.append(later)
        span_s += later.span_s
        for total, some in ((flows, rest[1]), (instances, later.instances)):
            total.next_span()
            for columns in _column_chunks(some):
                total.add(columns)
                yield
    hosts = Counter[Pair]()
    forbidden = Counter[Pair]()
    for span in spans:
        hosts.update(span.refused_hosts)
        forbidden.update(span.forbidden)
    return Traffic(
        spans[0].since_s,
        spans[-1].until_s,
        span_s,
        LeftOut.combine(span.left_out for span in spans),
        (yield from flows.flows()),
        (yield from instances.flows()),
        busiest(hosts),
        rest[0].ejected if rest else {},
        rest[0].states if rest else {},
        forbidden=busiest(forbidden),
    )


def _column_chunks(flows: Sequence[Flow]) -> Iterator[Columns]:
    return (to_columns(flows[at : at + CHUNK_FLOWS]) for at in range(0, len(flows), CHUNK_FLOWS))


def chunks_for_service(block: Block, service: str) -> list[Chunk]:
    """Returns the chunks that may hold calls to the service, or all chunks if `service` is empty."""
    return [chunk for chunk in block.flows if not service or chunk.first <= service <= chunk.last]


def sum_block(block: Block, service: str, may_read: Callable[[str], bool]) -> Steps[Figures]:
    """Sums the calls to `service` (or to all, if empty) of which one end passes `may_read`."""
    parts = []
    for chunk in chunks_for_service(block, service):
        columns = block.columns(chunk)
        pairs = zip(columns["source"], columns["destination"], strict=True)
        wanted = [
            service in ("", called) and (may_read(called) or may_read(caller)) for caller, called in pairs
        ]
        columns = filter_rows(columns, wanted)
        parts.append(
            merge_figures(list(map(Figures, *(columns[name] for name in Figures._fields), strict=False)))
        )
        yield
    return merge_figures(parts)


def _reported_by_callers(flows: Iterable[Flow]) -> set[Pair]:
    return {(flow.source, service) for flow in flows if flow.by_caller for service, _, _ in flow.arrivals}


def _drop_duplicates(flows: Iterable[Flow], by_callers: set[Pair]) -> list[Flow]:
    return [flow for flow in flows if flow.by_caller or (flow.source, flow.destination) not in by_callers]


def _add_to_totals(totals: Totals, flows: Iterable[Flow], sign: int = 1) -> None:
    for flow in flows:
        for service, requests, denied in flow.arrivals:
            pair = flow.source, service
            had_requests, had_denied = totals.get(pair, (0, 0))
            if left := had_requests + sign * requests:
                totals[pair] = left, had_denied + sign * denied
            else:
                totals.pop(pair, None)
