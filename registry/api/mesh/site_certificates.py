"""`/v1/mesh/certificates` and `/v1/mesh/certificate/renew/:name`: the certificates of ingress gateways."""

from functools import partial
from typing import Annotated

from weft.answers import config as answers
from weft.identity.site_certificates import covers_host, parse_leaf
from weft.kernel.timestamps import rfc3339

from ...catalog.cross_table.leaked_keys import renew_leaked
from ...catalog.tables.acme_orders import acme_entries, get_order
from ...catalog.tables.config_entries import get_config
from ...catalog.tables.retired_keys import RETIRED_KEYS
from ...catalog.tables.spare_certificates import SPARES, Gateway, gateway_entries
from ...config_entries.acme_certificate import AcmeCertificate
from ...config_entries.ingress_parts import acme_label
from ...mesh.gateways.ingress_bindings import certificate_users
from ...mesh.gateways.ingress_certificates import ServedCertificate, served_certificates
from ..connect.config import NAME
from ..http.declare import Routes
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.operation import NOT_FOUND
from ..http.permission import MESH_READ, MESH_WRITE
from ..http.respond import Reply

ROUTES = Routes("config")


@ROUTES.add(
    "GET /v1/mesh/certificates",
    MESH_READ,
    Annotated[list[answers.SiteCertificate], "One for each host at each TLS port."],
)
async def list_all(call: Call) -> Reply:
    """List the certificates of ingress gateways."""
    state = call.parts.log.view()
    now = call.parts.clock.wall()
    gateways = gateway_entries(state)
    rows = [
        _render_certificate(at, served, now)
        for at in gateways
        for served in served_certificates(state, at, now)
    ]
    return call.json(rows)


def _render_certificate(gateway: Gateway, served: ServedCertificate, now: float) -> answers.SiteCertificate:
    return {
        "Gateway": gateway.name,
        "GatewayKind": gateway.kind,
        "Port": served.port,
        "Host": served.host,
        "Certificate": served.entry,
        "NotAfter": rfc3339(served.leaf.not_after) if served.origin else "",
        "Ending": served.leaf.is_valid(now) and served.leaf.expires_soon(now),
        "Spare": served.is_spare,
        "Error": served.validity_error(now),
    }


@ROUTES.add("PUT /v1/mesh/certificate/renew/{name}", MESH_WRITE, answers.Renewal, NAME, NOT_FOUND)
async def renew(call: Call) -> Reply:
    """Renew an ACME certificate with a new key.

    It returns before the order begins. It also renews the other ACME certificates that cover one of its
    hosts.
    """
    state = call.parts.log.view()
    entry = get_config(state, AcmeCertificate.KIND, call.name)
    users = certificate_users(state)
    if not isinstance(entry, AcmeCertificate):
        raise NotFound(
            f"there is no acme-certificate {call.name[:64]!r}; to replace an inline one, write it again"
        )
    if acme_label(entry.name) not in users:
        raise BadRequest(
            f"no listener uses acme-certificate {entry.name!r}, so no gateway can answer its challenges"
        )
    hosts = entry.hosts

    def is_affected(chain: str) -> bool:
        names = set(parse_leaf(chain).names)
        return any(covers_host(names, host) for host in hosts)

    others = (other.name for other in acme_entries(state) if is_affected(get_order(state, other.name).chain))
    names = list(dict.fromkeys((entry.name, *others)))
    kept = {
        *(spare.chain for spare in state[SPARES].values()),
        *(retired_key.chain for retired_key in state[RETIRED_KEYS].values()),
    }
    chains = sorted(filter(is_affected, kept))
    await call.parts.writer.propose(partial(renew_leaked, names=names, chains=chains))
    spares = call.parts.log.view()[SPARES].values()
    users[acme_label(entry.name)].update(spare.gateway for spare in spares if spare.leaked_for == entry.name)
    rows: list[answers.RenewedEntry] = [
        {"Name": name, "Gateways": sorted(users[acme_label(name)])}
        for name in names
        if acme_label(name) in users
    ]
    return call.json(answers.Renewal(Renewing=rows))
