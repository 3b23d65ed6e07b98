"""The routes of `/v1/mesh/*`."""

from ..http.route import Route
from . import (
    canary,
    chaos,
    dead_ends,
    enforcement,
    explain,
    graph,
    history,
    intention_preview,
    last_destination,
    picture,
    proxies,
    remaining_access,
    service,
    site_certificates,
    tap,
    unrouted,
    view,
)

ROUTES: tuple[Route, ...] = (
    *intention_preview.ROUTES,
    *remaining_access.ROUTES,
    *dead_ends.ROUTES,
    *unrouted.ROUTES,
    *last_destination.ROUTES,
    *site_certificates.ROUTES,
    *graph.ROUTES,
    *picture.ROUTES,
    *service.ROUTES,
    *history.ROUTES,
    *tap.ROUTES,
    *proxies.ROUTES,
    *enforcement.ROUTES,
    *view.ROUTES,
    *explain.ROUTES,
    *canary.ROUTES,
    *chaos.ROUTES,
)
