"""The routes of this process, its services and its checks, in the order of the manual."""

from ..http.route import Route
from . import (
    authorize,
    checks,
    condition,
    dns,
    health,
    local,
    machine,
    membership,
    metrics,
    monitor,
    node,
    scrape,
    service,
    token,
)

# An agent answers these routes itself.
LOCAL_ROUTES: tuple[Route, ...] = (
    *(*local.ROUTES, *service.ROUTES, *health.ROUTES, *checks.ROUTES, *node.ROUTES, *machine.ROUTES),
    *(*token.ROUTES, *metrics.ROUTES, *monitor.ROUTES, *scrape.ROUTES, *membership.ROUTES),
)
ROUTES: tuple[Route, ...] = (
    *(*LOCAL_ROUTES, *membership.SERVER_ROUTES, *scrape.SERVER_ROUTES),
    *(*condition.ROUTES, *authorize.ROUTES, *dns.ROUTES),
)
