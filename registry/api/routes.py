"""All routes of a server. Run `make pages` after adding one."""

from . import openapi
from .acl import routes as acl
from .agent import authorize, condition, dns, membership, scrape
from .agent import routes as agent_routes
from .catalog import coordinate, health, listings, prepared_query
from .catalog import write as catalog_write
from .changes import routes as change_routes
from .connect import config, discovery_chain, exports, gateways, intentions, intentions_by_id, peering
from .http.route import Route
from .kv import event, keys, session, txn
from .mesh import routes as mesh_routes
from .mesh import topology
from .operator import routes as operator
from .ui import routes as ui

ROUTES: tuple[Route, ...] = (
    *acl.ROUTES,
    *catalog_write.ROUTES,
    *intentions.ROUTES,
    *intentions_by_id.ROUTES,
    *config.ROUTES,
    *discovery_chain.ROUTES,
    *agent_routes.LOCAL_ROUTES,
    *membership.SERVER_ROUTES,
    *scrape.SERVER_ROUTES,
    *condition.ROUTES,
    *authorize.ROUTES,
    *dns.ROUTES,
    *change_routes.ROUTES,
    *mesh_routes.ROUTES,
    *peering.ROUTES,
    *exports.ROUTES,
    *listings.ROUTES,
    *health.ROUTES,
    *gateways.ROUTES,
    *prepared_query.ROUTES,
    *coordinate.ROUTES,
    *ui.ROUTES,
    *topology.ROUTES,
    *operator.ROUTES,
    *openapi.ROUTES,
    *keys.ROUTES,
    *txn.ROUTES,
    *session.ROUTES,
    *event.ROUTES,
)
