"""The routes of `/v1/acl/*`, in the order of the manual."""

from ..http.route import Route
from . import deletions, holdings, login, methods, oidc, policies, roles, sharing, templates, tokens

ROUTES: tuple[Route, ...] = (
    *(*tokens.ROUTES, *holdings.ROUTES, *policies.ROUTES, *policies.IMPACT_ROUTES, *templates.ROUTES),
    *(*roles.ROUTES, *login.ROUTES, *oidc.ROUTES, *oidc.UI_ROUTES, *methods.ROUTES, *sharing.ROUTES),
    *deletions.ROUTES,
)
