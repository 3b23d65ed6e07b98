"""Services without a usable instance, whose callers' requests fail for that reason."""

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import cache, partial

from weft.answers import traffic as answers
from weft.kernel.steps import Steps

from ...catalog.imported import read_qualified
from ...catalog.state import State
from ...catalog.tables.checks import CRITICAL
from ...measurements.flows import Flow
from ...measurements.reasons import APP_UNREACHABLE, CONNECT_FAILED, NO_INSTANCE
from ...mesh.gateways.egress_links import find_egress_link
from .traffic_view import TrafficView

ROWS_MAX = 100


def list_unserved(view: TrafficView, flows: Iterable[Flow]) -> Steps[list[answers.Unserved]]:
    """Returns the services whose calls fail for lack of a usable instance, those with most errors first.

    It starts from the failed calls, because the catalog forgets a service when its last instance leaves.
    """
    failed: dict[str, Counter[str]] = {}
    down = _with_all_applications_down(view.traffic.instances)
    is_served = cache(partial(_is_served, view.state))
    if not view.is_live:
        return []
    for flow in flows:
        reasons = flow.figures.reasons
        if NO_INSTANCE in reasons or CONNECT_FAILED in reasons:
            reached = [arrival[0] for arrival in flow.arrivals]
            count = 0 if any(map(is_served, reached)) else reasons.get(NO_INSTANCE, 0)
            count += reasons.get(CONNECT_FAILED, 0) if down.issuperset(reached) else 0
            if count and view.may_read(reached[0]):
                failed.setdefault(reached[0], Counter())[view.shown_caller(flow.source)] += count
            yield
    worst = sorted(failed.items(), key=lambda failure: (-failure[1].total(), failure[0]))[:ROWS_MAX]
    return [{"Sources": sorted(by), "Destination": name, "Errors": by.total()} for name, by in worst]


def _with_all_applications_down(instances: Sequence[Flow]) -> set[str]:
    """Returns the services whose sidecars fail to reach the application, and that served no request.

    Without a health check, such instances stay passing in the catalog.
    """
    refusing = {instance.destination for instance in instances if APP_UNREACHABLE in instance.figures.reasons}
    return refusing - {
        instance.destination for instance in instances if instance.figures.errors < instance.figures.requests
    }


def _is_served(state: State, service: str) -> bool:
    if find_egress_link(state, service):  # its gateway has checks of its own
        return True
    return any(row.status != CRITICAL for row in read_qualified(state, service, in_mesh=True).rows)
