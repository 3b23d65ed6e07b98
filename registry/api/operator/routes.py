"""The routes of servers, agents that join, the CA, secrets and backups, in the order of the manual."""

from ..connect import ca_configuration, certificates, external_ca
from ..http.route import Route
from . import autopilot, cluster_secrets, enrolment, machines, rejoining, servers, snapshot, status, usage

ENROLMENT_ROUTES = (*enrolment.ROUTES, *machines.ROUTES, *rejoining.ROUTES, *cluster_secrets.ROUTES)
ROUTES: tuple[Route, ...] = (
    *(*status.ROUTES, *servers.ROUTES, *servers.AGENT_ROUTES, *autopilot.ROUTES, *usage.ROUTES),
    *(
        *ENROLMENT_ROUTES,
        *certificates.ROUTES,
        *ca_configuration.ROUTES,
        *external_ca.ROUTES,
        *snapshot.ROUTES,
    ),
)
