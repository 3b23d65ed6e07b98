"""Finds the instance or the operation of a failing service that does worse than its other ones. Sans-IO."""

import math
from collections import defaultdict
from collections.abc import Collection, Mapping

from weft.kernel.steps import Steps

from ...measurements.calls import FAILED
from ...measurements.flows import Figures, Reports, to_figures
from ...measurements.operations import ROUTE, UNNAMED, Operation, called_operation
from ...measurements.sample import Sample
from ...measurements.tally import METHOD, Row, Tally
from .compare import Standard, judge

# The result only directs a person, so it may err once in twenty times.
_STANDARD = Standard((FAILED._replace(margin=0),), suspicion=math.log(20))


def does_worse(own: Figures, whole: Figures) -> bool:
    """Whether `own`, a part of `whole`, has a higher share of bad calls than the rest, beyond chance."""
    rest = whole.calls.without(own.calls)
    rest = rest._replace(failed=max(0, min(rest.failed, rest.ended)))
    return rest.ended > 0 and bool(judge(Sample.of(own.calls), Sample.of(rest), _STANDARD).findings)


def failing_operations(reports: Reports, services: Collection[str]) -> Steps[dict[str, Operation]]:
    """Returns for each service the operation that has most of its failures, and more than its share.

    A method or a path says more than a route, so it comes first.
    """
    rows = defaultdict[tuple[str, str], dict[str, list[Row]]](dict)  # by service and kind, then by name
    for parts, part_rows in reports.parts:
        for part, row in zip(parts, part_rows, strict=True):
            if part.kind == METHOD and part.service in services:
                rows[part.service, METHOD].setdefault(part.name, []).append(row)
        yield
    for edges, edge_rows in reports.calls:
        for edge, row in zip(edges, edge_rows, strict=True):
            if not edge.inbound and edge.destination in services:
                rows[edge.destination, ROUTE].setdefault(edge.route, []).append(row)
        yield
    operations: dict[str, Operation] = {}
    for (service, kind), by_name in rows.items():
        if name := _most_failing({name: Tally.from_rows(own) for name, own in by_name.items()}):
            operations.setdefault(
                service, called_operation(name) if kind == METHOD else Operation(kind, name)
            )
        yield
    return operations


def _most_failing(tallies: Mapping[str, Tally]) -> str:
    whole = to_figures(Tally.merge(tallies.values()))
    for name in tallies.keys() - UNNAMED:
        own = to_figures(tallies[name])
        if 2 * own.bad > whole.bad and (len(tallies) == 1 or does_worse(own, whole)):
            return name
    return ""
