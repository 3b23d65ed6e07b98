"""The routes that an agent answers itself, in the order of the manual: its process, services and checks."""

from ..http.route import Route
from . import checks, health, local, machine, membership, metrics, monitor, node, scrape, service, token

LOCAL_ROUTES: tuple[Route, ...] = (
    *(*local.ROUTES, *service.ROUTES, *health.ROUTES, *checks.ROUTES, *node.ROUTES, *machine.ROUTES),
    *(*token.ROUTES, *metrics.ROUTES, *monitor.ROUTES, *scrape.ROUTES, *membership.ROUTES),
)
