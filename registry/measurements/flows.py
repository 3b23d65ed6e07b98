"""The finished figures of each pair of services over one span of time."""

from collections import Counter, defaultdict
from collections.abc import Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

from .graph import Link, links, service_and_subset
from .reasons import DENIED, unpack_reasons
from .tally import Edge, Row, Tally
from .window import Batch

T = TypeVar("T")
Steps = Generator[None, None, T]
"""Long work that yields often, so that its driver can serve the event loop in between."""

Pair = tuple[str, str]
Arrival = tuple[str, int, int]
"""The service that a route ended at, the requests to it, and how many of them intentions denied."""


class Figures(NamedTuple):
    """`errors` and `refused` never overlap."""

    requests: int
    errors: int
    refused: int
    p50_us: int
    p99_us: int
    reasons: Mapping[str, int]


class Flow(NamedTuple):
    """Calls from one service to another. `rerouted` is empty if all of them went to `destination`.

    `by_caller` is False if only the called side reported them.
    """

    source: str
    destination: str
    figures: Figures
    rerouted: Sequence[Arrival] = ()
    by_caller: bool = True

    @property
    def arrivals(self) -> Sequence[Arrival]:
        """Most denials first, then most requests. Intentions judge the service where a call arrives."""
        return self.rerouted or (
            (self.destination, self.figures.requests, self.figures.reasons.get(DENIED, 0)),
        )


class LeftOut(NamedTuple):
    """Calls that no flow counts."""

    lost: int = 0  # a bound was reached, or a server's report did not arrive
    not_allowed: int = 0  # a sidecar reported them as not refused, though intentions deny them


@dataclass(frozen=True, slots=True, eq=False)
class Traffic:
    """The flows of one span, by name. Rates are per `span_s`. A step of the history has no `links`."""

    since_s: float
    until_s: float
    span_s: float
    left_out: LeftOut
    flows: Sequence[Flow] = ()
    links: Mapping[Pair, Link] = field(default_factory=dict)

    def total(self, flows: Sequence[Flow]) -> Figures:
        """Of some flows together. The history has no histograms, so there the highest quantile stands."""
        if len(flows) == 1:
            return flows[0].figures
        if self.links or not flows:
            return figures_of(Tally.of(self.links[it.source, it.destination].calls for it in flows))
        requests, errors, refused, p50s, p99s, reasons = zip(*(it.figures for it in flows), strict=True)
        all_reasons = sum(map(Counter, filter(None, reasons)), Counter[str]())
        return Figures(sum(requests), sum(errors), sum(refused), max(p50s), max(p99s), dict(all_reasons))


def figures_of(tally: Tally) -> Figures:
    p50_s, p99_s = tally.quantiles_s(0.5, 0.99)
    reasons = unpack_reasons(tally.reasons)
    return Figures(tally.ended, tally.failed, tally.refused, round(p50_s * 1e6), round(p99_s * 1e6), reasons)


def add_up(
    batches: Iterable[Batch], *, with_links: bool = False
) -> Steps[tuple[list[Flow], dict[Pair, Link]]]:
    """The flows of these reports, and on request the link behind each."""
    by_source: dict[str, dict[Edge, list[Row]]] = defaultdict(lambda: defaultdict(list))
    for batch in batches:
        for edge, row in zip(batch.edges, batch.rows, strict=True):
            by_source[edge.source][edge].append(row)
        yield
    flows, by_pair = [], {}
    for source in sorted(by_source):
        for link in links({edge: Tally.of_rows(rows) for edge, rows in by_source.pop(source).items()}):
            figures = figures_of(link.calls)
            flows.append(Flow(source, link.destination, figures, _rerouted(link), bool(link.targets)))
            if with_links:
                by_pair[source, link.destination] = link
        yield
    return flows, by_pair


def _rerouted(link: Link) -> Sequence[Arrival]:
    services = [service_and_subset(target)[0] or link.destination for target in link.targets]
    if services.count(link.destination) == len(services):
        return ()
    found = [
        (service, tally.ended, unpack_reasons(tally.reasons).get(DENIED, 0))
        for service, tally in zip(services, link.targets.values(), strict=True)
    ]
    return sorted(found, key=lambda it: (-it[2], -it[1], it[0]))
